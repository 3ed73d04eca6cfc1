"""Orders a document's blocks as Yjs does, to read its content. Only reads and restores need this; syncing does not.

pycrdt would change some values, such as BigInts and the order of keys, and needs each root's type in advance.
"""

from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from agent.core.yjs import blocks, ranges
from agent.core.yjs.blocks import Block, Id, read_block
from agent.core.yjs.encoding import Reader, parse_json
from agent.core.yjs.replica import load
from agent.core.yjs.runs import splits_pair, unpack
from agent.core.yjs.update import Update

NONE: Final = -1
STEPS_PER_CHECK: Final = 4096
Parent = int | str
"""The item of a nested type, or a root's name."""
_NEW, _VISITED, _PLACED = range(3)


class Content:
    """Items are blocks that no insertion or deletion splits. They are numbers that index arrays, since a room can have millions.

    A parent has one list of items for its sequence, and one for each key, whose last item is the key's value.
    `others` add their cuts, so that the items of two versions match. `check` is called regularly, and raises to give up.
    """

    def __init__(self, updates: list[Update], check: Callable[[], None], others: Iterable[Update] = ()) -> None:
        self.lists: dict[Parent, dict[str | None, int]] = {}
        self._check = check
        self._steps = 0
        self._clients: list[int] = []
        self._spans: dict[int, tuple[int, int]] = {}
        self._clocks, self._offsets = array("I"), array("I")
        self._is_live = bytearray()
        self._data = self._split(updates, [*updates, *others])
        self._first: list[int] = []
        self._next, self._list, self._left, self._right = (array("i", [NONE]) * len(self._clocks) for _ in range(4))
        self._order()

    def block(self, item: int) -> Block:
        return read_block(Reader(self._data, self._offsets[item]), self._clocks[item])

    def id(self, item: int) -> Id:
        return self._clients[item], self._clocks[item]

    def items(self, parent: Parent, key: str | None) -> Iterator[int]:
        """Includes deleted ones."""
        number = self.lists.get(parent, {}).get(key)
        item = NONE if number is None else self._first[number]
        while item != NONE:
            yield item
            item = self._next[item]

    def live(self, parent: Parent, key: str | None) -> list[int]:
        """A sequence's items, or a key's value."""
        items = self.items(parent, key) if key is None else deque(self.items(parent, key), 1)
        return [item for item in items if self._is_live[item]]

    def following(self, item: int) -> int:
        return self._next[item]

    def _step(self) -> None:
        self._steps += 1
        if not self._steps % STEPS_PER_CHECK:
            self._check()

    def _split(self, updates: list[Update], sources: list[Update]) -> bytes:
        replica, data = load(updates), bytearray()
        for client, runs in replica.runs.items():
            first, deleted = len(self._clocks), replica.deletions.get(client) or ranges.empty()
            cuts = ranges.empty()
            for source in sources:
                cuts += source.cuts.get(client, ranges.empty()) + source.deletions.get(client, ranges.empty())
                cuts.extend(run.end for run in source.runs.get(client, ())[-1:])
            cuts = array("I", sorted(cuts))
            for run in runs:
                inside = dict.fromkeys(cuts[bisect_right(cuts, run.clock) : bisect_right(cuts, run.end)])
                for block in unpack(client, run, [clock for clock in inside if not splits_pair(run, clock)]):
                    self._step()
                    self._clients.append(client)
                    self._clocks.append(block.clock)
                    self._offsets.append(len(data))
                    self._is_live.append(block.kind not in (blocks.GC, blocks.DELETED) and not ranges.contains(deleted, block.clock))
                    data += block.data
            self._spans[client] = first, len(self._clocks)
        return bytes(data)

    def _find(self, position: Id | str | None) -> int:
        return bisect_right(self._clocks, position[1], *self._spans[position[0]]) - 1 if isinstance(position, tuple) else NONE

    def _order(self) -> None:
        """Place each item after its client's previous one and those that it names."""
        states = bytearray(len(self._clocks))
        for start in range(len(states)):
            stack = [start]
            while stack:
                self._step()
                item = stack[-1]
                if states[item] == _PLACED:
                    stack.pop()
                    continue
                block = self.block(item)
                left, right, parent = self._find(block.left), self._find(block.right), self._find(block.parent)
                missing = [
                    other for other in (item - 1 if block.clock else NONE, left, right, parent) if other != NONE and not states[other]
                ]
                states[item] = _VISITED if missing else _PLACED
                if missing:
                    stack += missing
                else:
                    self._place(item, block, left, right, parent)

    def _place(self, item: int, block: Block, left: int, right: int, parent: int) -> None:
        neighbours = [self._list[other] for other in (left, right) if other != NONE]
        if block.kind == blocks.GC or NONE in neighbours:
            return
        if neighbours:
            number = neighbours[0]
        else:
            lists = self.lists.setdefault(block.parent if isinstance(block.parent, str) else parent, {})
            number = lists.setdefault(block.key, len(self._first))
            if number == len(self._first):
                self._first.append(NONE)
        self._list[item], self._left[item], self._right[item] = number, left, right
        before = self._resolve(item, self._first[number] if left == NONE else self._next[left])
        if before == NONE:
            self._next[item], self._first[number] = self._first[number], item
        else:
            self._next[item], self._next[before] = self._next[before], item

    def _resolve(self, item: int, other: int) -> int:
        """The item to insert after, given the concurrent insertions from `other` on. This is the YATA rule."""
        before, left, right = self._left[item], self._left[item], self._right[item]
        passed: set[int] = set()
        conflicting: set[int] = set()
        while other not in (NONE, right):
            self._step()
            passed.add(other)
            conflicting.add(other)
            origin = self._left[other]
            if origin == left:
                wins = self._clients[other] < self._clients[item]
                if not wins and self._right[other] == right:
                    break
            elif origin in passed:
                wins = origin not in conflicting
            else:
                break
            if wins:
                before = other
                conflicting.clear()
            other = self._next[other]
        return before


