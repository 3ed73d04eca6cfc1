"""Follows one change feed for one webhook.

Every replica with the webhook follows its own feed, and skips the documents that any of them has delivered. Only the reachable one with
the lowest ID sends the rest. The others wait there, ready to take over.
"""

import asyncio
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Collection
from functools import partial
from http import HTTPStatus
from itertools import takewhile
from typing import Final, NamedTuple

from agent.core.backoff import Backoff
from agent.core.clocks.vector import descends, merge
from agent.documents.changes import progress
from agent.documents.changes.progress import LAPSED_S, Progress
from agent.documents.crdt.entries import Change
from agent.documents.damage import readable_version
from agent.documents.destinations.interfaces import Attempt, Message, is_accepted
from agent.documents.destinations.receiver import Receiver
from agent.documents.events.events import Event, Events, digest_of
from agent.documents.keys import DocumentKey
from agent.documents.replica import Replica, Write
from agent.documents.service import DocumentService
from agent.documents.store import Need, NotOwnerError
from agent.runtime.api.errors import ApiError
from agent.runtime.shielding import shielded

PAGE: Final = 128
PENDING_MAX: Final = 256
"""With this many undelivered documents, the follower stops reading its feed. Those that fail for their content do not count."""
REMEMBERED_MAX: Final = 16 * PENDING_MAX
"""Bounds what a follower remembers of delivered documents."""
SAVE_S: Final = 2.0
RENEW_S: Final = 60.0
RETRY_S: Final = (0.5, 60.0)
RECHECK_S: Final = 1.0
_CONTENT_REFUSED: Final = frozenset({400, 409, 413, 422, 500})
"""The statuses that may concern only one event."""
FRESH_S: Final = 1.0
"""The rest of a backlog is checked this often and built again after a change, so that it leaves out what has been erased meanwhile."""


class Delivery:
    """Sends one document's events in order, until the receiver has accepted them all. A document that has changes beyond `after`."""

    def __init__(self, key: DocumentKey, after: dict[str, int], revision: int, changed_at: float) -> None:
        self.key = key
        self.after = after
        self.revision = revision
        """The feed must be read again from here if the agent stops."""
        self.changed_at = changed_at
        self.since = time.monotonic()
        self.has_changed = False
        """Since its events were built."""
        self.request: asyncio.Task[Attempt] | None = None
        """The latest one. Cancelling the delivery leaves it running, because the receiver may process it anyway."""
        self.resends = False
        """Starting from nothing then also includes the messages that were sent before their conversation moved."""
        self.is_failing = False
        """Its own content keeps it from being delivered, while the receiver may accept others."""
        self._delivered: set[bytes] = set()

    async def send(self, events: Events, receiver: Receiver, on_failure: Callable[[Exception | str], None]) -> dict[str, int]:
        """Returns the version up to which the receiver has the document's changes. Raises ApiError or NotOwnerError if storage fails."""
        backoff = Backoff(*RETRY_S)
        while True:
            try:
                while await events.must_wait(self.key, self.after):  # noqa: ASYNC110
                    await asyncio.sleep(RECHECK_S)
                async with receiver.slots:
                    await receiver.wait_until_due()
                    self.has_changed = False
                    everything = self.resends and not any(self.after.values())
                    built, reached, _ = await events.of(self.key, self.after, self._delivered, everything=everything)
                    remaining = deque(built)
                    refusal = await self._send_fresh(remaining, reached, receiver)
                    while remaining and refusal is None and await events.is_unchanged(self.key, reached):
                        refusal = await self._send_fresh(remaining, reached, receiver)
            except Exception as error:
                if isinstance(error, NotOwnerError) or (isinstance(error, ApiError) and error.code != "internal"):
                    raise
                self.is_failing = True
                on_failure(error)
            else:
                self.is_failing = refusal is not None and refusal.status in _CONTENT_REFUSED
                if not remaining:
                    self._delivered.clear()
                    return reached
                if refusal is None:
                    continue
                on_failure(refusal.problem)
            await asyncio.sleep(backoff.next_s())

    async def _send_fresh(self, remaining: deque[Event], version: dict[str, int], receiver: Receiver) -> Attempt | None:
        """Send and remove events until they are too old. Returns the attempt that failed, if one did."""
        fresh_until = time.monotonic() + FRESH_S
        while remaining:
            event = remaining[0]
            attempt = await self._post(event, version, receiver)
            if not is_accepted(attempt.status):
                return attempt
            remaining.popleft()
            if time.monotonic() > fresh_until and any(later.parts for later in remaining):
                break
        return None

    async def _post(self, event: Event, version: dict[str, int], receiver: Receiver) -> Attempt:
        """An event that is too large for the receiver is sent as smaller ones."""
        update = event.index_update(self.changed_at) if receiver.is_index else None
        message = Message(event.id(receiver.name, version), event.type, event.key, event.body(self.changed_at), update)
        self.request = asyncio.create_task(receiver.send(message))
        attempt = await shielded(self.request)
        if attempt.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            for smaller in event.smaller():
                attempt = await self._post(smaller, version, receiver)
                if not is_accepted(attempt.status):
                    break
        if is_accepted(attempt.status):
            self._delivered.update(map(digest_of, event.parts))
        return attempt


