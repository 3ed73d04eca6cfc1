"""Runs a follower for each webhook, collection and change feed that this agent serves."""

import asyncio
import time
import traceback
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct

from agent.documents.changes import progress
from agent.documents.destinations.receiver import Receiver
from agent.documents.engine.jobs import State
from agent.documents.events.events import Events
from agent.documents.events.follower import Follower
from agent.documents.forwarding.forwarder import Forwarder, Operation
from agent.documents.service import DocumentService
from agent.documents.status import DISCOVERY_S, Status
from agent.documents.store import NotOwnerError
from agent.runtime.api.errors import ApiError
from agent.runtime.task_set import TaskSet

RESTART_S: Final = 1.0
HAND_OVER_S: Final = 60.0


class FeedId(NamedTuple):
    replica: str
    webhook: str
    collection: str
    partition: int


class Repeat(Struct, frozen=True, array_like=True):
    """A former owner's request to send documents once more."""

    webhook: str
    collection: str
    partition: int
    documents: dict[str, dict[str, int]]
    """By ID, the changes that need no event."""


_REPEAT: Final = Operation("webhooks.repeat", Repeat, bool)


class Webhooks:
    def __init__(self, service: DocumentService, status: Status, forwarder: Forwarder, events: Mapping[str, Events]) -> None:
        """A new webhook starts with the changes after this call, or after the replica has caught up."""
        self._service = service
        self._status = status
        self._started_at = time.monotonic()
        self._baseline: State | None = None
        self._note_baseline()
        webhooks = service.config.webhooks
        self.receivers = {name: Receiver(name, config, partial(self._warn, name)) for name, config in webhooks.items()}
        self._events = events
        self._collections = {name: one.collections() for name, one in events.items()}
        self._followers: dict[FeedId, tuple[Follower, asyncio.Task[None]]] = {}
        self._hand_overs = TaskSet()
        self._forwarder = forwarder
        forwarder.handle(_REPEAT, self._repeat)

    def _warn(self, webhook: str, text: str) -> None:
        self._service.log.warning("webhook_failed", webhook=webhook, text=text)

    def _note_baseline(self) -> bool:
        if self._baseline is None and self._service.has_joined:
            self._baseline = self._service.state
        return self._baseline is not None

    def delay_s(self, webhook: str) -> float:
        """How long the oldest undelivered change has been waiting at this agent."""
        followers = (follower for feed, (follower, _) in self._followers.items() if feed.webhook == webhook)
        deliveries = (delivery for follower in followers for delivery in follower.pending.values())
        return max((time.monotonic() - delivery.since for delivery in deliveries), default=0.0)

    def _sender_of(self, candidates: Collection[str]) -> str:
        """The reachable replica with the lowest ID. Just after a start, all count as reachable."""
        service = self._service
        reachable = {known.progress.replica for known in service.replicas if self._status.is_reachable(known)}
        is_discovering = service.network is not None and time.monotonic() - self._started_at < DISCOVERY_S
        return min(name for name in candidates if name == service.state.id or name in reachable or is_discovering)

    def _feeds(self) -> set[FeedId]:
        state = self._service.state
        if not self._service.has_joined or self._service.is_leaving or self._service.database.is_read_only:
            return set()
        feeds: set[FeedId] = set()
        for webhook, collections in self._collections.items():
            for collection in collections:
                feeds.update(FeedId(state.id, webhook, collection, partition) for partition in state.owned)
        return feeds

    async def run(self) -> None:
        """Keep a follower running for each feed, and wake it when its feed changes, until cancelled."""
        service = self._service
        loop = asyncio.get_running_loop()
        try:
            await service.wait_for(self._note_baseline, float("inf"))
            while True:
                self._reconcile()
                earlier = service.state
                deadline = loop.time() + RESTART_S
                while loop.time() < deadline and service.state.owned == earlier.owned:
                    await service.wait_for(partial(self._differs_from, earlier), deadline)
                    state = service.state
                    self._wake(earlier, state)
                    earlier = state
        finally:
            tasks = [*self._hand_overs, *(task for _, task in self._followers.values())]
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            for receiver in self.receivers.values():
                await receiver.close()

    def _differs_from(self, earlier: State) -> bool:
        return self._service.state.applied != earlier.applied

    def _wake(self, earlier: State, state: State) -> None:
        changed = state.changed_since(earlier)
        for feed, (follower, _) in self._followers.items():
            if (feed.partition, feed.collection) in changed or (feed.partition, progress.COLLECTION) in changed:
                follower.wake.set()

    def _reconcile(self) -> None:
        """Start and stop followers to match this agent's feeds. One that has failed starts again from its saved progress."""
        assert self._baseline is not None
        wanted = self._feeds()
        ended = [feed for feed, (_, task) in self._followers.items() if task.done() or feed not in wanted]
        for feed in ended:
            former, task = self._followers.pop(feed)
            task.cancel()
            self._hand_overs.start(self._hand_over(feed, former))
        for feed in wanted - self._followers.keys():
            baseline = self._baseline.clock(feed.partition, feed.collection).seen
            receiver = self.receivers[feed.webhook]
            events = self._events[feed.webhook]
            follower = Follower(self._service, receiver, events, feed.collection, feed.partition, baseline)
            self._followers[feed] = follower, asyncio.create_task(self._follow(follower, feed.collection))

    async def _hand_over(self, feed: FeedId, former: Follower) -> None:
        """Once a stopped follower's requests have ended, have its successor send their documents again."""
        documents = {name: sent.after for name, sent in former.sent.items()}
        for name, delivery in list(former.pending.items()):
            if delivery.request is not None:
                await asyncio.wait([delivery.request])
                documents.setdefault(name, delivery.after)
        if documents:
            repeat = Repeat(feed.webhook, feed.collection, feed.partition, documents)
            with suppress(ApiError):
                deadline = asyncio.get_running_loop().time() + HAND_OVER_S
                await self._forwarder.call(repeat.partition, _REPEAT, repeat, deadline)

    async def _repeat(self, repeat: Repeat, peer: str) -> bool:
        for feed, (follower, task) in self._followers.items():
            is_same_feed = feed.webhook == repeat.webhook and feed.collection == repeat.collection
            if is_same_feed and repeat.partition == feed.partition and not task.done():
                for name, after in repeat.documents.items():
                    follower.repeat(name, after)
                return True
        raise NotOwnerError  # the follower has not started yet

    async def _follow(self, follower: Follower, collection: str) -> None:
        try:
            await follower.run(self._sender_of, lambda since: not self._status.unsynced(collection, since))
        except* ApiError, NotOwnerError:
            pass  # the service logs storage failures
        except* Exception:
            self._service.log.error("webhook_failed", text=traceback.format_exc())
