"""The frames of a multiplexed connection between sidecars: a type (1 byte), a value (3) and a stream id (4), in network order."""

from collections.abc import Callable
from struct import Struct
from typing import Final

DATA: Final = 0
"""The value is the length of the bytes that follow. On stream 0 they are the server's greeting."""
OPEN: Final = 1
"""From the client. The value is its receive window."""
ACCEPT: Final = 2
"""The server's reply, with its receive window."""
CREDIT: Final = 3
"""The peer may send that many more bytes."""
END: Final = 4
"""Half-close: no more data follows."""
CLOSE: Final = 5
"""No more data follows, and none will be read."""
RESET: Final = 6
"""The stream was aborted, or refused if it had not been accepted."""
RECLAIM: Final = 7
"""Asks the peer to give up that much unused credit."""
RELEASE: Final = 8
"""The reply: the credit that was given up."""
GOAWAY: Final = 9
"""The server accepts no more streams."""
MOVE: Final = 10
"""From the client: continue the stream on the unused connection whose greeting gave this number."""
MOVED: Final = 11
"""The sender's last frame of the stream on this connection. With the value 0, the server refuses the move."""

VALUE_MAX: Final = 0xFFFFFF
HEADER_BYTES: Final = 8
_PACK: Final[Callable[[int, int], bytes]] = Struct("!II").pack


def frame(kind: int, value: int, stream_id: int) -> bytes:
    return _PACK(kind << 24 | value, stream_id)


class FrameReader:
    """Parses input into calls of the `on_*` methods. Data is passed on as it arrives, without waiting for the end of its frame."""

    def __init__(self) -> None:
        self._partial = b""
        self._stream_id = 0
        self._left = 0

    def on_data(self, stream_id: int, data: bytes) -> None:
        raise NotImplementedError

    def on_frame(self, kind: int, value: int, stream_id: int) -> None:
        """Any frame other than DATA."""
        raise NotImplementedError

    def feed(self, records: list[bytes]) -> None:
        """Consecutive pieces of input. Those within one frame are joined, so that bulk data is copied only once."""
        index, count = 0, len(records)
        while index < count:
            first = index
            while index < count and len(records[index]) <= self._left:
                self._left -= len(records[index])
                index += 1
            if index > first:
                self.on_data(self._stream_id, records[first] if index == first + 1 else b"".join(records[first:index]))
            else:
                self._parse(records[index])
                index += 1

    def _parse(self, data: bytes) -> None:
        if len(self._partial) > 0:
            data = self._partial + data
            self._partial = b""
        at, size = 0, len(data)
        while at < size:
            if self._left > 0:
                end = min(at + self._left, size)
                self._left -= end - at
                self.on_data(self._stream_id, data[at:end])
                at = end
            elif size - at < HEADER_BYTES:
                self._partial = data[at:]
                return
            else:
                kind = data[at]
                value = data[at + 1] << 16 | data[at + 2] << 8 | data[at + 3]
                stream_id = data[at + 4] << 24 | data[at + 5] << 16 | data[at + 6] << 8 | data[at + 7]
                at += HEADER_BYTES
                if kind == DATA:
                    self._stream_id = stream_id
                    self._left = value
                else:
                    self.on_frame(kind, value, stream_id)
