"""Finds the id of the server-side state that a request refers to, and recognizes a server's refusal of an id that it does not know.

A request moves on only after a 400 or 404 that reports the id as unknown, such as `Session not found`. A bare 404 also counts for an MCP
message or event stream, and any 404 for a stored response that is read, or served under `model_api`. An MCP POST must have a JSON-RPC body.
"""

import re
import zlib
from contextlib import suppress
from typing import Final

from agent.core.http.fields import MCP_SESSION
from agent.core.http.head import RequestHead

REFUSAL_STATUSES: Final = (400, 404)
"""MCP specifies 404, but many of its servers send 400. So do OpenAI and Azure, for an unknown `previous_response_id`."""
REFUSAL_BYTES_MAX: Final = 65_536
JSON_RPC_KEY: Final = b'"jsonrpc"'
_STORED_RESPONSE: Final = re.compile(rb"/(?:responses/(?=resp[\w-])|interactions/)([\w-]+)")
_QUERY_SESSION: Final = re.compile(rb"[?&]session_?id=([^&]+)", re.IGNORECASE)
"""MCP's Python, TypeScript and Go SDKs write `session_id`, `sessionId` and `sessionid`."""
_UNKNOWN_SESSION: Final = re.compile(
    rb"(no valid|could not find|unknown|invalid( or \w+)?) session|no transport found|server not initialized"
    rb"|session( id)?( \S+)? (not found|(has been )?terminated)",
    re.IGNORECASE,
)
"""What MCP's SDKs and their example servers write."""
_UNKNOWN_RESPONSE: Final = re.compile(rb"(previous.response|response with id).{0,200}not.found|response.not.found", re.IGNORECASE)


def header_session_of(head: RequestHead) -> bytes:
    """The session of a request in MCP's Streamable HTTP transport, or nothing."""
    return (head.get(b"mcp-session-id") or b"") if head.flags & MCP_SESSION else b""


def query_session_of(head: RequestHead) -> bytes:
    """What may be the session of a message in MCP's HTTP+SSE transport. Other APIs have such parameters too, so check the body."""
    if len(head.target) == len(head.path) or head.method != b"POST" or not head.has_body:
        return b""
    session = _QUERY_SESSION.search(head.target)
    return session[1] if session is not None else b""


def stored_response_of(head: RequestHead) -> bytes:
    """The id in a path such as `/v1/responses/{id}/cancel` or `/v1beta/interactions/{id}`, or nothing."""
    stored = _STORED_RESPONSE.search(head.path)
    return stored[1] if stored is not None else b""


def error_text(body: bytes) -> bytes:
    with suppress(zlib.error):  # usually it is not compressed
        return zlib.decompressobj(wbits=47).decompress(body, REFUSAL_BYTES_MAX) or body
    return body


def reports_unknown_session(text: bytes) -> bool:
    return _UNKNOWN_SESSION.search(text) is not None


def reports_unknown_response(text: bytes) -> bool:
    return _UNKNOWN_RESPONSE.search(text) is not None


def is_bare(text: bytes) -> bool:
    """Whether a 404's body adds nothing to its status."""
    return text.strip().lower() in (b"", b"not found")
