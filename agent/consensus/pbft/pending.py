"""Requests awaiting execution: local ones with their tickets, and remote ones used to monitor the primary (4.1, 4.4)."""

from collections import deque
from math import inf

from msgspec import Struct

from agent.consensus.pbft.config import PbftConfig
from agent.consensus.pbft.messages import Batch, Request
from agent.consensus.pbft.wire import request_digest


class PendingRequest(Struct, gc=False):
    """A pending request. `since` is when it arrived or the current view began. `shown` is when its origin last broadcast it."""

    request: Request
    size: int
    since: float
    shown: float = -inf
    proposed: int = -1
    """The view in which this primary proposed it."""
    tickets: tuple[int, ...] = ()

    def show_at(self, relay_s: float) -> float:
        """Return the next broadcast time: after `relay_s`, then with exponential backoff."""
        return self.since + relay_s if self.shown < self.since else self.shown + (self.shown - self.since) + relay_s


def size_of(request: Request) -> int:
    return 128 + sum(map(len, request.items)) + 8 * len(request.items)


class Pending:
    """Pending requests from members, at most `pending_max` per origin."""

    def __init__(self, config: PbftConfig) -> None:
        self._config = config
        self._waiting: dict[tuple[int, int], PendingRequest] = {}
        self._counts: dict[int, int] = {}
        self._queue: deque[tuple[int, int]] = deque()
        """Requests not yet proposed, in arrival order."""

    def get(self, origin: int, number: int) -> PendingRequest | None:
        return self._waiting.get((origin, number))

    def knows(self, request: Request) -> bool:
        """Whether this exact request was already authenticated."""
        found = self._waiting.get((request.origin, request.number))
        return found is not None and (found.request == request or request_digest(found.request) == request_digest(request))

    def count(self, origin: int) -> int:
        return self._counts.get(origin, 0)

    def room(self, origin: int) -> bool:
        return self._counts.get(origin, 0) < self._config.pending_max

    def add(self, request: Request, now: float, tickets: tuple[int, ...] = ()) -> PendingRequest | None:
        """Add a request. Return None if it is a duplicate or its origin is at the limit."""
        key = (request.origin, request.number)
        if key in self._waiting or not self.room(request.origin):
            return None
        waiting = self._waiting[key] = PendingRequest(request, size_of(request), now, tickets=tickets)
        self._counts[request.origin] = self._counts.get(request.origin, 0) + 1
        self._queue.append(key)
        return waiting

    def done(self, origin: int, number: int) -> PendingRequest | None:
        waiting = self._waiting.pop((origin, number), None)
        if waiting is not None:
            self._counts[origin] -= 1
        return waiting

    def take(self, view: int) -> Batch | None:
        """Build the primary's next batch."""
        chosen: list[Request] = []
        size = 0
        while self._queue and len(chosen) < self._config.max_batch_requests:
            waiting = self._waiting.get(self._queue[0])
            if waiting is not None and waiting.proposed != view:
                if chosen and size + waiting.size > self._config.max_batch_bytes:
                    break
                size += waiting.size
                waiting.proposed = view
                chosen.append(waiting.request)
            self._queue.popleft()
        return Batch(view, tuple(chosen)) if chosen else None

    def new_view(self, now: float) -> None:
        """Requeue all pending requests and restart their timers for the new primary."""
        self._queue = deque(self._waiting)
        for waiting in self._waiting.values():
            waiting.since = now
            waiting.proposed = -1
            waiting.shown = -inf

    def note_proposed(self, batch: Batch, view: int) -> None:
        for request in batch.requests:
            waiting = self._waiting.get((request.origin, request.number))
            if waiting is not None:
                waiting.proposed = view

    def mine(self, me: int) -> list[PendingRequest]:
        return [waiting for (origin, _), waiting in self._waiting.items() if origin == me]

    def all(self) -> list[PendingRequest]:
        return list(self._waiting.values())

    def oldest(self) -> float:
        """Return when the oldest request started waiting, or infinity."""
        # Insertion order is time order, and a new view resets all times to the same value.
        for waiting in self._waiting.values():
            return waiting.since
        return inf

    def __len__(self) -> int:
        return len(self._waiting)
