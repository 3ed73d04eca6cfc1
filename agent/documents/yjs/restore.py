"""Builds the edit that returns a document to an earlier version. Content that both share is left alone, so it keeps its identity."""

from collections import deque
from collections.abc import Callable

from agent.documents.yjs import blocks, ranges
from agent.documents.yjs.blocks import Id, encode_header
from agent.documents.yjs.content import NONE, Content, Parent, find_cuts
from agent.documents.yjs.encoding import uints
from agent.documents.yjs.ranges import Ranges
from agent.documents.yjs.update import Update, encode_deletions


def restoring(current: Update, version: Update, client: int, check: Callable[[], None]) -> bytes:
    """An update by `client`, which must be new to the document. `check` is called regularly, and raises to give up."""
    cuts = find_cuts([current, version], check)
    edit = _Edit(Content(current, cuts, check), Content(version, cuts, check), client)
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
        """Keep the items that both versions have, insert copies of the earlier ones that are missing, and delete the rest."""
        now, then = self.now, self.then
        unmatched = {now.id(item): item for item in now.live(current, key)}
        left: Id | None = None
        right = next(now.items(current, key), NONE)
        if key is not None and right != NONE:  # a key's value is the last item of its list
            (last,) = deque(now.items(current, key), 1)
            left = _last_id(now.id(last), now.length(last))
            right = NONE
        for item in then.live(earlier, key):
            position = then.id(item)
            kind, content = then.encoded(item)
            kept = unmatched.get(position, NONE)
            if kept != NONE and now.encoded(kept) == (kind, content):
                del unmatched[position]
                right = now.following(kept)
            else:
                header = encode_header(kind, left, None if right == NONE else now.id(right), parent, key)
                position = self._insert(header + content, then.length(item))
                kept = NONE
            left = _last_id(position, then.length(item))
            if kind == blocks.TYPE:
                self.restore(kept, item, position)
        self._delete(list(unmatched.values()))

    def _insert(self, block: bytes, length: int) -> Id:
        self._blocks += block
        self._count += 1
        self._clock += length
        return self._client, self._clock - length

    def _delete(self, items: list[int]) -> None:
        """Delete the items with everything inside them, as Yjs lists it."""
        while items:
            item = items.pop()
            self._deleted.append(item)
            for key in self.now.lists.get(item, ()):
                items += self.now.live(item, key)

    def encode(self) -> bytes:
        deletions: dict[int, Ranges] = {}
        for item in sorted(self._deleted):
            client, clock = self.now.id(item)
            ranges.add(deletions.setdefault(client, ranges.empty()), clock, clock + self.now.length(item))
        inserted = uints(1, self._count, self._client, 0) + self._blocks if self._count else b"\0"
        deleted = [encode_deletions(client, clocks) for client, clocks in deletions.items()]
        return b"".join([inserted, uints(len(deleted)), *deleted])


def _last_id(first: Id, length: int) -> Id:
    client, clock = first
    return client, clock + length - 1
