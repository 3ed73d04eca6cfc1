"""Determines whose chat a request is."""

from collections.abc import Callable
from typing import Final, NamedTuple
from urllib.parse import unquote

from agent.roleplay.chat import time_zones
from agent.roleplay.chat.completions.request import CompletionRequest
from agent.roleplay.chat.personas import stories
from agent.roleplay.chat.prompts.assemble import Recall
from agent.roleplay.chat.prompts.quotes import one_line
from agent.roleplay.chat.transcripts.wording import line_key
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError, bad
from agent.runtime.api.user_grant import VerifiedToken
from agent.runtime.api.user_key import MANAGER_USER, claims_to_be_user_token, key_in, resembles_token, user_in_key
from agent.runtime.api.user_request import TOKEN_PARAMETER, forbidden

Verifier = Callable[[bytes], VerifiedToken]
USER_LENGTH_MAX: Final = 128
CONVERSATION_LENGTH_MAX: Final = 200
_TEMPORARY_CHATS: Final = ("local:", "temporary:")
_CHANNELS: Final = "channel:"
"""Open WebUI posts the reply to such a chat for all the channel's members."""
_NO_USER: Final = (
    "the request names no user: use `user:NAME` or a user token as the API key, or send the user's ID in `user` or Pilotfish-User. "
    "For Open WebUI, set ENABLE_FORWARD_USER_INFO_HEADERS=true instead, since its accounts share one key"
)


class Caller(NamedTuple):
    user: str
    token: VerifiedToken | None
    """None for a trusted backend."""
    conversation: str
    """Empty unless the request names it."""
    wants_storage: bool | None
    """None leaves it to `side_calls`."""
    story: str
    keeps_history: bool
    """Open WebUI names only chats that it stores."""
    device: int = 0
    """A checksum of the User-Agent header, without its version numbers."""
    recall: Recall = Recall.EVERYTHING
    time_zone: str = ""
    display_name: str = "User"
    wants_character: bool | None = None
    """None leaves it to `prompts.instructions`."""
    regenerates: bool = False
    plan: str = ""


def _key(call: Call) -> bytes:
    return key_in(call.plan.sender.head)


def token_of(call: Call, verify: Verifier) -> VerifiedToken | None:
    """None for a backend, whose key is for access control, names a user or is a placeholder. Raises ApiError (401)."""
    key = _key(call)
    try:
        return verify(key)
    except ApiError as error:
        if TOKEN_PARAMETER in call.plan.parameters or error.code == "token_expired" or claims_to_be_user_token(key):
            raise
        return None


def may_chat(token: VerifiedToken | None, persona: str) -> bool:
    return token is None or token.grant.conversations_of(persona).get(persona) == "write"


def _header(call: Call, *names: bytes) -> str:
    """The first that is present, percent-decoded."""
    value = next(filter(None, map(call.plan.sender.head.get, names)), b"")
    return _decoded(names[0].decode(), value)


def _decoded(name: str, value: bytes) -> str:
    try:
        return unquote(value.decode(), errors="strict")
    except UnicodeDecodeError:
        raise bad(name, value, "UTF-8") from None


def backend_user(call: Call, user_in_body: str, default_user: str) -> str:
    """The user of a request that has no valid user token, or an empty string. Raises ApiError if the key names another one."""
    named = _header(call, b"pilotfish-user", b"x-openwebui-user-id") or user_in_body
    key = _key(call)
    encoded = user_in_key(key)
    if encoded is None:
        return named or ("" if resembles_token(key) else default_user)
    user = _decoded("API key", encoded)
    if named not in ("", user):
        raise bad("user", named, f"the API key's user, {user[:100]!r}; a client that names its users needs a key without `user:`")
    return user


def _required_user(call: Call, token: VerifiedToken | None, user_in_body: str, default_user: str) -> str:
    if token is not None:
        if _header(call, b"pilotfish-user") not in ("", token.grant.user):
            raise forbidden(f"Pilotfish-User: expected the token's user, {token.grant.user!r}")
        return token.grant.user
    if user := backend_user(call, user_in_body, default_user):
        if user == MANAGER_USER:
            raise bad("user", user, "another ID, since this one is reserved")
        return user
    if resembles_token(_key(call)):
        raise ApiError(401, "unauthenticated", f"the API key is not a valid user token, and {_NO_USER}", NO)
    raise ApiError(400, "bad_request", _NO_USER, NO)