def to_json(content: Content) -> dict[str, object]:
    """Each root that is not empty. Updates do not name a root's type, so it follows from what the root holds."""
    roots: dict[str, object] = {}
    for name in sorted(parent for parent in content.lists if isinstance(parent, str)):
        kinds = {content.block(item).kind for item in content.live(name, None)}
        is_text = not kinds.isdisjoint((blocks.STRING, blocks.FORMAT, blocks.EMBED))
        if value := (_text if is_text else _array if kinds else _map)(content, name):
            roots[name] = value
    return roots


def _text(content: Content, parent: Parent) -> str:
    found = map(content.block, content.live(parent, None))
    return "".join([Reader(block.data, block.content_start).string() for block in found if block.kind == blocks.STRING])


def _array(content: Content, parent: Parent) -> list[object]:
    return [value for item in content.live(parent, None) for value in _values(content, item)]


def _map(content: Content, parent: Parent) -> dict[str, object]:
    keys = sorted(key for key in content.lists.get(parent, ()) if key is not None)
    return {key: value for key in keys for item in content.live(parent, key) for value in _values(content, item)}


def _values(content: Content, item: int) -> list[object]:
    block = content.block(item)
    reader = Reader(block.data, block.content_start)
    match block.kind:
        case blocks.ANY:
            return [reader.value() for _ in range(reader.uint())]
        case blocks.JSON:
            return [None if text == b"undefined" else parse_json(text) for text in (reader.prefixed() for _ in range(reader.uint()))]
        case blocks.BINARY:
            return [reader.prefixed()]
        case blocks.SUBDOCUMENT:
            return [{"guid": reader.string()}]
        case blocks.TYPE:
            return [_shared_type(content, item, reader)]
    return []


def _shared_type(content: Content, item: int, reader: Reader) -> object:
    match reader.uint():
        case blocks.TEXT | blocks.XML_TEXT:
            return _text(content, item)
        case blocks.MAP | blocks.XML_HOOK:
            return _map(content, item)
        case blocks.XML_ELEMENT:
            return {"tag": reader.string(), "attributes": _map(content, item), "children": _array(content, item)}
    return _array(content, item)
