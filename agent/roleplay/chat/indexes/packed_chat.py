"""A conversation's messages in memory, compressed in small blocks. It does no I/O."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from compression import zstd
from operator import attrgetter
from typing import Final

from msgspec import Raw, Struct
from msgspec.msgpack import Decoder, encode

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Entry, EntryId, Kind
from agent.documents.interface.service import Edit
from agent.roleplay.chat.conversations import branches, recalled_branches
from agent.roleplay.chat.conversations.conversation_model import MESSAGES

BLOCK_MESSAGES: Final = 100
BLOCK_BYTES: Final = 40 * 1024
OPEN_BLOCK_BYTES: Final = 4096
"""New messages join the last block while it is this small, which bounds the work of an append."""
MESSAGE_BYTES_MAX: Final = 256 * 1024
"""A larger message would take too long to unpack on the event loop."""
UNPACKED_BLOCKS_MAX: Final = 32
UnpackedBlocks = dict[bytes, dict[bytes, Raw]]
"""The blocks that one request has decompressed, by their compressed data."""
_LOADING_LEVEL: Final = 6
_EDITING_LEVEL: Final = 3
"""zstd's levels. A chat is loaded on a thread, but edited on the event loop."""
_BYTES_PER_BLOCK: Final = 400
_BYTES_PER_CHAT: Final = 1200
_decode = Decoder(list[Entry]).decode
_decode_entry = Decoder(Entry).decode
_split_block = Decoder(dict[bytes, Raw]).decode
_stamp_of = attrgetter("stamp")


class Shown(Struct, frozen=True):
    """A message that a search may return."""

    versions: list[Entry]
    on_other_branch: bool


class _Block(Struct, frozen=True, gc=False):
    """Consecutive messages, with the stamp of the first and the range of their entries' IDs."""

    stamp: int
    lowest: EntryId
    highest: EntryId
    data: bytes

    @classmethod
    def of(cls, messages: list[Entry], level: int) -> _Block:
        entry_ids = [entry.id for entry in messages]
        by_id = dict(zip(map(encode, entry_ids), messages, strict=True))
        data = zstd.compress(encode(by_id), level)
        return cls(messages[0].stamp, min(entry_ids), max(entry_ids), data)

    def encoded(self) -> dict[bytes, Raw]:
        """Return the entries by their IDs, both still encoded, since most readers need only a few."""
        return _split_block(zstd.decompress(self.data))

    def unpack(self) -> list[Entry]:
        return list(map(_decode_entry, self.encoded().values()))

    def find(self, ascending: list[EntryId], unpacked: UnpackedBlocks) -> list[Entry]:
        """Return those of these entries that the block has."""
        wanted = ascending[bisect_left(ascending, self.lowest) : bisect_right(ascending, self.highest)]
        if not wanted:
            return []
        entries = unpacked.get(self.data) or self.encoded()
        if len(unpacked) < UNPACKED_BLOCKS_MAX:
            unpacked[self.data] = entries
        return [_decode_entry(entries[name]) for name in map(encode, wanted) if name in entries]


def _pack(messages: list[Entry], level: int = _EDITING_LEVEL) -> Iterator[_Block]:
    block: list[Entry] = []
    size = 0
    for message in messages:
        block.append(message)
        size += len(message.value)
        if len(block) == BLOCK_MESSAGES or size >= BLOCK_BYTES or message is messages[-1]:
            yield _Block.of(block, level)
            block = []
            size = 0


