"""The updates that a Yjs client sends while its user types."""

from random import getrandbits

from agent.documents.yjs.encoding import prefixed, uints

ROOM_SIZE = 5
_STRING = 4
_HAS_ORIGIN = 0x80


class Author:
    """One Yjs client's insertions into a shared text."""

    def __init__(self) -> None:
        self._client = getrandbits(32)
        self._clock = 0

    def append(self, text: bytes) -> bytes:
        """The update that continues its earlier text, which is ASCII."""
        if self._clock:
            position = bytes([_STRING | _HAS_ORIGIN]) + uints(self._client, self._clock - 1)
        else:
            position = uints(_STRING, 1) + prefixed(b"story")
        heading = uints(1, 1, self._client, self._clock)
        self._clock += len(text)
        return heading + position + prefixed(text) + uints(0)
