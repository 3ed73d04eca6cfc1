"""A linearizability checker.

It uses Wing and Gong's search (1993) with two improvements. Just-in-time linearization (Lowe, Testing for Linearizability, 2017)
orders operations only when a return requires it. As in Lowe and Porcupine, failed configurations are memoized; a configuration is the
history position, the state and the set of open operations already ordered. The search continues from the furthest position,
preferring the fewest early linearizations.

These prunings lose no valid order:
- A read-only operation is ordered at the first state that allows its output.
- Among open operations with equal input and output, the first to return goes first.
- An operation with unknown outcome is never placed where it has no effect. A configuration is dominated by an otherwise equal one
  that used fewer such operations.
- `Model.narrowed` applies constraints derived from the whole history.
- Before a return, only operations related to it, directly or transitively, are ordered (`Model.touches`). Open reads count, since a
  two-key read may have seen only one of two changes.

The problem is NP-complete (Gibbons and Korach, 1997), so the search is bounded and may be inconclusive.
"""

from bisect import insort
from collections.abc import Hashable, Iterable
from heapq import heappop, heappush
from math import inf
from typing import Any, Final

from tests.simulators.history.models import REFUSED, Model
from tests.simulators.history.operation import Operation

STEPS_MAX: Final = 5_000_000
"""Limit on model steps: about ten seconds and a few hundred MB. The tests' histories need only thousands."""
STUCK_KEPT: Final = 4

Order = tuple[Any, Operation] | None
"""A linearization as a linked list: (earlier operations, last operation)."""


class Verdict:
    """The result for one key. `key` is None if the model is not partitioned by key."""

    def __init__(self, key: Any, model: Model, operations: list[Operation]) -> None:
        self.key = key
        self.model = model
        self.operations = operations
        self.linearizable: bool | None = None
        """None if the search hit its limit."""
        self.order: list[Operation] = []
        """A valid linearization or, if there is none, the longest one for the history before `stuck` returned."""
        self.stuck: Operation | None = None
        """The operation whose return first makes the history non-linearizable. For transactions, later operations may contribute."""
        self.ends: list[tuple[Hashable, list[Operation]]] = []
        """A sample of the states reached before `stuck`, each with its linearization."""
        self.configurations = 0


def check(operations: Iterable[Operation], model: Model, steps_max: int = STEPS_MAX) -> list[Verdict]:
    """Return a verdict per key, failures first. No history makes it raise."""
    parts: dict[Any, list[Operation]] = {}
    for operation in operations:
        parts.setdefault(operation.key if model.by_key else None, []).append(operation)
    verdicts = [_search(key, part, model, steps_max) for key, part in parts.items()]
    return sorted(verdicts, key=lambda verdict: {False: 0, None: 1, True: 2}[verdict.linearizable])


Event = tuple[Operation, int, tuple[tuple[Operation, int, int], ...] | None, tuple[tuple[Operation, int], ...]]
"""(operation, bit, open writers, open readers). Writers come with their bits and classes. None in place of the writers marks a reader's
call; otherwise the event is a return. A writer's call changes no configuration and has no event.
"""


def _events(operations: list[Operation], model: Model) -> tuple[list[Event], int]:
    """Return the events and the mask of bits used by completed operations. Those bits are reused."""
    moments: list[tuple[float, int, int]] = []
    reads = [model.reads_only(operation) for operation in operations]
    for number, operation in enumerate(operations):
        if operation.known or not reads[number]:
            moments.append((operation.start, 0, number))
            if operation.known:
                moments.append((operation.end, 1, number))
    # On ties, calls sort first, so the operations count as concurrent.
    moments.sort()
    unknown_from = _most_at_once(moments, operations)
    free: list[int] = []
    highest = 0
    lasting = unknown_from
    bits: dict[int, int] = {}
    classes: dict[tuple[Any, ...], int] = {}
    writers: list[tuple[float, int, tuple[Operation, int, int]]] = []
    readers: list[tuple[Operation, int]] = []
    events: list[Event] = []
    for _, is_return, number in moments:
        operation = operations[number]
        if not is_return:
            if not operation.known:
                place, lasting = lasting, lasting + 1
            elif free:
                place = free.pop()
            else:
                place, highest = highest, highest + 1
            bit = bits[number] = 1 << place
            if reads[number]:
                readers.append((operation, bit))
                events.append((operation, bit, None, ()))
            else:
                alike = (operation.name, operation.args, operation.known, operation.output if operation.known else None)
                insort(writers, (operation.end, number, (operation, bit, classes.setdefault(alike, len(classes)))))
            continue
        bit = bits[number]
        events.append((operation, bit, _relevant(operation, [writer[2] for writer in writers], readers, model), tuple(readers)))
        if reads[number]:
            readers.remove((operation, bit))
        else:
            del writers[next(at for at, writer in enumerate(writers) if writer[1] == number)]
        free.append(bit.bit_length() - 1)
    return events, (1 << unknown_from) - 1


