"""The result of reading a request in another format, and the helpers that both readers use."""

from collections.abc import Iterable
from typing import Any

from msgspec import MsgspecError, Raw, Struct
from msgspec.json import Decoder

from agent.runtime.api.errors import NO, ApiError

Document = dict[str, Any]
_MEMBERS = Decoder(dict[str, Raw])


class Translation(Struct, frozen=True):
    messages: list[Document]
    """In the format of Chat Completions."""
    options: Document
    """That request's other members."""
    conversation: str = ""
    previous_response_id: str = ""
    references: dict[int, str] = {}
    """By place in `messages`: the IDs of stored replies, whose text the client has left out."""
    wants_storage: bool | None = None
    echoed: Document = {}
    """The members that the reply repeats, or depends on."""


def unsupported(path: str, name: object) -> ApiError:
    return ApiError(
        400, "unsupported_parameter", f"{path}: {str(name)[:100]!r} is not supported, because personas use Chat Completions", NO
    )


def decode_request[Request](body: bytes, decoder: Decoder[Request], refused: Iterable[str]) -> tuple[Request, dict[str, Raw]]:
    """Return the typed request, and all its members. Raises ApiError (400), also if one of `refused` asks for anything."""
    try:
        request, members = decoder.decode(body), _MEMBERS.decode(body)
    except (MsgspecError, ValueError, RecursionError) as error:
        raise ApiError(400, "bad_request", f"body: {error}", NO) from None
    for name in refused:
        if name in members and bytes(members.pop(name)) not in (b"null", b"false", b"0", b"[]", b"{}"):
            raise unsupported("body", name)
    return request, members


def present(**members: Any) -> Document:
    """Strict servers refuse null."""
    return {name: value for name, value in members.items() if value is not None}


def content_of(parts: list[Document]) -> str | list[Document]:
    """A lone text becomes a string, so that a chat is stored alike through every format."""
    if len(parts) == 1 and parts[0]["type"] == "text":
        text: str = parts[0]["text"]
        return text
    return parts or ""


def tool_call(call_id: str, name: str, arguments: str) -> Document:
    return {"id": call_id, "type": "function", "function": {"name": name, "arguments": arguments}}


def chosen_function(name: str) -> Document:
    return {"type": "function", "function": {"name": name}}
