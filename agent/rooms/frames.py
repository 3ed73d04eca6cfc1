"""Server frames are not masked, so a room frames a message once for all its clients."""

from typing import Final

from wsproto.frame_protocol import FrameProtocol

from agent.core.yjs.messages import Kind, encode

_FRAMER: Final = FrameProtocol(client=False, extensions=[])


def frame(kind: Kind, payload: bytes) -> bytes:
    return bytes(_FRAMER.send_data(encode(kind, payload)))


KEEP_ALIVE: Final = frame(Kind.AWARENESS, b"\0") + bytes(_FRAMER.ping())
"""y-websocket reconnects after 30 seconds without a message and cannot see pings, so it also gets an empty presence update."""
