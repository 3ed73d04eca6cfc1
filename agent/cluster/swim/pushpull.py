"""Anti-entropy: full state exchange over streams, on join and periodically with a random member."""

from collections.abc import Callable
from math import inf, log2
from typing import Final

from agent.cluster.swim.context import SwimContext
from agent.cluster.swim.io import JoinEnded, MergeState, StreamReply
from agent.cluster.swim.messages import Error, Message, PushPull
from agent.cluster.swim.rules import Rules
from agent.core.host_port import Place

SCALE_FROM: Final = 32
"""Cluster size above which the interval grows (memberlist's pushPullScaleThreshold)."""
JOINS_MAX: Final = 256


class Exchange:
    def __init__(self, context: SwimContext, rules: Rules, app_state: Callable[[], bytes]) -> None:
        self._context = context
        self._rules = rules
        self._app_state = app_state
        self._joins: dict[int, Place] = {}
        self._syncs: dict[int, Place] = {}
        self._has_fetched_members = False
        self.wake_at = context.now + context.uniform() * context.config.push_pull_interval_s

    def interval_s(self) -> float:
        """Return the interval between this member's exchanges.

        State size grows with n, so the interval is scaled to keep per-member traffic at O(log n). memberlist scales it by log n, which
        leaves traffic nearly linear.
        """
        count = self._context.members.count
        scale = 1.0 if count <= SCALE_FROM else (count / SCALE_FROM) / (log2(count) / log2(SCALE_FROM))
        return self._context.config.push_pull_interval_s * scale

    def spread_start(self) -> None:
        """Rescale the first exchange's random delay after loading a large member list."""
        now = self._context.now
        self.wake_at = now + (self.wake_at - now) * self.interval_s() / self._context.config.push_pull_interval_s

    def on_wake(self) -> None:
        context = self._context
        if context.leaving:
            self.wake_at = inf
            return
        self.wake_at = context.now + self.interval_s()
        for member in context.members.some(1, None):
            self.sync(member.place)

    def sync(self, place: Place) -> None:
        """Start an exchange with `place`, unless one is already in flight."""
        if place not in self._syncs.values() and len(self._syncs) < JOINS_MAX:
            self._syncs[self._context.open_stream(place, self._local_state(join=False))] = place

    def on_ping(self, source: Place, sender: str) -> None:
        """Fetch the member list from an unknown sender, unless this member has fetched one before.

        The others still probe a member that has restarted before they could suspect it.
        If it has no seed but itself, nothing else introduces it until their next periodic exchange.
        """
        if self._has_fetched_members or self._syncs or self._context.leaving:
            return
        if sender and sender not in self._context.members.by_name:
            self.sync(source)

    def join(self, addresses: tuple[Place, ...]) -> None:
        for address in addresses:
            if len(self._joins) >= JOINS_MAX:
                self._context.out.append(JoinEnded(address, "too many joins at once"))
            else:
                self._joins[self._context.open_stream(address, self._local_state(join=True))] = address

    def _local_state(self, *, join: bool) -> PushPull:
        return PushPull(self._context.members.view(), join, self._app_state())

    def on_request(self, stream: int, remote: PushPull) -> None:
        """Respond with the local state, then merge the peer's."""
        self._context.out.append(StreamReply(stream, self._local_state(join=remote.join)))
        self._merge(remote, asked=False)

    def on_answer(self, stream: int, message: Message) -> bool:
        """Handle a stream response and return whether it belonged to an exchange."""
        address = self._joins.pop(stream, None)
        if address is None and self._syncs.pop(stream, None) is None:
            return False
        if isinstance(message, PushPull):
            self._merge(message, asked=True)
            self._has_fetched_members |= len(message.nodes) > 1
        if address is not None:
            reason = "" if isinstance(message, PushPull) else message.text if isinstance(message, Error) else "not a push/pull"
            self._context.out.append(JoinEnded(address, reason))
        return True

    def on_failure(self, stream: int, reason: str) -> None:
        address = self._joins.pop(stream, None)
        if address is not None:
            self._context.out.append(JoinEnded(address, reason or "failed"))
        else:
            self._syncs.pop(stream, None)

    def _merge(self, remote: PushPull, *, asked: bool) -> None:
        self._rules.on_states(remote.nodes)
        if remote.user:
            self._context.out.append(MergeState(remote.user, remote.join, asked))
