"""Validates a Yjs update (format v1) and indexes its blocks, before native code or other clients see it."""

from collections.abc import Mapping, Set
from typing import Final, NamedTuple

from agent.core.yjs.encoding import MalformedError, Reader, parse_json, prefixed, uints

Id = tuple[int, int]
"""A client and a clock. Clocks count array elements and UTF-16 code units."""

EMPTY: Final = b"\0\0"
CLOCK_MAX: Final = 2**31 - 1
_GC, _DELETED, _JSON, _BINARY, _STRING, _EMBED, _FORMAT, _TYPE, _ANY, _SUBDOCUMENT, _SKIP = range(11)
_HAS_LEFT, _HAS_RIGHT, _HAS_KEY, _KIND = 0x80, 0x40, 0x20, 0x1F
_XML_ELEMENT, _XML_HOOK, _XML_TEXT = 3, 5, 6
_OBJECT_TAG: Final = b"\x76"


class Block(NamedTuple):
    """A run of consecutive insertions by one client, found at `start:end` in the update's bytes."""

    clock: int
    length: int
    start: int
    end: int
    left: Id | None
    right: Id | None
    parent: Id | None


class Update:
    """A parsed update. The constructor raises MalformedError."""

    __slots__ = ("blocks", "data", "deletions", "surrogates")

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.blocks: dict[int, list[Block]] = {}
        self.deletions: dict[int, list[tuple[int, int]]] = {}
        """Clock ranges (start, end) by client."""
        self.surrogates: dict[Id, tuple[int, int]] = {}
        """The second half of each surrogate pair, with its string's offset in `data` and the character's index in that string."""
        reader = Reader(data)
        for _ in range(reader.uint()):
            self._read_blocks(reader)
        for _ in range(reader.uint()):
            self._read_deletions(reader)
        reader.finish()

    def _read_blocks(self, reader: Reader) -> None:
        count, client, clock = reader.uint(), reader.uint(), reader.uint()
        if client in self.blocks:
            raise MalformedError("duplicate client")
        blocks = self.blocks[client] = []
        for _ in range(count):
            start = reader.offset
            info = reader.byte()
            left = right = parent = None
            if info in (_GC, _SKIP):
                length = reader.uint()
            else:
                if info & _HAS_LEFT:
                    left = reader.uint(), reader.uint(CLOCK_MAX)
                if info & _HAS_RIGHT:
                    right = reader.uint(), reader.uint(CLOCK_MAX)
                if left is None and right is None:
                    if reader.uint(1):
                        reader.string()
                    else:
                        parent = reader.uint(), reader.uint(CLOCK_MAX)
                    if info & _HAS_KEY:
                        reader.string()
                length = self._read_text(reader, client, clock) if info & _KIND == _STRING else _read_content(reader, info & _KIND)
            if length == 0 or clock + length > CLOCK_MAX:
                raise MalformedError("block length out of range")
            if info != _SKIP:
                blocks.append(Block(clock, length, start, reader.offset, left, right, parent))
            clock += length

    def _read_text(self, reader: Reader, client: int, clock: int) -> int:
        offset = reader.offset
        text = reader.string()
        pairs = 0
        if not text.isascii():
            for index, character in enumerate(text):
                if character > "\uffff":
                    pairs += 1
                    self.surrogates[client, clock + index + pairs] = offset, index
        return len(text) + pairs

    def _read_deletions(self, reader: Reader) -> None:
        client = reader.uint()
        if client in self.deletions:
            raise MalformedError("duplicate client")
        ranges = self.deletions[client] = []
        for _ in range(reader.uint()):
            start, length = reader.uint(), reader.uint()
            if length == 0 or start + length > CLOCK_MAX:
                raise MalformedError("deletion out of range")
            ranges.append((start, start + length))

    def inserts_after(self, clocks: Mapping[int, int]) -> bool:
        """Whether it has insertions that a document with this state vector lacks."""
        return any(blocks and blocks[-1].clock + blocks[-1].length > clocks.get(client, 0) for client, blocks in self.blocks.items())

    def deletes_after(self, clocks: Mapping[int, int]) -> bool:
        return any(end > clocks.get(client, 0) for client, ranges in self.deletions.items() for _, end in ranges)

    def select(self, blocks: Mapping[int, list[Block]], clocks: Mapping[int, int]) -> bytes:
        """An update with only these consecutive blocks, and the deletions below `clocks`."""
        parts = [uints(len(blocks))]
        for client, run in sorted(blocks.items(), reverse=True):
            parts += uints(len(run), client, run[0].clock), self.data[run[0].start : run[-1].end]
        deletions = []
        for client, ranges in self.deletions.items():
            clock = clocks.get(client, 0)
            if known := [uints(start, min(end, clock) - start) for start, end in ranges if start < clock]:
                deletions.append(uints(client, len(known)) + b"".join(known))
        return b"".join((*parts, uints(len(deletions)), *deletions))

    def boundaries(self) -> set[Id]:
        """The positions before which applying the update splits existing blocks."""
        found = {(client, clock) for client, ranges in self.deletions.items() for bounds in ranges for clock in bounds}
        for blocks in self.blocks.values():
            for block in blocks:
                if block.left is not None:
                    found.add((block.left[0], block.left[1] + 1))
                if block.right is not None:
                    found.add(block.right)
        return found

    def replace_surrogates(self, split: Set[Id]) -> bytes:
        """The update with each of these pairs replaced by two U+FFFD, as Yjs does when an edit splits a pair."""
        by_string: dict[int, list[int]] = {}
        for position in self.surrogates.keys() & split:
            offset, index = self.surrogates[position]
            by_string.setdefault(offset, []).append(index)
        reader = Reader(self.data)
        parts = []
        for offset, indexes in sorted(by_string.items()):
            parts.append(reader.take(offset - reader.offset))
            characters = list(reader.string())
            for index in indexes:
                characters[index] = "\ufffd\ufffd"
            parts.append(prefixed("".join(characters).encode()))
        return b"".join((*parts, self.data[reader.offset :]))


def _read_content(reader: Reader, kind: int) -> int:
    """Skip a block's content and return its length in clock units."""
    if kind == _DELETED:
        return reader.uint()
    if kind == _ANY:
        count = reader.uint()
        for _ in range(count):
            reader.skip_value()
        return count
    if kind == _BINARY:
        reader.prefixed()
    elif kind == _EMBED:
        parse_json(reader.prefixed())
    elif kind == _FORMAT:
        reader.string()
        parse_json(reader.prefixed())
    elif kind == _TYPE:
        shared_type = reader.uint(_XML_TEXT)
        if shared_type == _XML_HOOK:
            raise MalformedError("Y.XmlHook is not supported")
        if shared_type == _XML_ELEMENT:
            reader.string()
    elif kind == _SUBDOCUMENT:
        reader.string()
        if not reader.data.startswith(_OBJECT_TAG, reader.offset):
            raise MalformedError("invalid subdocument options")
        reader.skip_value()
    else:  # includes _JSON, which Yjs 13 never writes
        raise MalformedError(f"unsupported content type {kind}")
    return 1
