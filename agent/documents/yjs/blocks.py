"""Blocks, the units of a Yjs update (format v1): consecutive insertions by one client. Their content stays in the client's encoding."""

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from agent.documents.yjs.encoding import MalformedError, Reader, parse_json, prefixed, uints

Id = tuple[int, int]
"""A client and a clock. Clocks count array elements and UTF-16 code units."""
Header = tuple[int, Id | None, Id | None, Id | str | None, str | None]

CLOCK_MAX: Final = 2**31 - 1
GC, DELETED, JSON, BINARY, STRING, EMBED, FORMAT, TYPE, ANY, SUBDOCUMENT, SKIP = range(11)
ARRAY, MAP, TEXT, XML_ELEMENT, XML_FRAGMENT, XML_HOOK, XML_TEXT = range(7)
_HAS_LEFT, _HAS_RIGHT, _HAS_KEY, _KIND = 0x80, 0x40, 0x20, 0x1F
_OBJECT_TAG: Final = b"\x76"
_ASTRAL: Final = re.compile("[\U00010000-\U0010ffff]")


class Block(NamedTuple):
    clock: int
    length: int
    kind: int
    left: Id | None
    right: Id | None
    """The neighbours at the time of the insertion. They imply the parent and key, which are then not encoded."""
    parent: Id | str | None
    """A nested type, or a root's name."""
    key: str | None
    data: bytes
    content_start: int
    surrogates: Sequence[int] = ()
    """The clocks of the second halves of surrogate pairs."""

    @property
    def is_map_entry(self) -> bool:
        return bool(self.data[0] & _HAS_KEY)


def _read_id(reader: Reader) -> Id:
    client = reader.uint()
    return client, reader.uint(CLOCK_MAX)


def read_header(reader: Reader) -> Header:
    """The kind, neighbours, parent and key, as in `Block`. Raises MalformedError."""
    info = reader.byte()
    kind = info & _KIND
    left = _read_id(reader) if info & _HAS_LEFT else None
    right = _read_id(reader) if info & _HAS_RIGHT else None
    if left or right or info in (GC, SKIP):
        return kind, left, right, None, None
    parent_is_root = reader.uint(1)
    parent = reader.string() if parent_is_root else _read_id(reader)
    key = reader.string() if info & _HAS_KEY else None
    return kind, None, None, parent, key


def _surrogates_in(text: str, clock: int) -> list[int]:
    """The clocks of the second halves of surrogate pairs. Each pair moves the later characters one clock further."""
    matches = enumerate(_ASTRAL.finditer(text))
    return [clock + match.start() + earlier_pairs + 1 for earlier_pairs, match in matches]


def read_block(reader: Reader, clock: int) -> Block:
    """Validate the next block, which starts at `clock`. Raises MalformedError."""
    start = reader.offset
    kind, left, right, parent, key = read_header(reader)
    surrogates: Sequence[int] = ()
    content_start = reader.offset - start
    if kind == STRING:
        text = reader.string()
        if not text.isascii():
            surrogates = _surrogates_in(text, clock)
        length = len(text) + len(surrogates)
    elif kind == DELETED or reader.data[start] in (GC, SKIP):
        length = reader.uint()
    else:
        length = _skip_content(reader, kind)
    if length == 0 or clock + length > CLOCK_MAX:
        raise MalformedError("block length out of range")
    data = reader.data[start : reader.offset]
    return Block(clock, length, kind, left, right, parent, key, data, content_start, surrogates)


def _skip_content(reader: Reader, kind: int) -> int:
    """Validate a block's content. Returns its length in clock units."""
    if kind in (ANY, JSON):
        count = reader.uint()
        for _ in range(count):
            _skip_element(reader, kind)
        return count
    if kind == BINARY:
        reader.prefixed()
    elif kind == EMBED:
        parse_json(reader.prefixed())
    elif kind == FORMAT:
        reader.string()
        parse_json(reader.prefixed())
    elif kind == TYPE:
        if reader.uint(XML_TEXT) in (XML_ELEMENT, XML_HOOK):
            reader.string()
    elif kind == SUBDOCUMENT:
        reader.string()
        if not reader.data.startswith(_OBJECT_TAG, reader.offset):
            raise MalformedError("invalid subdocument options")
        reader.skip_value()
    else:
        raise MalformedError(f"unsupported content type {kind}")
    return 1


