"""Delivers key changes to watches, starting at a given revision.

A watch is only a cursor into the history, so a slow client uses no extra memory. While the client keeps up, the watch is *live* and
gets events as they are applied. A stalled watch later catches up from the history, or ends with `compacted` if those events are gone.
So that the client of a quiet watch can always resume, it is told the revision well before the history has moved past the last one it knows.
"""

import asyncio
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import Final, Protocol

from agent.consensus.machine.history import Compacted, event_size
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.records import Event
from agent.consensus.state import system_keys
from agent.consensus.state.queries import KeyChange, Update
from agent.consensus.state.remote_reads import RemoteReads, Subscription
from agent.consensus.state.service import Service
from agent.consensus.state.stats import StateStats
from agent.runtime.byte_budget import SMALL_RESPONSE_BYTES, Claim, Use, shared_budget

BATCH_MAX: Final = 1_024
"""Events per step, so that a watch catching up does not block the event loop."""
PROGRESS_PER_HISTORY: Final = 4
"""Progress reports while the history is replaced once."""
PROGRESS_BYTES_MIN: Final = 65_536
"""Spares a young history, which is small but has dropped nothing, from a report for every write."""
WATCH_BUFFER_BYTES: Final = 65_536
"""Unread bytes that one watcher may hold, plus one event. At the limit, delivery pauses."""


def value_bytes(events: Sequence[Event]) -> int:
    return sum(len(event.record.value) for event in events if event.record is not None)


class WatchBudget:
    """Makes the watches of large values take turns, so that one change is not in memory once for each of them."""

    def __init__(self) -> None:
        self._budget = shared_budget()
        self._claims: dict[Hashable, Claim] = {}

    def admits(self, watch: Hashable, size: int, resume: Callable[[], None]) -> bool:
        """Whether the watch may send this much now. If not, `resume` is called when it may.

        From then on, its connection counts whatever the client does not read at once.
        """
        earlier = self._claims.get(watch)
        if earlier is not None and not earlier.is_granted:
            return False
        self.drop(watch)
        if earlier is not None or size <= SMALL_RESPONSE_BYTES or self._budget.has_room(Use.RESPONSE, size):
            return True
        self._claims[watch] = self._budget.wait(Use.RESPONSE, size, resume)
        return False

    def drop(self, watch: Hashable) -> None:
        if (claim := self._claims.pop(watch, None)) is not None:
            claim.release()


class Sink(Protocol):
    """Receives a watch's events."""

    @property
    def ready(self) -> bool:
        """Whether more can be written. When this becomes true again, the sink calls `Hub.resume`."""

    def send_events(self, watch: Watch, events: list[Event]) -> None: ...
    def send_progress(self, watch: Watch, revision: int) -> None:
        """Report that the watch has had all its events up to this revision."""

    def compacted(self, watch: Watch, oldest: int, revision: int) -> None:
        """Report that the watch ended because its events were compacted."""


class Watch:
    """Watches keys in [start, end) after revision `cursor`. An empty `end` is unbounded. The sink assigns `id`."""

    __slots__ = ("cursor", "end", "id", "live", "sink", "start", "values")

    def __init__(self, sink: Sink | None, id: int, start: bytes, end: bytes, cursor: int, values: bool) -> None:
        if sink is not None:  # otherwise the caller sets it before `WatchHub.add`
            self.sink = sink
        self.id = id
        self.start = start
        self.end = end
        self.cursor = cursor
        self.values = values
        self.live = False

    @property
    def one_key(self) -> bool:
        return self.end == self.start + b"\0"

    def covers(self, key: bytes) -> bool:
        if key < self.start or (self.end and key >= self.end):
            return False
        return not system_keys.is_system_key(key) or system_keys.is_system_range(self.start, self.end)


def page(events: list[Event], limit: int, bytes_max: int, values: bool) -> int:
    """Return how many events to send: up to about `limit` or `bytes_max`, without splitting a revision."""
    size = 0
    for position, event in enumerate(events):
        if position and event.revision != events[position - 1].revision and (position >= limit or size >= bytes_max):
            return position
        size += len(event.record.value) if values and event.record is not None else 0
    return len(events)


