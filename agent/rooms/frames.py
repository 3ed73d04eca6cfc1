"""Server frames are not masked, so a room frames a message once for all its clients."""

from typing import Final

from agent.core.yjs.encoding import uints
from agent.core.yjs.messages import Kind

_PING: Final = b"\x89\x00"


def frame(kind: Kind, payload: bytes) -> bytes:
    return b"".join(frame_pieces(kind, [payload]))


def frame_pieces(kind: Kind, pieces: list[bytes]) -> list[bytes]:
    """One frame (RFC 6455 section 5.2) whose payload is not copied, so that clients that load a large room share its memory."""
    size = sum(map(len, pieces))
    prefix = kind + uints(size)
    size += len(prefix)
    length = bytes([size]) if size < 126 else b"\x7e" + size.to_bytes(2) if size < 65_536 else b"\x7f" + size.to_bytes(8)
    return [b"\x82" + length + prefix, *pieces]


KEEP_ALIVE: Final = frame(Kind.AWARENESS, b"\0") + _PING
"""y-websocket reconnects after 30 seconds without a message and cannot see pings, so it also gets an empty presence update."""
