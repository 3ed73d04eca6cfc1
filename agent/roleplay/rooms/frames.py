"""Server frames are not masked, so a room frames a message once for all its clients."""

from typing import Final

from agent.documents.yjs.encoding import uints
from agent.documents.yjs.messages import Kind
from agent.runtime.api.websocket import PING


def frame(kind: Kind, payload: bytes) -> bytes:
    return b"".join(frame_pieces(kind, [payload]))


def frame_pieces(kind: Kind, pieces: list[bytes]) -> list[bytes]:
    """One frame whose payload is not copied, so that clients that load a large room share its memory."""
    size = sum(map(len, pieces))
    prefix = kind + uints(size)
    return [_binary_header(len(prefix) + size) + prefix, *pieces]


def _binary_header(size: int) -> bytes:
    """RFC 6455 section 5.2. `websockets` writes a header only together with a copy of the payload."""
    if size < 126:
        return b"\x82" + size.to_bytes(1)
    if size < 65_536:
        return b"\x82\x7e" + size.to_bytes(2)
    return b"\x82\x7f" + size.to_bytes(8)


KEEP_ALIVE: Final = frame(Kind.AWARENESS, b"\0") + PING
"""y-websocket reconnects after 30 seconds without a message and cannot see pings, so it also gets an empty presence update."""
