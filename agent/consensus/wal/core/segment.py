"""Reads a segment and distinguishes a clean end, a torn write and corruption.

Each write is synced before the next, so the first invalid bytes are classified as follows:

1. Only zeros follow: a clean end, since segments are zero-filled in advance.
2. This is not the last segment: corruption.
3. A later valid record shows that this offset was durable: corruption.
4. The data is not a mix of whole and zeroed sectors (`frame.is_torn`): corruption.
5. Otherwise it is an unacknowledged torn write, and is truncated.

Any single-byte change to a durable record falls under 2, 3 or 4. The exception would be a sector's only non-zero byte in the last
record, which whitening (`frame.py`) rules out.
"""

from collections.abc import Iterator

from agent.consensus.wal.core import frame, records
from agent.consensus.wal.core.errors import WalCorrupt
from agent.consensus.wal.core.records import FORMAT, HEAD, Head

HEAD_SALT = 0


class SegmentReader:
    """Reads `head` on construction. Once `records` is exhausted, `end`, `crc` and `cut_bytes` describe the segment's tail.

    Both construction and iteration may raise WalCorrupt.
    """

    def __init__(self, name: str, data: bytes, last: bool) -> None:
        self.name = name
        self._data = data
        self._last = last
        first = frame.decode(data, 0, HEAD_SALT)
        if first is None or first.kind != HEAD:
            raise WalCorrupt("head", name, 0, _hex_excerpt(data, 0), "a segment's first record")
        self.head: Head = self._head(first.payload)
        self.salt = first.crc
        self.end = first.end
        self.crc = first.crc
        self.cut_bytes = 0
        """Length of the torn tail, up to its last nonzero byte."""

    def _head(self, payload: bytes) -> Head:
        try:
            head = records.decode(HEAD, payload)
        except ValueError as error:
            raise WalCorrupt("head", self.name, 0, str(error), f"a head of format {FORMAT}") from error
        assert isinstance(head, Head)
        if head.format != FORMAT:
            raise WalCorrupt("head", self.name, 0, f"format {head.format}", f"format {FORMAT}, which is what this version reads")
        return head

    def records(self) -> Iterator[tuple[int, frame.Frame]]:
        """Each record with its offset."""
        data, salt = self._data, self.salt
        while True:
            read = frame.decode(data, self.end, salt)
            if read is None:
                break
            if read.previous != self.crc:
                raise WalCorrupt("chain", self.name, self.end, f"a record after {read.previous:08x}", f"one after {self.crc:08x}")
            offset = self.end
            self.end, self.crc = read.end, read.crc
            yield offset, read
        self._classify_tail()

    def _classify_tail(self) -> None:
        data, end = self._data, self.end
        rest = len(data[end:].rstrip(b"\0"))
        if not rest:
            return
        if not self._last:
            raise WalCorrupt("checksum", self.name, end, _hex_excerpt(data, end), "a whole record, as a later segment was begun")
        later = frame.find_later(data, end, self.salt)
        if later is not None:
            text = f"a whole record, as the one at {later[0]} says that this was durable up to {later[1].synced}"
            raise WalCorrupt("checksum", self.name, end, _hex_excerpt(data, end), text)
        if not frame.is_torn(data, end, self.salt):
            raise WalCorrupt("checksum", self.name, end, _hex_excerpt(data, end), "a whole record, or what a crash leaves of one")
        self.cut_bytes = rest


def _hex_excerpt(data: bytes, offset: int) -> str:
    payload = data[offset : offset + 16]
    return payload.hex(" ", 4) if payload else "the end of the file"