def identify(call: Call, token: VerifiedToken | None, request: CompletionRequest, default_user: str, default_time_zone: str) -> Caller:
    """With a token, the body's `user` is only the client's own name for its user. Raises ApiError."""
    persona = request.persona
    if not may_chat(token, persona):
        raise forbidden(f"model: the token has no write access to the conversations of {persona[:100]!r}; see GET /v1/models")
    user = _required_user(call, token, request.user, default_user)
    if len(user) > USER_LENGTH_MAX or "/" in user or not user.isprintable() or user == persona:
        raise bad("user", user, f"at most {USER_LENGTH_MAX} printable characters, without a slash, other than the persona's name")
    story = _story(call, request)
    keeps_history = bool(_header(call, b"x-openwebui-chat-id"))
    program = (call.plan.sender.head.get(b"user-agent") or b"").decode("latin-1")
    time_zone = time_zones.checked("Pilotfish-Time-Zone", _header(call, b"pilotfish-time-zone")) or default_time_zone
    conversation = _named_conversation(call, request, user, story)
    wants_storage = _wants_storage(call)
    regenerates = bool(_switch(call, "Pilotfish-Regenerate"))
    if regenerates and not conversation:
        raise bad("Pilotfish-Regenerate", "true", "Pilotfish-Chat with it")
    return Caller(
        user,
        token,
        conversation,
        request.translation.wants_storage if wants_storage is None else wants_storage,
        story,
        keeps_history,
        device=line_key(program),
        recall=_recall(call),
        time_zone=time_zone,
        display_name=_display_name(call, token),
        wants_character=_switch(call, "Pilotfish-Character"),
        regenerates=regenerates,
        plan=_header(call, b"pilotfish-plan") if token is None else token.grant.plan,
    )


def _display_name(call: Call, token: VerifiedToken | None) -> str:
    """It enters the system message, so only a backend can choose it."""
    name = _header(call, b"pilotfish-user-name", b"x-openwebui-user-name") if token is None else token.grant.name
    return one_line(name)[:USER_LENGTH_MAX] or "User"


def _story(call: Call, request: CompletionRequest) -> str:
    story = _header(call, b"pilotfish-story") or request.model.partition("/")[2]
    if not stories.is_name(story):
        raise bad("story", story, f"at most {stories.NAME_LENGTH_MAX} characters, without a slash or a control character")
    return story


def _switch(call: Call, name: str) -> bool | None:
    """Read a header that is `true`, `false` or absent."""
    value = _header(call, name.lower().encode()).lower()
    if value not in ("", "true", "false"):
        raise bad(name, value, "true or false")
    return value == "true" if value else None


def _wants_storage(call: Call) -> bool | None:
    if (store := _switch(call, "Pilotfish-Store")) is not None:
        return store
    chat = _header(call, b"x-openwebui-chat-id")
    return False if chat.startswith(_TEMPORARY_CHATS) else None


def _recall(call: Call) -> Recall:
    if (recall := _switch(call, "Pilotfish-Recall")) is not None:
        return Recall.EVERYTHING if recall else Recall.NOTHING
    chat = _header(call, b"x-openwebui-chat-id")
    return Recall.LORE if chat.startswith(_CHANNELS) else Recall.EVERYTHING


def _named_conversation(call: Call, request: CompletionRequest, user: str, story: str) -> str:
    name = request.translation.conversation or _header(call, b"pilotfish-chat", b"x-openwebui-chat-id")
    if not name:
        return ""
    prefix = stories.prefix(user, story)
    conversation = prefix + name.removeprefix(prefix).removeprefix(f"{user}/")
    if len(conversation) > CONVERSATION_LENGTH_MAX or not name.isprintable():
        raise bad(
            "conversation" if request.translation.conversation else "Pilotfish-Chat",
            name,
            f"at most {CONVERSATION_LENGTH_MAX - len(prefix)} printable characters",
        )
    return conversation
