"""The routes that user tokens may call. Any other route, query parameter or body field is refused."""

import secrets
import time
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from agent.browser.request import UserRequest, forbidden
from agent.browser.tokens import issued_at
from agent.runtime.api.errors import bad
from agent.runtime.api.plan import duration
from agent.runtime.api.router import ALL, ONE


class Rule(NamedTuple):
    method: str
    resource: str
    shape: str
    confine: Callable[[UserRequest], None]
    """Raises ApiError unless the token covers the request, and attributes it to the user."""
    parameters: str = ""
    fields: str | None = None
    """The fields that the JSON body may have. None: the body is the user's data, or unused."""
    cost: float = 1.0
    """In requests, for the rate limit."""
    is_audited: bool = False


def _document(request: UserRequest) -> None:
    collection, _, document = request.name.partition("/")
    request.require("collection", request.grant.collections, collection, write=request.method != "GET")
    request.require_own("document", document)


def _update(request: UserRequest) -> None:
    _document(request)
    request.set_field_to_user("subject")


def _write_json(request: UserRequest) -> None:
    _document(request)
    request.set_parameter_to_user("subject")


def _read_documents(request: UserRequest) -> None:
    if "/" in request.name:
        if "id" in request.parameters or "prefix" in request.parameters:
            raise forbidden("id and prefix apply only to listings")
        _document(request)
        return
    request.require("collection", request.grant.collections, request.name, write=False)
    if only := request.parameter("id"):
        request.require_own("id", only)
    else:
        request.narrow_prefix()


def _conversation(request: UserRequest, conversation: str) -> None:
    request.require("the conversations of", request.grant.conversations, request.name, write=request.method != "GET")
    request.require_below_user("conversation", conversation)


def _conversation_in_query(request: UserRequest) -> None:
    _conversation(request, request.parameter("conversation"))


def _add_message(request: UserRequest) -> None:
    """The handler lets only a message's author replace it or add an alternative."""
    _conversation(request, request.field("conversation"))
    request.set_field_to_user("author")
    request.set_field_to_user("user")


def _describe_conversation(request: UserRequest) -> None:
    _conversation_in_query(request)
    request.set_field_to_user("user")


def _list_conversations(request: UserRequest) -> None:
    _conversation(request, request.narrow_prefix())


def _recall(request: UserRequest) -> None:
    request.require("the memories of", request.grant.memories, request.name, write=False)
    request.set_field_to_user("user")


def _memory(request: UserRequest, memory_id: str) -> None:
    """A persona's users share one space of memory IDs."""
    request.require("the memories of", request.grant.memories, request.name, write=True)
    request.require_below_user("id", memory_id)


def _remember(request: UserRequest) -> None:
    memory_id = request.field("id") or f"{request.grant.user}/{request.idempotency_key or secrets.token_hex(12)}"
    _memory(request, memory_id)
    request.fields["id"] = memory_id
    request.set_field_to_user("user")


def _forget(request: UserRequest) -> None:
    _memory(request, request.parameter("id"))


def _scene(request: UserRequest) -> None:
    request.require("scene", request.grant.scenes, request.name, write=request.method != "GET")


def _post(request: UserRequest) -> None:
    _scene(request)
    request.set_field_to_user("author")


def _act(request: UserRequest) -> None:
    _scene(request)
    request.set_field_to_user("player")


def _room_token(request: UserRequest) -> None:
    """The room token names the user, and has the user token's dates: a removed user cannot obtain a newer one."""
    request.require("room", request.grant.rooms, request.field("room"), write=request.field("access") != "read")
    try:
        ttl = msgspec.json.decode(request.fields.get("ttl", b'"1h"'), type=str | float)
    except (msgspec.MsgspecError, ValueError):
        raise bad("ttl", "another type", "a duration") from None
    request.fields["ttl"] = max(min(duration("ttl", ttl, float("inf")), request.expires_at - time.time() - 1), 0.0)
    request.set_field_to_user("user")
    request.fields["issued_at"] = issued_at(request.token)


def _subject(request: UserRequest, action: str, is_granted: bool) -> None:
    if not is_granted or request.name != request.grant.user:
        raise forbidden(f"the token may not {action} the data of {request.name[:100]!r}")


def _export(request: UserRequest) -> None:
    _subject(request, "export", request.grant.export)


def _erase(request: UserRequest) -> None:
    _subject(request, "erase", request.grant.erase)


_LEVEL: Final = "level fallback max_staleness session"
RULES: Final = (
    Rule("GET", "documents", ONE, _read_documents, f"{_LEVEL} after wait limit id prefix conflicts"),
    Rule("POST", "documents", ONE, _update, f"{_LEVEL} ttl", "operations conditions subject"),
    Rule("PUT", "documents", ONE, _write_json, f"{_LEVEL} ttl subject"),
    Rule("PATCH", "documents", ONE, _write_json, f"{_LEVEL} ttl subject"),
    Rule("DELETE", "documents", ONE, _document, _LEVEL),
    Rule("GET", "personas", f"{ONE}/messages", _conversation_in_query, f"{_LEVEL} conversation limit before"),
    Rule(
        "POST", "personas", f"{ONE}/messages", _add_message, _LEVEL, "conversation author content id reply_to user metadata alternative_to"
    ),
    # Without content and metadata, which would let the user put words into another author's message.
    Rule("PATCH", "personas", f"{ONE}/messages", _conversation_in_query, f"{_LEVEL} conversation id", "selected"),
    Rule("DELETE", "personas", f"{ONE}/messages", _conversation_in_query, f"{_LEVEL} conversation id alternative"),
    Rule("GET", "personas", f"{ONE}/changes", _conversation_in_query, f"{_LEVEL} conversation after wait limit"),
    Rule("GET", "personas", f"{ONE}/conversations", _list_conversations, f"{_LEVEL} prefix after limit"),
    Rule("PUT", "personas", f"{ONE}/conversations", _describe_conversation, f"{_LEVEL} conversation", "metadata user"),
    Rule("DELETE", "personas", f"{ONE}/conversations", _conversation_in_query, f"{_LEVEL} conversation"),
    Rule("POST", "personas", f"{ONE}/recall", _recall, _LEVEL, "limit embedding user"),
    Rule("POST", "personas", f"{ONE}/memories", _remember, _LEVEL, "content id importance embedding user"),
    Rule("DELETE", "personas", f"{ONE}/memories", _forget, f"{_LEVEL} id"),
    Rule("GET", "scenes", ONE, _scene, "scope"),
    Rule("GET", "scenes", f"{ONE}/turn", _scene, "scope player wait"),
    Rule("GET", "scenes", f"{ONE}/events", _scene, "scope after last limit wait"),
    Rule("POST", "scenes", f"{ONE}/events", _post, "scope", "author data"),
    Rule("POST", "scenes", f"{ONE}/actions", _act, "scope", "player data turn"),
    Rule("POST", "room-tokens", ALL, _room_token, "", "room access ttl user"),
    Rule("GET", "subjects", ONE, _export, "after wait", cost=20, is_audited=True),
    Rule("DELETE", "subjects", ONE, _erase, "wait", cost=100, is_audited=True),
    Rule("GET", "subjects", f"{ONE}/erasure", _erase, "wait", cost=20),
)
