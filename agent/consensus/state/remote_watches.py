"""Watches on an agent without a replica. Each holds a query at a replica, and asks for more only when its client can take them."""

from functools import partial

from agent.consensus.state.queries import KeyChange, Update
from agent.consensus.state.remote_reads import RemoteReads, Subscription
from agent.consensus.state.stats import StateStats
from agent.consensus.state.watch_hub import Watch, WatchBudget, value_bytes
from agent.runtime.byte_budget import SMALL_RESPONSE_BYTES


class RemoteWatchHub:
    """Implements `watch_hub.Hub`. A watch's cursor lets it continue at any replica."""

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
