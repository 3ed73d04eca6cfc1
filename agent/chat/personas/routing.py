"""Chooses the partition whose owner handles a request about a persona, once personas are spread."""

from typing import Final

import msgspec
from msgspec import Struct

from agent.chat.personas import ids
from agent.chat.personas.model import COLLECTION
from agent.documents.interface.routes import DocumentEndpoint
from agent.documents.keys import DocumentKey
from agent.runtime.api.call import Call

_RAW_PATH: Final = COLLECTION.encode()


class _Addressed(Struct):
    conversation: str = ""
    user: str | None = None


_decode_addressed = msgspec.json.Decoder(_Addressed).decode


def concerns_personas(path: str, call: Call) -> bool:
    """Whether a request may touch a persona's documents.

    `path` is the route's. The document API reaches conversations too, which is how the SDK of version 0.2 watches them.
    """
    if path.startswith("documents/"):
        return call.plan.name.partition(b"/")[0] == _RAW_PATH
    return path.startswith("personas/")


def user_in(name: str) -> str:
    """The `USER` of `USER/...`, or an empty string."""
    user, slash, _ = name.partition("/")
    return user if slash else ""


def home_of(endpoint: DocumentEndpoint, call: Call, document_id: str) -> str:
    """The user or conversation that the request is about. Empty: the persona's own partition, which also refuses malformed requests."""
    if endpoint.path.startswith("documents/"):
        return ids.conversation_name(DocumentKey(COLLECTION, document_id))
    return endpoint.partition_by(call) if endpoint.partition_by else ""


# -- values of `DocumentEndpoint.partition_by`


def conversation_or_user_in_body(call: Call) -> str:
    try:
        addressed = _decode_addressed(call.body)
    except (msgspec.MsgspecError, ValueError, RecursionError):
        return ""
    return addressed.conversation or addressed.user or ""


def conversation_in_query(call: Call) -> str:
    return _parameter(call, "conversation")


def user_in_query(call: Call) -> str:
    return _parameter(call, "user")


def user_in_id(call: Call) -> str:
    return user_in(_parameter(call, "id"))


def user_in_prefix(call: Call) -> str:
    return user_in(_parameter(call, "prefix"))


def _parameter(call: Call, name: str) -> str:
    return call.plan.parameters.get(name, b"").decode(errors="replace")