def _skip_element(reader: Reader, kind: int) -> None:
    if kind == ANY:
        reader.skip_value()
    elif (text := reader.prefixed()) != b"undefined":
        parse_json(text)


def encode_header(kind: int, left: Id | None, right: Id | None, parent: Id | str | None, key: str | None) -> bytes:
    """`parent` and `key` are written only if there is no neighbour."""
    info = kind
    if left is not None:
        info |= _HAS_LEFT
    if right is not None:
        info |= _HAS_RIGHT
    if key is not None:
        info |= _HAS_KEY
    if left or right:
        return bytes([info]) + uints(*(left or ()), *(right or ()))
    assert parent is not None
    encoded_parent = b"\1" + prefixed(parent.encode()) if isinstance(parent, str) else uints(0, *parent)
    encoded_key = b"" if key is None else prefixed(key.encode())
    return bytes([info]) + encoded_parent + encoded_key


def without_content(block: Block) -> Block:
    """The tombstone of a deleted block. It keeps its place, because later insertions may name it as their neighbour."""
    if block.kind in (GC, DELETED):
        return block
    info = block.data[0] & ~_KIND | DELETED
    data = bytes([info]) + block.data[1 : block.content_start] + uints(block.length)
    return block._replace(kind=DELETED, data=data, surrogates=())


def split(client: int, block: Block, cuts: Sequence[int]) -> list[Block]:
    """Split at these ascending clocks inside the block. Both halves of a split surrogate pair become U+FFFD, as in Yjs."""
    if not cuts:
        return [block]
    pieces: list[Block] = []
    clocks = [block.clock, *cuts]
    offsets = [clock - block.clock for clock in clocks] + [block.length]
    for clock, content in zip(clocks, _slices(block, offsets), strict=True):
        header = block.data[: block.content_start]
        if pieces and block.kind != GC:
            header = encode_header(block.kind, (client, clock - 1), block.right, None, "" if block.is_map_entry else None)
        pieces.append(read_block(Reader(header + content), clock))
    return pieces


def _slices(block: Block, offsets: list[int]) -> Iterator[bytes]:
    """The encoded content between each two offsets, which count clock units."""
    reader = Reader(block.data, block.content_start)
    if block.kind == STRING and block.surrogates:
        units = reader.string().encode("utf-16-le")
        for start, end in pairwise(offsets):
            piece = units[2 * start : 2 * end].decode("utf-16-le", "replace")
            yield prefixed(piece.encode())
    elif block.kind == STRING:
        text = reader.string()
        for start, end in pairwise(offsets):
            yield prefixed(text[start:end].encode())
    else:
        reader.uint()
        for start, end in pairwise(offsets):
            first = reader.offset
            if block.kind in (ANY, JSON):
                for _ in range(start, end):
                    _skip_element(reader, block.kind)
            yield uints(end - start) + block.data[first : reader.offset]


def continues(client: int, before: Block, block: Block) -> bool:
    """Whether splitting one longer block would give exactly these two."""
    if block.kind != before.kind or block.kind not in (GC, DELETED, STRING, ANY):
        return False
    return block.kind == GC or (block.left == (client, block.clock - 1) and block.right == before.right)


def joined(client: int, blocks: Iterable[Block]) -> Iterator[Block]:
    """Join consecutive blocks where possible, such as typed characters."""
    group: list[Block] = []
    for block in blocks:
        if group and not continues(client, group[-1], block):
            yield _join(group)
            group = []
        group.append(block)
    if group:
        yield _join(group)


def _join(group: list[Block]) -> Block:
    if len(group) == 1:
        return group[0]
    readers = [Reader(block.data, block.content_start) for block in group]
    total = sum(reader.uint() for reader in readers)  # each of these kinds starts with a count of what follows
    header = group[0].data[: group[0].content_start]
    contents = [reader.data[reader.offset :] for reader in readers]
    data = b"".join([header, uints(total), *contents])
    return read_block(Reader(data), group[0].clock)