class Sent(NamedTuple):
    """A delivered document, whose event may have overtaken a newer one of another sender."""

    after: dict[str, int]
    reached: dict[str, int]
    time: float
    """When the receiver responded, by `DocumentService.now`."""


class Feed(NamedTuple):
    records: dict[str, Progress]
    rows: list[tuple[int, str, bytes, float]]
    """Revision, ID, version, and the time of the change."""
    seen: dict[str, int]
    revision: int


class Follower:
    """Delivers one partition's changes of a collection. `baseline` applies if the webhook is new."""

    def __init__(
        self, service: DocumentService, receiver: Receiver, events: Events, collection: str, partition: int, baseline: dict[str, int]
    ) -> None:
        self.pending: dict[str, Delivery] = {}
        self.sent: OrderedDict[str, Sent] = OrderedDict()
        """Oldest first. An item goes once this agent is known to have been the only sender at its time."""
        self.wake = asyncio.Event()
        self._service = service
        self._receiver = receiver
        self._events = events
        self._collection = collection
        self._key = progress.record_key(receiver.name, collection, partition)
        self._partition = partition
        self._replica = service.state.id
        self._baseline = baseline
        self._epoch: int | None = None
        self._revision: int | None = None
        self._queued: dict[str, int] = {}
        """The changes that have been delivered or are pending."""
        self._reached: dict[str, dict[str, int]] = {}
        """Documents that have been delivered beyond `_queued`."""
        self._saved: Progress | None = None
        self._owned_at = 0.0
        """When the latest successful write began, which proves that no other owner had taken over."""
        self._is_sender = False
        self._repeats: dict[str, dict[str, int]] = {}

    def repeat(self, name: str, after: dict[str, int]) -> None:
        """Send a document's changes beyond `after` again, since a former owner's event may have arrived after them."""
        self._repeats[name] = after
        self.wake.set()

    async def run(self, sender_of: Callable[[Collection[str]], str], is_synced: Callable[[float], bool]) -> None:
        """Follow until cancelled. Raises an ExceptionGroup of ApiError and NotOwnerError.

        `sender_of` chooses among replica IDs. `is_synced` tells whether this replica has the others' changes from before a time.
        """
        async with asyncio.TaskGroup() as deliveries:
            while True:
                self.wake.clear()
                settled_before = self._owned_at if is_synced(self._owned_at) else 0.0
                feed = await self._service.on_replica(self._partition, self._read, need=Need(self._key))
                records = feed.records
                if self._epoch not in (None, progress.epoch_of(records)):
                    raise NotOwnerError  # a new follower starts from the beginning
                self._epoch = progress.epoch_of(records)
                candidates = {name for name, record in records.items() if record.time > time.time() - LAPSED_S}
                self._is_sender = sender_of({self._replica, *candidates}) == self._replica
                self._start_repeats(deliveries)
                has_more = self._advance(feed, deliveries)
                if self._revision == feed.revision:
                    self._forget_sent(settled_before)
                is_unsaved = await self._save()
                if not has_more and not self._is_sender:
                    await asyncio.sleep(SAVE_S)
                elif not has_more:
                    await self._sleep(SAVE_S if is_unsaved else RENEW_S / 4)

    async def _sleep(self, seconds: float) -> None:
        timer = asyncio.get_running_loop().call_later(seconds, self.wake.set)
        try:
            await self.wake.wait()
        finally:
            timer.cancel()

    def _read(self, replica: Replica) -> Feed:
        records = progress.read(replica.document(self._key))
        own = records.get(self._replica)
        after = self._revision
        if after is None:
            after = own.revision if own else 0
        is_idle = after == replica.revision or self._collection not in replica.clocks
        rows = [] if is_idle else progress.read_feed(replica, self._collection, after, PAGE)
        return Feed(records, rows, replica.clock(self._collection).seen, replica.revision)

    def _start_repeats(self, deliveries: asyncio.TaskGroup) -> None:
        """A document that is being delivered waits until that has ended."""
        for name in self._repeats.keys() - self.pending.keys():
            self._start(name, self._repeats.pop(name), self._revision or 1, time.time(), deliveries)

    def _start(self, name: str, after: dict[str, int], revision: int, changed_at: float, deliveries: asyncio.TaskGroup) -> None:
        self.pending[name] = Delivery(DocumentKey(self._collection, name), after, revision, changed_at)
        self.pending[name].resends = bool(self._epoch)
        deliveries.create_task(self._deliver(self.pending[name]))

    def _adopt_progress(self, feed: Feed) -> None:
        """Continue from any record that is ahead of ours. One that is only different comes from the other side of a partition."""
        own_first = sorted(feed.records, key=lambda replica: replica != self._replica)
        recorded = [feed.records[replica].done for replica in own_first]
        for done in recorded or [self._baseline]:
            if descends(done, self._queued):
                self._queued = done

    def _undelivered_after(self, name: str, version: dict[str, int], feed: Feed) -> dict[str, int] | None:
        """The changes of a document that need no event. None if an event has shown this version, and none of ours can have followed it."""
        if name in self.sent:
            reached = self.sent[name].reached
            return None if descends(reached, version) else reached
        after = merge(self._queued, self._reached.get(name, {}))
        vectors = [after, *(record.done for record in feed.records.values())]
        return None if any(descends(done, version) for done in vectors) else after

    def _advance(self, feed: Feed, deliveries: asyncio.TaskGroup) -> bool:
        """Start deliveries, and stop at a document that this agent cannot send now. Returns whether to read a further page."""
        self._adopt_progress(feed)
        for revision, name, encoded_version, changed_at in feed.rows:
            if name in self.pending:
                self.pending[name].has_changed = True
                self.pending[name].changed_at = changed_at
            elif self._events.covers(DocumentKey(self._collection, name)):
                version = readable_version(encoded_version)
                if version is None:  # assume the latest, so that only this document's delivery fails
                    version = feed.seen
                after = self._undelivered_after(name, version, feed)
                may_send = (self._is_sender or name in self.sent) and self._has_room()
                if after is not None and not may_send:
                    self._revision = revision - 1
                    return False
                if after is not None:
                    self._start(name, after, revision, changed_at, deliveries)
            self._revision = revision
        if len(feed.rows) == PAGE:
            return True
        self._revision = feed.revision
        self._queued = merge(self._queued, feed.seen)
        self._reached = {name: reached for name, reached in self._reached.items() if not descends(feed.seen, reached)}
        return False

    def _has_room(self) -> bool:
        if len(self.pending) < PENDING_MAX:
            return True
        waiting = sum(not delivery.is_failing for delivery in self.pending.values())
        return waiting < PENDING_MAX and len(self.pending) < REMEMBERED_MAX

    async def _deliver(self, delivery: Delivery) -> None:
        """One task for each document keeps its events in order, and a failing one from delaying the others."""
        name = delivery.key.id
        failures = self._service.stats.failures
        work = f"delivering {delivery.key.label} to {self._receiver.name}"

        def on_failure(cause: Exception | str) -> None:
            failures.record(work, cause)
            if delivery.is_failing and len(self.pending) >= PENDING_MAX:
                self.wake.set()

        while True:
            revision = self._revision or 0
            began = time.monotonic()
            reached = merge(delivery.after, await delivery.send(self._events, self._receiver, on_failure))
            failures.clear(work)
            self._note_sent(name, Sent(delivery.after, reached, self._service.now()))
            delivery.after = reached
            delivery.revision = revision
            delivery.since = began
            if not delivery.has_changed:
                break
        if len(self._reached) < REMEMBERED_MAX:  # beyond that, a backlog may repeat messages
            self._reached[name] = reached
        del self.pending[name]
        if not self.pending or len(self.pending) >= PENDING_MAX - 1 or name in self._repeats:
            self.wake.set()

    def _forget_sent(self, before: float) -> None:
        for name in list(takewhile(lambda name: self.sent[name].time < before, self.sent)):
            del self.sent[name]

    def _note_sent(self, name: str, sent: Sent) -> None:
        self.sent.pop(name, None)
        self.sent[name] = sent
        if len(self.sent) > REMEMBERED_MAX:
            del self.sent[next(iter(self.sent))]

    def _progress(self) -> Progress:
        """The progress to record, which stops short of every pending document."""
        done = self._queued
        revision = self._revision or 0
        for pending in self.pending.values():
            done = {origin: min(sequence, pending.after.get(origin, 0)) for origin, sequence in done.items()}
            revision = min(revision, pending.revision - 1)
        return Progress(done, revision, time.time(), self._epoch or 0)

    async def _save(self) -> bool:
        """Returns whether progress remains to be saved."""
        current = self._progress()
        saved = self._saved
        age_s = abs(time.time() - saved.time) if saved else RENEW_S
        has_progressed = self._is_sender and self._differs_from_saved(current)
        if age_s < (SAVE_S if has_progressed else RENEW_S):
            return has_progressed

        def write(replica: Replica) -> Change:
            return replica.write(self._key, Write(partial(progress.write, replica=self._replica, progress=current)))

        began = self._service.now()
        await self._service.transact(self._key, write, Need(self._key))
        self._saved = current
        self._owned_at = began
        return False

    def _differs_from_saved(self, current: Progress) -> bool:
        """Whether the delivered changes are not those of the saved record. False before the first save."""
        saved = self._saved or current
        is_first_pass = bool(self.pending) and not any(current.done.values())  # only the revision shows its progress
        return current.done != saved.done or (is_first_pass and current.revision != saved.revision)
