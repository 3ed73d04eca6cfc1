"""Finds the id of the server-side state that a request refers to, and recognizes a server's refusal of an id that it does not know."""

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
_STORED_RESPONSE: Final = re.compile(rb"/responses/(resp[\w-]+)")
_QUERY_SESSION: Final = re.compile(rb"[?&]session_?id=([^&]+)", re.IGNORECASE)
"""MCP's Python, TypeScript and Go SDKs write `session_id`, `sessionId` and `sessionid`."""
_UNKNOWN_ID: Final = re.compile(rb"session|transport|not initialized|previous.response|response.{0,100}not.found", re.IGNORECASE)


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
    """The id in a path such as `/v1/responses/{id}/cancel`, or nothing."""
    stored = _STORED_RESPONSE.search(head.path)
    return stored[1] if stored is not None else b""


def owner_likelihood(status: int, body: bytes) -> int:
    """Ranks the refusals of one request. The highest is the most likely to be the owner's own objection, which the client must see."""
    with suppress(zlib.error):  # usually it is not compressed
        body = zlib.decompressobj(wbits=47).decompress(body, REFUSAL_BYTES_MAX) or body
    blames_id = _UNKNOWN_ID.search(body) is not None
    if status == 404:
        return 0 if blames_id else 2
    return 1 if blames_id else 3
