"""Server frames are not masked, so a room frames a message once for all its clients."""

from typing import Final

from agent.core.http.websocket import BINARY, frame_header
from agent.documents.yjs.encoding import uints
from agent.documents.yjs.messages import Kind

_PING: Final = b"\x89\x00"


def frame(kind: Kind, payload: bytes) -> bytes:
    return b"".join(frame_pieces(kind, [payload]))


def frame_pieces(kind: Kind, pieces: list[bytes]) -> list[bytes]:
    """One frame whose payload is not copied, so that clients that load a large room share its memory."""
    size = sum(map(len, pieces))
    prefix = kind + uints(size)
    return [frame_header(BINARY, len(prefix) + size) + prefix, *pieces]


KEEP_ALIVE: Final = frame(Kind.AWARENESS, b"\0") + _PING
"""y-websocket reconnects after 30 seconds without a message and cannot see pings, so it also gets an empty presence update."""
