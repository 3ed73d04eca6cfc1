"""The CORS headers of preflight responses, and of responses that the agent generates."""

from typing import Final

from agent.core.http.fields import Field, make_field
from agent.core.http.head import ResponseHead, parse_response_head

_CORS: Final = b"access-control-"
_CAPABILITIES: Final = (_CORS, b"accept-", b"tus-")
_PREFLIGHT_NAMES: Final = frozenset({b"allow", b"cache-control", b"date", b"dav", b"strict-transport-security", b"vary"})
_ANY_ORIGIN: Final = [
    make_field(b"Access-Control-Allow-Origin", b"*"),
    make_field(b"Access-Control-Expose-Headers", b"Retry-After, WWW-Authenticate"),
]


def belongs_in_preflight(name: bytes) -> bool:
    """Whether a lower-case response header describes what the server accepts, and not a page."""
    return name in _PREFLIGHT_NAMES or name.startswith(_CAPABILITIES)


def preflight_response(head: ResponseHead) -> ResponseHead:
    """Return the head of an empty response with only the status and those headers."""
    lines = [b"HTTP/1.1 %d %b" % (head.status, head.reason)]
    lines += [field.line for field in head.fields if belongs_in_preflight(field.name)]
    if head.status not in (204, 304):
        lines.append(b"Content-Length: 0")
    return parse_response_head(b"\r\n".join(lines) + b"\r\n\r\n", b"OPTIONS")


def cors_fields(configured: list[Field], *, or_any_origin: bool) -> list[Field]:
    """Select the CORS headers among those that rules set. Others, such as a lifetime, are meant for the application's responses."""
    found = [field for field in configured if field.name.startswith(_CORS) or field.name == b"vary"]
    if or_any_origin and not any(field.name.startswith(_CORS) for field in found):
        return found + _ANY_ORIGIN
    return found
