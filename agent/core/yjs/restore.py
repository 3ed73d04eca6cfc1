"""Builds the edit that returns a document to an earlier version. Content that both share is left alone, so it keeps its identity."""

from collections.abc import Callable

from agent.core.yjs import blocks, ranges
from agent.core.yjs.blocks import Block, Id, encode_header
from agent.core.yjs.content import NONE, Content, Parent
from agent.core.yjs.encoding import uints
from agent.core.yjs.ranges import Ranges
from agent.core.yjs.update import Update, encode_deletions


def restoring(current: list[Update], version: list[Update], client: int, check: Callable[[], None]) -> bytes:
    """An update by `client`, which must be new to the document. `check` is called regularly, and raises to give up."""
    edit = _Edit(Content(current, check, version), Content(version, check, current), client)
    for name in {parent for parent in (*edit.now.lists, *edit.then.lists) if isinstance(parent, str)}:
        edit.restore(name, name, name)
    return edit.encode()


class _Edit:
    def __init__(self, now: Content, then: Content, client: int) -> None:
        self.now = now
        self.then = then
        self._client = client
        self._clock = self._count = 0
        self._blocks = bytearray()
        self._deleted: list[int] = []

    def restore(self, current: Parent, earlier: Parent, parent: Id | str) -> None:
        """`current` is NONE for a type that this edit has created."""
        for key in {**self.then.lists.get(earlier, {}), **self.now.lists.get(current, {})}:
            self._restore_list(current, earlier, parent, key)

    def _restore_list(self, current: Parent, earlier: Parent, parent: Id | str, key: str | None) -> None:
        now, then = self.now, self.then
        unmatched = {now.id(item): item for item in now.live(current, key)}
        left: Id | None = None
        right = next(now.items(current, key), NONE)
        if key is not None and right != NONE:  # a key's value is the last item of its list
            *_, last = now.items(current, key)
            left, right = _last_id(now.id(last), now.block(last)), NONE
        for item in then.live(earlier, key):
            position, block = then.id(item), then.block(item)
            kept = unmatched.get(position, NONE)
            if kept != NONE and (found := now.block(kept)).kind == block.kind and found.content == block.content:
                del unmatched[position]
                right = now.following(kept)
            else:
                kept, position = NONE, self._insert(block, left, None if right == NONE else now.id(right), parent, key)
            left = _last_id(position, block)
            if block.kind == blocks.TYPE:
                self.restore(kept, item, position)
        self._delete(list(unmatched.values()))

    def _insert(self, block: Block, left: Id | None, right: Id | None, parent: Id | str, key: str | None) -> Id:
        self._blocks += encode_header(block.kind, left, right, parent, key) + block.content
        self._count += 1
        self._clock += block.length
        return self._client, self._clock - block.length

    def _delete(self, items: list[int]) -> None:
        """With everything inside them, as Yjs lists it."""
        while items:
            self._deleted.append(item := items.pop())
            items += (child for key in self.now.lists.get(item, ()) for child in self.now.live(item, key))

    def encode(self) -> bytes:
        deletions: dict[int, Ranges] = {}
        for item in sorted(self._deleted):
            client, clock = self.now.id(item)
            ranges.add(deletions.setdefault(client, ranges.empty()), clock, clock + self.now.block(item).length)
        inserted = uints(1, self._count, self._client, 0) + self._blocks if self._count else b"\0"
        return b"".join([inserted, uints(len(deletions)), *(encode_deletions(*item) for item in deletions.items())])


def _last_id(first: Id, block: Block) -> Id:
    return first[0], first[1] + block.length - 1
