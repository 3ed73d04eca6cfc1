"""The access and browser rules that `endpoints.py` declares for personas."""

import secrets
from collections.abc import Iterator
from typing import Final

import msgspec

from agent.core.access import RequiredGrant
from agent.roleplay.chat.personas.model import ChatScope
from agent.runtime.api.call import Call
from agent.runtime.api.errors import bad
from agent.runtime.api.user_request import UserRequest, forbidden, quoted

# -- access rules


def read_persona(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("documents", "read", b"personas/%b/" % call.plan.name)


def write_persona(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("documents", "write", b"personas/%b/" % call.plan.name)


class _Spoken(msgspec.Struct):
    speaker: str = ""


_SPOKEN: Final = msgspec.json.Decoder(_Spoken)


def _read_speaker(call: Call) -> Iterator[RequiredGrant]:
    """The prompt has the card, the lore and the memories of the persona that replies."""
    if speaker := call.read_body(_SPOKEN).speaker:
        yield RequiredGrant("documents", "read", f"personas/{speaker}/".encode())


def read_with_speaker(call: Call) -> Iterator[RequiredGrant]:
    yield from read_persona(call)
    yield from _read_speaker(call)


def write_with_speaker(call: Call) -> Iterator[RequiredGrant]:
    yield from write_persona(call)
    yield from _read_speaker(call)


# -- browser rules: conversations


def _require_conversation(request: UserRequest, conversation: str) -> None:
    request.require("the conversations of", request.grant.conversations_of(request.name), request.name, write=request.method != "GET")
    request.require_below_user("conversation", conversation)
    request.pass_token()


def _require_participant(request: UserRequest, conversation: str) -> bool:
    """Returns whether the user is only one member of a group chat, and does not own the conversation."""
    grant = request.grant
    name = f"{request.name}/{conversation}"
    is_own = conversation.startswith(f"{grant.user}/")
    owner_access = grant.conversations_of(request.name).get(request.name) if is_own else None
    if "/" in request.name or name not in grant.group_chats or owner_access == "write":
        _require_conversation(request, conversation)
        return False
    request.require("group chat", grant.group_chats, name, write=request.method != "GET")
    request.pass_token()
    return True


def _require_member_message(request: UserRequest, field: str, message_id: str) -> None:
    """A member changes only messages whose IDs start with `USER/`, and cannot hide the others' in a branch."""
    request.require_below_user(field, message_id)
    if request.flag("branch"):
        raise forbidden("branch: only the backend may start a branch in a group chat")


def _new_own_id(request: UserRequest) -> str:
    return f"{request.grant.user}/{request.idempotency_key or secrets.token_hex(12)}"


def own_conversation(request: UserRequest) -> None:
    _require_conversation(request, request.parameter("conversation"))


def joined_conversation(request: UserRequest) -> None:
    _require_participant(request, request.parameter("conversation"))


def change_message(request: UserRequest) -> None:
    if _require_participant(request, request.parameter("conversation")):
        _require_member_message(request, "id", request.parameter("id"))


def add_own_message(request: UserRequest) -> None:
    """The handler lets only a message's author replace it or add an alternative."""
    if _require_participant(request, request.field("conversation")):
        if alternative_to := request.field("alternative_to"):
            _require_member_message(request, "alternative_to", alternative_to)
        else:
            request.fields["id"] = message_id = request.field("id") or _new_own_id(request)
            _require_member_message(request, "id", message_id)
    _require_user_role(request)
    request.set_field_to_user("author")
    request.set_field_to_user("user")
    if request.field("author_name") not in ("", request.grant.name):
        raise forbidden("author_name: expected the token's name")
    if request.grant.name:
        request.fields["author_name"] = request.grant.name


def stream_own_message(request: UserRequest) -> None:
    """The handler checks the author."""
    joined_conversation(request)
    _require_user_role(request)


class _Owned(msgspec.Struct):
    user: str | None = None


def import_own_messages(request: UserRequest) -> None:
    """An import has other authors' messages, so it needs a grant of its own. They all become the user's data."""
    if not request.grant.imports:
        raise forbidden("the token may not import messages")
    own_conversation(request)
    request.set_field_to_user("user")
    try:
        messages = msgspec.json.decode(request.fields.get("messages", b"[]"), type=list[_Owned])
    except msgspec.MsgspecError, ValueError, RecursionError:
        raise bad("messages", "another type", "a list of messages") from None
    if any(message.user not in (None, request.grant.user) for message in messages):
        raise forbidden(f"user: expected the token's user, {request.grant.user!r}")


def own_chats(request: UserRequest) -> None:
    grant = request.grant
    scope = ChatScope(list(grant.conversations), list(grant.conversations_by_prefix), list(grant.group_chats))
    if request.name != grant.user or scope == ChatScope():
        raise forbidden(f"the token has no access to the conversations of {quoted(request.name)}")
    request.parameters["within"] = msgspec.json.encode(scope)


def _require_user_role(request: UserRequest) -> None:
    """A backend passes payloads to its model as they are, so a page must not write one for the system or the assistant."""
    try:
        payload = msgspec.json.decode(request.fields.get("payload", b"null"), type=dict[str, object] | None)
    except msgspec.MsgspecError, ValueError, RecursionError:
        raise bad("payload", "another type", "an object") from None
    if payload is not None and payload.get("role") != "user":
        raise forbidden("payload: expected the role 'user'")


def describe_own_conversation(request: UserRequest) -> None:
    own_conversation(request)
    request.set_field_to_user("user")


def list_own_conversations(request: UserRequest) -> None:
    _require_conversation(request, request.narrow_prefix())


# -- browser rules: memories


def _require_memory(request: UserRequest, memory_id: str) -> None:
    """A persona's users share one space of memory IDs."""
    request.require("the memories of", request.grant.memories_of(request.name), request.name, write=True)
    request.require_below_user("id", memory_id)
    request.pass_token()


def recall_own_memories(request: UserRequest) -> None:
    request.require("the memories of", request.grant.memories_of(request.name), request.name, write=False)
    if request.flag("lore") and not request.grant.lore:
        raise forbidden("the token may not recall lore")
    request.set_field_to_user("user")


def add_own_memory(request: UserRequest) -> None:
    memory_id = request.field("id") or _new_own_id(request)
    _require_memory(request, memory_id)
    request.fields["id"] = memory_id
    request.set_field_to_user("user")


def forget_own_memories(request: UserRequest) -> None:
    request.require("the memories of", request.grant.memories_of(request.name), request.name, write=True)
    request.set_field_to_user("user")
    request.pass_token()


def forget_own_memory(request: UserRequest) -> None:
    _require_memory(request, request.parameter("id"))