def _relevant(
    operation: Operation, writers: list[tuple[Operation, int, int]], readers: list[tuple[Operation, int]], model: Model
) -> tuple[tuple[Operation, int, int], ...]:
    """Return the open writers that may affect this operation's position. The others can be ordered after it."""
    touched = model.touches(operation)
    if touched is None:
        return tuple(writers)
    others = [(other, bit) for other, bit, _ in writers] + readers
    sets = [(bit, model.touches(other) or frozenset()) for other, bit in others]
    found: set[int] = set()
    while True:
        more = [(bit, keys) for bit, keys in sets if bit not in found and keys & touched]
        if not more:
            return tuple(writer for writer in writers if writer[1] in found)
        for bit, keys in more:
            found.add(bit)
            touched |= keys


def _most_at_once(moments: list[tuple[float, int, int]], operations: list[Operation]) -> int:
    """Return the maximum number of completed operations that overlap."""
    now = most = 0
    for _, is_return, number in moments:
        if operations[number].known:
            now += -1 if is_return else 1
            most = max(most, now)
    return most


class _Search:
    def __init__(self, verdict: Verdict, steps_max: int) -> None:
        self._verdict = verdict
        model, operations = verdict.model.narrowed(verdict.operations)
        self._step = model.step
        self._events, self._returning = _events(operations, model)
        self._heap: list[tuple[int, int, int, Any, int, Order]] = []
        """(-history position, count of linearized open operations, sequence number, state, their bitmask, order)."""
        self._pushed = 0
        self._steps_left = steps_max
        self._deepest = -1
        self._ends: list[tuple[Hashable, Order]] = []

    def run(self) -> None:
        verdict = self._verdict
        count = len(self._events)
        returning = self._returning
        seen: dict[tuple[int, Hashable, int], list[int]] = {}
        """For otherwise equal configurations, the sets of unknown-outcome operations already used."""
        self._push(0, verdict.model.initial, 0, None)
        while self._heap and self._steps_left > 0:
            place, _, _, state, marks, order = heappop(self._heap)
            at = -place
            if at == count:
                verdict.linearizable = True
                verdict.order = _listed(order)
                return
            spent = marks & ~returning
            others = seen.setdefault((at, state, marks & returning), [])
            if any(other & spent == other for other in others):
                continue
            others.append(spent)
            verdict.configurations += 1
            if at > self._deepest:
                self._deepest, self._ends = at, []
            if at == self._deepest and len(self._ends) < STUCK_KEPT:
                self._ends.append((state, order))
            self._branch(at, state, marks, order)
        if not self._heap:
            verdict.linearizable = False
        verdict.stuck = self._events[self._deepest][0]
        verdict.ends = [(state, _listed(order)) for state, order in self._ends]
        verdict.order = max((listed for _, listed in verdict.ends), key=len)

    def _push(self, at: int, state: Any, marks: int, order: Order) -> None:
        """Advance to the next return of an operation that is not yet linearized."""
        events = self._events
        while at < len(events):
            operation, bit, writers, _ = events[at]
            if writers is None:
                if self._step(state, operation) is not REFUSED:
                    marks |= bit
                    order = (order, operation)
            elif marks & bit:
                marks ^= bit
            else:
                break
            at += 1
        self._pushed += 1
        heappush(self._heap, (-at, marks.bit_count(), self._pushed, state, marks, order))

    def _branch(self, at: int, state: Any, marks: int, order: Order) -> None:
        """Try each viable way to linearize one more open operation, earliest return first."""
        step = self._step
        _, _, writers, readers = self._events[at]
        assert writers is not None
        self._steps_left -= len(writers) + 1
        tried = 0
        for operation, bit, alike in writers:
            if marks & bit or tried >> alike & 1:
                continue
            tried |= 1 << alike
            after = step(state, operation)
            if after is REFUSED:
                continue
            changed = after != state
            if operation.end == inf and not changed:
                continue
            now = marks | bit
            longer: Order = (order, operation)
            if changed:
                for reader, read_bit in readers:
                    if not now & read_bit and step(after, reader) is not REFUSED:
                        now |= read_bit
                        longer = (longer, reader)
            self._push(at, after, now, longer)


def _search(key: Any, operations: list[Operation], model: Model, steps_max: int) -> Verdict:
    verdict = Verdict(key, model, operations)
    _Search(verdict, steps_max).run()
    return verdict


def _listed(order: Order) -> list[Operation]:
    listed = []
    while order is not None:
        order, operation = order
        listed.append(operation)
    listed.reverse()
    return listed