class Hub(Protocol):
    def add(self, watch: Watch) -> None:
        """Register a watch and start delivering its events."""

    def drop(self, watch: Watch) -> None: ...
    def resume(self, watch: Watch) -> None:
        """Continue once the watch's sink is ready again."""

    def reached(self, watch: Watch) -> int:
        """The revision up to which the sink has had all events."""


class WatchHub:
    """The hub of an agent with a replica."""

    def __init__(self, service: Service, stats: StateStats) -> None:
        self.stats = stats
        self.loop = asyncio.get_running_loop()
        self._service = service
        self._watches: dict[Watch, None] = {}
        self._keys: dict[bytes, dict[Watch, None]] = {}
        """Live watches of one key."""
        self._ranges: dict[Watch, None] = {}
        """Live watches of ranges."""
        self._behind: dict[Watch, None] = {}
        """Caught-up watches that become live once `_position` reaches the current revision."""
        self._position = 0
        """Live watches have received all events up to this revision."""
        self._generation = -1
        self._budget = WatchBudget()
        self._unreported_bytes = 0
        """What the history has gained since the last progress report."""

    def reached(self, watch: Watch) -> int:
        return max(watch.cursor, self._position) if watch.live else watch.cursor

    def add(self, watch: Watch) -> None:
        self._watches[watch] = None
        self.resume(watch)

    def drop(self, watch: Watch) -> None:
        self._watches.pop(watch, None)
        self._behind.pop(watch, None)
        self._budget.drop(watch)
        self._suspend(watch)

    def resume(self, watch: Watch) -> None:
        """Catch a watch up from the history, then make it live."""
        machine = self._service.machine
        if watch.live or watch not in self._watches or machine is None:
            return
        if machine.generation != self._generation:
            self.on_applied(machine)
            return
        if not (self._keys or self._ranges):
            self._position = machine.revision
        watch.cursor = machine.kv.resume_point(watch.cursor, watch.start, watch.end)
        while watch.sink.ready and watch in self._watches:
            try:
                events = machine.kv.events_after(watch.cursor, BATCH_MAX)
            except Compacted as error:
                self._compacted(watch, error.oldest, machine.revision)
                return
            if not events:
                break
            matching = [event for event in events if watch.covers(event.key)]
            batch = matching[: page(matching, BATCH_MAX, WATCH_BUFFER_BYTES, watch.values)]
            if not self._has_room(watch, batch):
                return
            truncated = len(batch) < len(matching)
            watch.cursor = batch[-1].revision if truncated else events[-1].revision
            if batch:
                self.stats.events += len(batch)
                watch.sink.send_events(watch, batch)
            elif len(events) >= BATCH_MAX:
                watch.sink.send_progress(watch, watch.cursor)
            if truncated or len(events) >= BATCH_MAX:
                self.loop.call_soon(self.resume, watch)
                return
        if watch in self._watches and watch.sink.ready:
            if machine.revision == self._position:
                self._make_live(watch)
            else:
                self._behind[watch] = None

    def _has_room(self, watch: Watch, events: list[Event]) -> bool:
        return not watch.values or self._budget.admits(watch, value_bytes(events), partial(self.resume, watch))

    def _make_live(self, watch: Watch) -> None:
        watch.live = True
        if watch.one_key:
            self._keys.setdefault(watch.start, {})[watch] = None
        else:
            self._ranges[watch] = None

    def _suspend(self, watch: Watch) -> None:
        if not watch.live:
            return
        watch.live = False
        watch.cursor = max(watch.cursor, self._position)
        if watch.one_key:
            key_watches = self._keys.get(watch.start)
            if key_watches is not None:
                key_watches.pop(watch, None)
                if not key_watches:
                    del self._keys[watch.start]
        else:
            self._ranges.pop(watch, None)

    def _compacted(self, watch: Watch, oldest: int, revision: int) -> None:
        self.drop(watch)
        self.stats.compacted += 1
        watch.sink.compacted(watch, oldest, revision)

    def _suspend_all(self, machine: Machine) -> None:
        """Suspend all live watches and reset the position to the current revision."""
        for watch in [watch for watch in self._watches if watch.live]:
            self._suspend(watch)
        self._generation = machine.generation
        self._position = machine.revision

    def on_applied(self, machine: Machine) -> None:
        """Deliver new events after entries are applied or a snapshot is installed."""
        if not self._watches or (machine.revision == self._position and machine.generation == self._generation):
            return
        if machine.generation == self._generation and (self._keys or self._ranges):
            try:
                events = machine.kv.events_after(self._position, BATCH_MAX)
            except Compacted:
                events = []
            if events and events[-1].revision == machine.revision:
                self._deliver_live(events)
                self._position = machine.revision
                behind, self._behind = self._behind, {}
                for watch in behind:
                    self.resume(watch)
                self._unreported_bytes += sum(map(event_size, events))
                if self._is_progress_due(machine):
                    self._report_progress()
                return
        # After a large batch or a snapshot, each watch catches up separately.
        self._suspend_all(machine)
        for watch in list(self._watches):
            self.resume(watch)

    def _is_progress_due(self, machine: Machine) -> bool:
        history = machine.kv.history
        is_full = len(history) >= machine.shared.limits.history_events
        is_worthwhile = is_full or self._unreported_bytes >= PROGRESS_BYTES_MIN
        return is_worthwhile and self._unreported_bytes * PROGRESS_PER_HISTORY >= history.bytes

    def _report_progress(self) -> None:
        self._unreported_bytes = 0
        for watch in [watch for watch in self._watches if watch.live and watch.cursor < self._position]:
            if watch.live and watch.sink.ready:
                watch.cursor = self._position
                watch.sink.send_progress(watch, self._position)

    def _deliver_live(self, events: list[Event]) -> None:
        by_watch: dict[Watch, list[Event]] = {}
        for event in events:
            key = event.key
            key_watches = self._keys.get(key)
            for watch in key_watches or ():
                by_watch.setdefault(watch, []).append(event)
            for watch in self._ranges:
                if watch.covers(key):
                    by_watch.setdefault(watch, []).append(event)
        for watch, matching in by_watch.items():
            if not watch.live:
                continue
            if not watch.sink.ready or not self._has_room(watch, matching):
                self._suspend(watch)  # before `_position` advances, since it has not received these
                continue
            if matching[0].revision <= watch.cursor:
                matching = [event for event in matching if event.revision > watch.cursor]
                if not matching:
                    continue
            self.stats.events += len(matching)
            watch.cursor = max(watch.cursor, events[-1].revision)
            watch.sink.send_events(watch, matching)


