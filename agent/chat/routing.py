"""Chooses the partition whose owner handles a request about a persona, once personas are spread."""

from typing import Final

import msgspec
from msgspec import Struct

from agent.chat import ids
from agent.chat.model import COLLECTION
from agent.documents.cache import DocumentKey
from agent.runtime.api.call import Call

_BY_BODY: Final = frozenset(
    {"conversations.add_message", "personas.remember", "personas.recall", "context.gather", "personas.forget_matching", "personas.relate"}
)
_RAW_PATH: Final = COLLECTION.encode()


class _Addressed(Struct):
    conversation: str = ""
    user: str | None = None


_decode_addressed = msgspec.json.Decoder(_Addressed).decode


def concerns_personas(path: str, call: Call) -> bool:
    """`path` is the route's. The document API reaches conversations too, which is how the SDK of version 0.2 watches them."""
    if path.startswith("documents/"):
        return call.plan.name.partition(b"/")[0] == _RAW_PATH
    return path.startswith("personas/")


def user_in(name: str) -> str:
    """The `USER` of `USER/...`, or an empty string."""
    user, slash, _ = name.partition("/")
    return user if slash else ""


def home_of(handler: str, call: Call, document_id: str) -> str:
    """The user or conversation that the request is about. Empty: the persona's own partition, which also refuses malformed requests."""

    def parameter(name: str) -> str:
        return call.plan.parameters.get(name, b"").decode(errors="replace")

    if handler.startswith("documents."):
        return ids.conversation_name(DocumentKey(COLLECTION, document_id))
    if handler in _BY_BODY:
        try:
            addressed = _decode_addressed(call.body)
        except (msgspec.MsgspecError, ValueError, RecursionError):
            return ""
        return addressed.conversation or addressed.user or ""
    if handler == "personas.forget":
        return user_in(parameter("id"))
    if handler == "personas.relationships":
        return parameter("user")
    if handler == "conversations.list_of_persona":
        return user_in(parameter("prefix"))
    return parameter("conversation") if handler.startswith(("conversations.", "replies.")) else ""
