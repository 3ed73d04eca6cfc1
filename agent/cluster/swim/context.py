"""Context shared by the SWIM components: identity, member list, outgoing messages and per-member timers."""

from collections.abc import Callable
from heapq import heappop, heappush
from math import ceil, inf, log10
from typing import Final

from agent.cluster.swim.broadcasts import Broadcasts
from agent.cluster.swim.config import SwimConfig
from agent.cluster.swim.io import Effect, MemberEvent, OpenStream, SendPacket
from agent.cluster.swim.members import Member, Members
from agent.cluster.swim.messages import Message, NodeState
from agent.cluster.swim.sizes import PACKED_BYTES, size_of
from agent.core.host_port import Place

SUSPICION: Final = 0
QUIET: Final = 1
"""Timer for when a dead member stops receiving gossip."""
REAP: Final = 2
NACK: Final = 3
RELAY: Final = 4


class Awareness:
    """Local health awareness (Lifeguard, LHA-Probe): a member that misses expected responses becomes slower to suspect others."""

    __slots__ = ("_hint", "_max", "_score", "level")

    def __init__(self, config: SwimConfig) -> None:
        self._max = config.awareness_max
        self._score = 0
        self._hint = 0
        self.level = 0
        """0 (healthy) to 7. The probe interval and timeout are multiplied by 1 + level."""

    def apply(self, delta: int) -> None:
        """Adjust the score after a probe or an accusation. A positive `delta` indicates poor local health."""
        self._score = min(self._max, max(0, self._score + delta))
        self.level = max(self._score, self._hint)

    def hint(self, level: int) -> None:
        """Set a minimum level, 0 to 7, from the host's own signals (event-loop lag, CPU throttling). It applies until replaced."""
        self._hint = min(self._max, max(0, level))
        self.level = max(self._score, self._hint)


class Counters:
    """Cumulative counters for metrics."""

    __slots__ = ("ignored", "lag_s", "probes", "probes_failed", "probes_indirect", "probes_stream", "refutations", "suspicions")

    def __init__(self) -> None:
        self.probes = 0
        self.probes_indirect = 0
        """Probes whose direct ping timed out."""
        self.probes_stream = 0
        """Probes that succeeded only over the stream."""
        self.probes_failed = 0
        self.suspicions = 0
        self.refutations = 0
        """Accusations that this member refuted."""
        self.lag_s = 0.0
        """Total pause time excluded from timers."""
        self.ignored = 0
        """Messages addressed to another member, of an unsupported protocol, or over a limit."""


class SwimContext:
    """`now` is the member's own clock: the host's time minus process pauses."""

    def __init__(
        self, config: SwimConfig, own: NodeState, uniform: Callable[[], float], now: float, sizer: Callable[[Message], int] = size_of
    ) -> None:
        self.config = config
        self.uniform = uniform
        """The next random number in [0, 1)."""
        self.now = now
        self.name = own.name
        self.own = Member(own, now)
        self.members = Members(self.own, uniform)
        self.awareness = Awareness(config)
        self.broadcasts = Broadcasts(config, sizer)
        self.counters = Counters()
        self.out: list[Effect] = []
        self.timers: list[tuple[float, int, int, str, int]] = []
        """A heap of (deadline, insertion order, kind, member name, sequence number)."""
        self.leaving = False
        self.gossip_at = inf
        self.gossiped_at = -inf
        self._order = 0
        self._number = int(uniform() * 0x7FFFFFFF)
        self._stream = 0

    def number(self) -> int:
        """Return the next sequence number, which wraps at 32 bits."""
        self._number = self._number % 0xFFFFFFFF + 1
        return self._number

    def schedule(self, when: float, kind: int, name: str, number: int = 0) -> None:
        self._order += 1
        heappush(self.timers, (when, self._order, kind, name, number))

    def due(self) -> tuple[float, int, int, str, int] | None:
        """Pop the next expired timer, if any."""
        timers = self.timers
        return heappop(timers) if timers and timers[0][0] <= self.now else None

    def emit(self, kind: str, node: NodeState, detail: str = "") -> None:
        self.out.append(MemberEvent(kind, node, detail))

    def post(self, to: Place, *head: Message) -> None:
        """Send one packet with the given messages and as many piggybacked broadcasts as fit."""
        broadcasts = self.broadcasts
        if broadcasts.members.count or broadcasts.users.count:
            budget = self.config.packet_bytes
            for message in head:
                budget -= size_of(message) + PACKED_BYTES
            piggybacked = broadcasts.fill(budget, self.retransmit_limit())
            if piggybacked:
                self.out.append(SendPacket(to, (*head, *piggybacked)))
                return
        self.out.append(SendPacket(to, head))

    def open_stream(self, to: Place, message: Message, *, answered: bool = True, timeout_s: float = 0.0) -> int:
        self._stream += 1
        self.out.append(OpenStream(self._stream, to, message, answered, timeout_s or self.config.stream_timeout_s))
        return self._stream

    def spread(self, name: str, message: Message) -> None:
        """Queue a membership update for gossip."""
        self.broadcasts.about(name, message)
        self.wake_gossip()

    def wake_gossip(self) -> None:
        """Schedule a gossip round soon, but at least one interval after the last."""
        if self.gossip_at == inf:
            config = self.config
            self.gossip_at = max(self.now + config.gossip_delay_s, self.gossiped_at + config.gossip_interval_s)

    def retransmit_limit(self) -> int:
        return max(1, int(self.config.retransmit_mult * ceil(log10(self.members.count + 1))))