class RemoteWatchHub:
    """The hub of an agent without a replica. Each watch holds a query at a replica, and asks for more only when its client can take them.

    A watch's cursor lets it continue at any replica.
    """

    def __init__(self, remote: RemoteReads, stats: StateStats) -> None:
        self._remote = remote
        self._stats = stats
        self._subscriptions: dict[Watch, Subscription] = {}
        self._budget = WatchBudget()

    def add(self, watch: Watch) -> None:
        self._subscriptions[watch] = Subscription(self._remote, partial(self._deliver, watch))
        watch.live = True
        self.resume(watch)

    def drop(self, watch: Watch) -> None:
        watch.live = False
        self._budget.drop(watch)
        if subscription := self._subscriptions.pop(watch, None):
            subscription.cancel()

    def resume(self, watch: Watch) -> None:
        subscription = self._subscriptions.get(watch)
        if subscription is not None and not subscription.is_open and watch.sink.ready:
            subscription.ask(KeyChange(watch.start, watch.end, watch.cursor, watch.values), not_before=0)

    def reached(self, watch: Watch) -> int:
        return watch.cursor

    def _has_room(self, watch: Watch, size: int) -> bool:
        if size > SMALL_RESPONSE_BYTES and not watch.sink.ready:
            self._budget.drop(watch)
            return False
        return self._budget.admits(watch, size, partial(self.resume, watch))

    def _deliver(self, watch: Watch, update: Update) -> None:
        if update.oldest is not None:
            self.drop(watch)
            self._stats.compacted += 1
            watch.sink.compacted(watch, update.oldest, update.revision)
            return
        if not self._has_room(watch, value_bytes(update.events)):
            return  # the cursor stays, so `resume` asks for these events again
        watch.cursor = max(watch.cursor, update.revision)
        if update.events:
            self._stats.events += len(update.events)
            watch.sink.send_events(watch, list(update.events))
        elif update.is_progress:
            watch.sink.send_progress(watch, watch.cursor)
        self.resume(watch)
