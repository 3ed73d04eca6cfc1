"""A partition's received changes that wait for their causes."""

from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from agent.documents.crdt.entries import Change
from agent.documents.replication.core.clock import EMPTY, CausalClock, is_next


class Waiting(NamedTuple):
    change: Change
    log_position: int
    size: int
    since: float


class Inbox:
    """One queue per collection and origin, so that a change never waits for an unrelated one."""

    def __init__(self) -> None:
        self.size = 0
        self.documents: Counter[tuple[str, str]] = Counter()
        self._queues: dict[tuple[str, str], deque[Waiting]] = {}

    def __bool__(self) -> bool:
        return bool(self._queues)

    def __len__(self) -> int:
        return sum(map(len, self._queues.values()))

    @property
    def start(self) -> int:
        """The log position of the oldest change, or 0."""
        return min((queue[0].log_position for queue in self._queues.values()), default=0)

    def add(self, waiting: Waiting) -> None:
        change = waiting.change
        self._queues.setdefault((change.collection, change.origin), deque()).append(waiting)
        self.documents[change.collection, change.document] += 1
        self.size += waiting.size

    def remove(self, change: Change) -> None:
        """Remove the first change of its queue."""
        queue, key = self._queues[change.collection, change.origin], (change.collection, change.document)
        self.size -= queue.popleft().size
        if not queue:
            del self._queues[change.collection, change.origin]
        self.documents[key] -= 1
        if not self.documents[key]:
            del self.documents[key]

    def ready(self, applied: Mapping[str, CausalClock], has_causes: Callable[[Waiting], bool]) -> Iterator[Change]:
        """The changes that can be applied, in the order of their arrival. Those that `applied` already covers are included."""
        seen: dict[str, dict[str, int]] = {}
        queues = {key: iter(queue) for key, queue in self._queues.items()}
        first = {key: next(queue) for key, queue in queues.items()}
        # A change arrives after its parents, so they have been considered by the time that it is the oldest.
        while first:
            key = min(first, key=lambda key: first[key].log_position)
            waiting = first.pop(key)
            change = waiting.change
            if change.collection not in seen:
                seen[change.collection] = dict(applied.get(change.collection, EMPTY).seen)
            vector = seen[change.collection]
            if change.sequence > vector.get(change.origin, 0):
                if not is_next(vector, change) or not has_causes(waiting):
                    continue
                vector[change.origin] = change.sequence
            yield change
            if following := next(queues[key], None):
                first[key] = following
