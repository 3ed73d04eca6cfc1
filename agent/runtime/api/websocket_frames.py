"""The server's side of WebSocket framing, with the sans-I/O protocol of `websockets`. It is imported with the first connection."""

from typing import Final

from websockets.frames import DATA_OPCODES, Close, Frame, Opcode
from websockets.protocol import Protocol, Side

PARSE_BYTES_MAX: Final = 8192
"""Input is parsed in slices of this size, so that the caller can pause in the middle of a burst of small frames."""
_REASON_BYTES_MAX: Final = 123


class Framing:
    """Call `feed` with what has arrived, and then `read` until it returns None."""

    def __init__(self, message_bytes_max: int | None) -> None:
        self.is_text = False
        """Whether the last data frame that was read belongs to a text message."""
        self._protocol = Protocol(Side.SERVER, max_size=message_bytes_max)
        self._unparsed = bytearray()
        self._unread: list[Frame | bytes] = []
        """The next one is last. An empty deque would take ten times the memory, in every connection."""

    def feed(self, data: bytes) -> None:
        self._unparsed += data

    def read(self) -> Frame | bytes | None:
        """The next data frame, or a pong or close frame to send. Empty bytes mean that the connection must close."""
        while self._unparsed and not self._unread:
            self._parse()
        if not self._unread:
            return None
        event = self._unread.pop()
        if isinstance(event, Frame) and event.opcode is not Opcode.CONT:
            self.is_text = event.opcode is Opcode.TEXT
        return event

    def _parse(self) -> None:
        self._protocol.receive_data(self._unparsed[:PARSE_BYTES_MAX])
        del self._unparsed[:PARSE_BYTES_MAX]
        replies = iter(self._protocol.data_to_send())  # a pong for each ping, and then perhaps the close
        for frame in self._protocol.events_received():
            assert isinstance(frame, Frame)
            if frame.opcode in DATA_OPCODES:
                self._unread.append(frame)
            elif frame.opcode is Opcode.PING:
                self._unread.append(next(replies))
        self._unread.extend(replies)
        self._unread.reverse()

    @property
    def partial_bytes(self) -> int:
        """How much is buffered of a frame that has not arrived whole."""
        return len(self._protocol.reader.buffer)

    def discard(self) -> None:
        """Free what has been received and not read."""
        self._unparsed.clear()
        self._unread.clear()
        self._protocol.reader.discard()

    @staticmethod
    def text(payload: bytes) -> bytes:
        return Frame(Opcode.TEXT, payload).serialize(mask=False)

    @staticmethod
    def close(code: int, reason: str) -> bytes:
        """A long reason is cut between two characters."""
        fitting = reason.encode(errors="replace")[:_REASON_BYTES_MAX].decode(errors="ignore")
        return Frame(Opcode.CLOSE, Close(code, fitting).serialize()).serialize(mask=False)