class PackedChat:
    """Holds the messages of all branches, in the order of the log."""

    __slots__ = ("_blocks", "_other_entries", "_path", "newest", "version")

    def __init__(self, messages: list[Entry], others: list[Entry], version: dict[str, int]) -> None:
        self.version = version
        self.newest = messages[-1]
        """It is in no block, since a live reply is read and rewritten many times."""
        self._blocks = list(_pack(messages[:-1], _LOADING_LEVEL))
        self._other_entries = encode(others)
        self._path = branches.selected_path(Document(others))

    @classmethod
    def of(cls, entries: list[Entry], version: dict[str, int]) -> PackedChat | None:
        """Pack a document's entries. Return None if messages share an ID or a stamp, or one is huge."""
        messages = sorted([entry for entry in entries if entry.kind == Kind.LOG], key=_stamp_of)
        keys = {one.key for one in messages if one.path == MESSAGES and len(one.value) <= MESSAGE_BYTES_MAX}
        stamps = set(map(_stamp_of, messages))
        if not 0 < len(messages) == len(keys) == len(stamps):
            return None
        return cls(messages, [entry for entry in entries if entry.kind != Kind.LOG], version)

    @property
    def size(self) -> int:
        """The memory that it takes, in bytes."""
        blocks = sum([len(block.data) + _BYTES_PER_BLOCK for block in self._blocks])
        return blocks + len(self.newest.value) + len(self._other_entries) + _BYTES_PER_CHAT

    def latest(self, limit: int) -> list[Entry]:
        """Return the end of the selected branch, oldest first."""
        found = self._selected([self.newest])
        for block in reversed(self._blocks):
            if len(found) >= limit:
                break
            entries = list(block.encoded().values())
            while entries and (missing := limit - len(found)):
                found[:0] = self._selected(list(map(_decode_entry, entries[-missing:])))
                del entries[-missing:]
        return found[max(len(found) - limit, 0) :]

    def shown(self, entry_ids: list[EntryId], unpacked: UnpackedBlocks) -> dict[EntryId, Shown]:
        """Return those entries that are on the selected branch, or on one that is also in use."""
        wanted = set(entry_ids)
        ascending = sorted(wanted)
        found = [self.newest] if self.newest.id in wanted else []
        for block in self._blocks:
            found += block.find(ascending, unpacked)
        shown = {entry.id: Shown([entry], on_other_branch=False) for entry in self._selected(found)}
        if hidden := [entry for entry in found if entry.id not in shown]:
            document = Document(_decode(self._other_entries))
            in_use = [entry for entry in hidden if recalled_branches.includes(document, [entry])]
            shown |= {entry.id: Shown([entry], on_other_branch=True) for entry in in_use}
        return shown

    def _selected(self, messages: list[Entry]) -> list[Entry]:
        if not self._path and b'"branch":' not in b"".join([entry.value for entry in messages]):
            return messages
        return [entry for entry in messages if branches.is_on(self._path, [entry])]

    def apply(self, edit: Edit) -> bool:
        """Follow a committed edit. After False, the chat must be discarded."""
        end = [self.newest]
        for entry in edit.added:
            if entry.kind != Kind.LOG or entry.path != MESSAGES:
                return False
            if entry.stamp > end[-1].stamp:
                end.append(entry)
            elif (entry.key, entry.stamp) == (end[0].key, end[0].stamp):
                end[0] = entry
            elif not self._replace(entry):
                return False
        self.newest = end.pop()
        if end:
            is_open = self._blocks and len(self._blocks[-1].data) < OPEN_BLOCK_BYTES
            last = self._blocks.pop().unpack() if is_open else []
            self._blocks += _pack(last + end)
        replaced = len(edit.added) - len(end)
        return replaced == edit.replaced and self._remove_oldest(set(edit.removed_events))

    def _replace(self, entry: Entry) -> bool:
        place = bisect_right(self._blocks, entry.stamp, key=_stamp_of) - 1
        messages = self._blocks[place].unpack() if place >= 0 else []
        for index, old in enumerate(messages):
            if (old.key, old.stamp) == (entry.key, entry.stamp):
                messages[index] = entry
                self._blocks[place : place + 1] = _pack(messages)
                return True
        return False

    def _remove_oldest(self, keys: set[str]) -> bool:
        """Follow retention. Return False if one of the messages is not among the oldest."""
        while keys and self._blocks:
            messages = self._blocks[0].unpack()
            kept = [entry for entry in messages if entry.key not in keys]
            keys -= {entry.key for entry in messages}
            self._blocks[:1] = _pack(kept)
            if kept:
                break
        return not keys
