"""Delivers invalidations to every agent by rumour, then by repair, and falls back to `MarkStale`.

Each has an id (origin, generation, sequence). On first receipt an agent applies it, sends it to its children in the origin's `tree`
and queues it for broadcast. Gaps, found from sequence numbers or digests, are requested after a short delay from the origin or the
reporting peer, then from others. Invalidations are commutative and idempotent, so they are applied immediately. Only acknowledgements
are causal: one counts once its sender has everything the caller had seen.

An invalidation is lost if its origin dies before any peer receives it. Gateways relay invalidations under the original sequence numbers,
so the same repair works across regions.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import Struct

from agent.cluster.gossip.contexts import CONTEXT_BYTES_MAX, CONTEXT_MAX, context_bytes
from agent.cluster.gossip.departed import DepartedOrigins
from agent.cluster.gossip.io import Apply, Backfill, Broadcast, Effect, Invalidate, Issued, MarkStale, PurgeAnswer, SendPacket
from agent.cluster.gossip.messages import (
    BROADCAST_BYTES,
    NUMBER_MAX,
    Acknowledge,
    Invalidation,
    Invalidations,
    Message,
    Stream,
    encode,
)
from agent.cluster.gossip.repair import Repairs
from agent.cluster.gossip.rng import Rng, pick
from agent.cluster.gossip.streams import EvictedSummary, Ring, StreamState, batches, invalidation_bytes

FENCE: Final = "fence"
"""Invalidates nothing. It only checks which members have applied its `after` context."""
OBJECT_KINDS: Final = ("object", "objects")
"""Object cache kinds. `agent.cache.objects.core.invalidation` defines their host and value."""
KINDS: Final = ("url", "prefix", "host", "tag", "service", "all", *OBJECT_KINDS, FENCE)
LIVES: Final = 2
"""Generations tracked per origin."""
ITEM_BYTES_MAX: Final = 984
"""Maximum size of an invalidation. This agent never issues a larger one, and applies one without storing or forwarding it. An invalidation
too large for a broadcast goes to a few peers and reaches the rest by repair.
"""
SUBJECT_BYTES_MAX: Final = 400
"""Maximum size of host plus value. A longer URL or prefix is truncated to a prefix, which can only invalidate more."""
ACKS_PER_S: Final = 10_000
"""Acknowledgements are jittered so that an origin receives at most about this many per second."""
ACK_SPREAD_MAX_S: Final = 0.2
WAITS_MAX = 256
"""Concurrent synchronous purges. Further ones return immediately with a partial result."""
NAMED_MAX = 100
"""Member names listed in a result."""
RESEND_FIRST_S = 0.3
"""When the rumour should have reached everyone. Members that have not acknowledged then get direct resends."""
RESEND_EVERY_S = 0.6
"""Resend interval. Losing a third of packets fails half of all round trips, so reaching every member takes many attempts."""
RESEND_TO_MAX = 128


class Wait:
    """One pending purge. `expected` holds the members, including this one, that have been live since it was issued."""

    __slots__ = ("acked", "deadline", "early", "expected", "invalidation", "request", "resend_at")

    def __init__(self, request: int, invalidation: Invalidation, expected: set[str], now: float, wait_s: float) -> None:
        self.request = request
        self.invalidation = invalidation
        self.expected = expected
        self.acked: set[str] = set()
        self.early: set[str] = set()
        self.deadline = now + wait_s
        self.resend_at = now + RESEND_FIRST_S

    def answer(self) -> PurgeAnswer:
        missing = sorted(self.expected - self.acked - self.early)
        early = sorted((self.expected & self.early) - self.acked)
        total = len(self.expected)
        return PurgeAnswer(self.request, total - len(missing) - len(early), total, tuple(missing[:NAMED_MAX]), tuple(early[:NAMED_MAX]))


class Waits:
    """Tracks acknowledgements, retransmissions and results of synchronous purges, by local sequence number."""

    def __init__(self) -> None:
        self.by_sequence: dict[int, Wait] = {}

    def add(self, wait: Wait) -> list[PurgeAnswer]:
        if wait.expected <= wait.acked or len(self.by_sequence) >= WAITS_MAX:
            return [wait.answer()]
        self.by_sequence[wait.invalidation.sequence] = wait
        return []

    def on_ack(self, ack: Acknowledge) -> list[PurgeAnswer]:
        early = set(ack.early)
        for sequence in ack.sequences:
            wait = self.by_sequence.get(sequence)
            if wait is not None:
                (wait.early if sequence in early else wait.acked).add(ack.sender)
        return self._complete(ack.sequences)

    def on_gone(self, name: str) -> list[PurgeAnswer]:
        """Stop waiting for a member that is no longer live."""
        for wait in self.by_sequence.values():
            wait.expected.discard(name)
        return self._complete(tuple(self.by_sequence))

    def due(self, now: float) -> tuple[list[PurgeAnswer], list[tuple[Invalidation, list[str]]]]:
        """Return the results of timed-out purges, and the resends that are due."""
        results: list[PurgeAnswer] = []
        resends: list[tuple[Invalidation, list[str]]] = []
        for sequence, wait in list(self.by_sequence.items()):
            if now >= wait.deadline:
                results.append(self.by_sequence.pop(sequence).answer())
            elif now >= wait.resend_at:
                resends.append((wait.invalidation, sorted(wait.expected - wait.acked - {wait.invalidation.origin})[:RESEND_TO_MAX]))
                wait.resend_at = now + RESEND_EVERY_S
        return results, resends

    def next_at(self) -> float:
        return min((min(wait.deadline, wait.resend_at) for wait in self.by_sequence.values()), default=float("inf"))

    def _complete(self, sequences: tuple[int, ...]) -> list[PurgeAnswer]:
        done = [
            sequence
            for sequence in sequences
            if sequence in self.by_sequence and self.by_sequence[sequence].expected <= self.by_sequence[sequence].acked
        ]
        return [self.by_sequence.pop(sequence).answer() for sequence in dict.fromkeys(done)]


def children(name: str, origin: str, others: Sequence[str], fanout: int) -> list[str] | None:
    """The broadcast tree for invalidations, which every member computes locally.

    Members sorted by name, starting at the origin, form a heap: position p sends to its children from `fanout` * p + 1. Each member
    receives one copy, and the work rotates with the origin. Membership's broadcast covers packet loss and differing member lists, as in
    Plumtree (Leitão et al. 2007).
    Return the children of `name`, given the other live members in sorted order. Return None if the origin is not live.
    """
    own = bisect_left(others, name)
    root = own
    if origin != name:
        root = bisect_left(others, origin)
        if root == len(others) or others[root] != origin:
            return None
        root += root >= own
    size = len(others) + 1
    first = fanout * ((own - root) % size) + 1
    positions = ((root + rank) % size for rank in range(first, min(first + fanout, size)))
    return [others[position - (position > own)] for position in positions]


class InvalidationConfig(Struct, frozen=True):
    """Invalidation delivery settings. Durations are in seconds."""

    fanout: int = 4
    """Peers that each member forwards to immediately. 4 reaches 1,000 members in five hops."""
    batch: float = 0.01
    """The first invalidation is sent immediately, and those that follow within this time are batched."""
    outbox_max: int = 1_024
    """Invalidations queued for forwarding. Overflow is left to repair."""
    ring_entries: int = 8_192
    ring_bytes: int = 2 * 1024 * 1024
    gap_patience: float = 0.25
    """Delay before requesting a missing sequence number, which may only be reordered."""
    ask_again: float = 0.4
    asks_max: int = 8
    """Failed repair requests before a gap is declared lost. Other regions' streams are exempt, since they may still be in transit."""
    give_up: float = 10.0
    """Age at which a gap is declared lost."""
    digest: float = 1.0
    """Interval for sending stream positions to a random peer. It is ten times longer if no stream advanced within `active`."""
    active: float = 30.0
    retain: float = 3_600.0
    """How long to keep the stream of a departed origin."""
    streams_max: int = 10_000


class Invalidator:
    """The invalidation protocol. Methods append to `effects`, which the gossip core returns to the host."""

    def __init__(self, name: str, generation: int, config: InvalidationConfig, rng: Rng, live: list[str], now: float) -> None:
        self.name = name
        self.config = config
        self.rng = rng
        self.live = live
        """The other live members, sorted. Maintained by the gossip core."""
        self.effects: list[Effect] = []
        self.own = StreamState(name, generation, now)
        self.streams: dict[tuple[str, int], StreamState] = {(name, generation): self.own}
        self.newest: dict[str, int] = {name: generation}
        """The highest known generation of each origin."""
        self.ring = Ring(config.ring_entries, config.ring_bytes)
        self.shed = EvictedSummary()
        self.departed = DepartedOrigins(self, now)
        self.repairs = Repairs(self)
        self.waits = Waits()
        self.duplicates = 0
        self.applied = 0
        self._outbox: list[Invalidation] = []
        self._flush_at = float("inf")
        self._flushed_at = -1.0
        self._acks: dict[tuple[str, int], dict[int, bool]] = {}
        self._acks_at = float("inf")
        self._early: list[Invalidation] = []

    # -- issuing

    def invalidate(self, now: float, request: Invalidate) -> None:
        """Issue an invalidation. Raises ValueError if the request is invalid or too large."""
        item = self._build_invalidation(request)
        self.own.take(item.sequence, now)
        self._store(item)
        self.effects.append(Issued(request.request, item.sequence, self.context()))
        if request.wait_s > 0.0:
            self._wait(request, item, now)
        self._forward(item, now)

    def _wait(self, request: Invalidate, item: Invalidation, now: float) -> None:
        for position in request.after:
            self.learn(position, now, "")
        wait = Wait(request.request, item, {self.name, *self.live}, now, request.wait_s)
        early = not self.has(request.after)
        (wait.early if early else wait.acked).add(self.name)
        self.effects.extend(self.waits.add(wait))
        if early:
            self._acknowledge(item, now)

    def _build_invalidation(self, request: Invalidate) -> Invalidation:
        kind, host, value = request.kind, request.host, request.value
        if kind not in KINDS:
            raise ValueError(f"an invalidation is of a kind among {', '.join(KINDS)}, not {kind}")
        if len(request.after) > CONTEXT_MAX or context_bytes(request.after) > CONTEXT_BYTES_MAX:
            raise ValueError(f"a context names at most {CONTEXT_MAX} streams in {CONTEXT_BYTES_MAX} bytes")
        own = self.own
        ack = request.wait_s > 0.0
        item = Invalidation(self.name, own.generation, own.highest + 1, kind, request.soft, host, b"", ack, request.after)
        budget = min(ITEM_BYTES_MAX - invalidation_bytes(item), SUBJECT_BYTES_MAX - len(host))
        if len(value) > budget:
            if kind not in ("url", "prefix") or budget < 0:
                raise ValueError(f"an invalidation target has at most {budget + len(host)} bytes, not {len(host) + len(value)}")
            kind, value = "prefix", value[:budget]
        return msgspec.structs.replace(item, kind=kind, value=value)

    def context(self) -> tuple[Stream, ...]:
        """Return the local causal context, limited to the most recently active streams."""
        seen = [stream for stream in self.streams.values() if stream.floor > 0]
        seen.sort(key=lambda stream: (-stream.advanced_at, stream.origin))
        positions = [stream.position(stream.floor) for stream in seen[:CONTEXT_MAX]]
        while context_bytes(positions) > CONTEXT_BYTES_MAX:
            positions.pop()
        return tuple(positions)

    def has(self, context: tuple[Stream, ...]) -> bool:
        """Whether every invalidation in the context was applied here or covered by `MarkStale`."""
        for position in context:
            stream = self.streams.get((position.origin, position.generation))
            if stream is None:
                if position.generation < self.newest.get(position.origin, 0):
                    continue  # a generation that is no longer tracked
                if self.departed.knows(position.origin, position.generation, position.sequence):
                    continue
                return False
            if stream.floor < position.sequence:
                return False
        return True

    # -- receiving

    def on_invalidations(self, now: float, message: Invalidations) -> None:
        for item in message.items:
            if item.origin == self.name:
                self.learn(Stream(self.name, item.generation, item.sequence), now, "")
                continue
            if self.departed.knows(item.origin, item.generation, item.sequence):
                self.duplicates += 1
                continue
            stream = self.stream(item.origin, item.generation, now)
            if stream is None:  # cannot deduplicate, but applying twice is harmless
                self.effects.append(Apply(item))
                continue
            for position in item.after:
                self.learn(position, now, item.origin)
            if stream.seen(item.sequence):
                self.duplicates += 1
                if item.ack and not message.rumour:
                    self._acknowledge(item, now)  # a direct resend means that our acknowledgement was lost
                continue
            self.repairs.repaired += item.sequence <= stream.highest and not message.rumour
            self._stale_if(stream.learn(item.sequence, now), stream)
            stream.take(item.sequence, now)
            self.applied += 1
            self.effects.append(Apply(item))
            if invalidation_bytes(item) <= ITEM_BYTES_MAX:
                self._store(item)
                if message.rumour:
                    self._forward(item, now)
            if item.ack:
                self._acknowledge(item, now)
            self.repairs.note(stream, now)
        self._complete_early_acks(now)

    def stream(self, origin: str, generation: int, now: float) -> StreamState | None:
        """Get or create a stream. Return None if its generation is obsolete or the table is full."""
        stream = self.streams.get((origin, generation))
        if stream is not None:
            return stream
        if self.is_obsolete(origin, generation) or len(self.streams) >= self.config.streams_max:
            return None
        generations = self._generations(origin)
        if len(generations) >= LIVES:
            del self.streams[(origin, generations[0])]
        self.newest[origin] = max(self.newest.get(origin, 0), generation)
        stream = self.streams[(origin, generation)] = StreamState(origin, generation, now)
        self.departed.recall(stream, now)
        return stream

    def forget(self, stream: StreamState) -> None:
        """Stop tracking an ended stream."""
        key = (stream.origin, stream.generation)
        del self.streams[key]
        self.repairs.gaps.pop(key, None)
        if self.newest.get(stream.origin) == stream.generation:
            del self.newest[stream.origin]

    def is_obsolete(self, origin: str, generation: int) -> bool:
        """Whether the generation is older than those that are tracked."""
        # The previous generation's last messages may still be in flight. Older generations are obsolete.
        generations = self._generations(origin)
        return len(generations) >= LIVES and generation < generations[0]

    def _generations(self, origin: str) -> list[int]:
        return sorted(held.generation for held in self.streams.values() if held.origin == origin) if origin in self.newest else []

    def want(self, order: Backfill, now: float) -> None:
        """Request sequence numbers that were previously skipped."""
        stream = self.streams.get((order.origin, order.generation))
        if stream is not None and stream is not self.own:
            stream.want(order.sequences, now)
            self.repairs.note(stream, now)

    def learn(self, position: Stream, now: float, hint: str) -> None:
        """Record a peer's report that a stream has reached `position`."""
        if position.origin == self.name:
            if (self.own.generation, self.own.highest) < (position.generation, position.sequence) and position.generation < NUMBER_MAX:
                self._restart_stream(position.generation + 1, now)
            return
        if self.departed.knows(position.origin, position.generation, position.sequence):
            return
        stream = self.stream(position.origin, position.generation, now)
        if stream is not None and position.sequence > stream.highest:
            self._stale_if(stream.learn(position.sequence, now), stream)
            stream.hint = hint
            self.repairs.note(stream, now)

    def adopt(self, positions: tuple[Stream, ...], now: float) -> None:
        """On joining, skip all earlier invalidations and mark the existing cache stale. They cannot affect later fetches."""
        for position in positions:
            if position.origin == self.name:
                self.learn(position, now, "")
                continue
            stream = self.stream(position.origin, position.generation, now)
            if stream is not None:
                stream.adopt(position.sequence, now)
        self.effects.append(MarkStale(now, "", "joined: earlier invalidations are unknown", is_join=True))
        self._complete_early_acks(now)

    def _restart_stream(self, generation: int, now: float) -> None:
        """Move to a new generation because peers are ahead of our own stream, which means that a restart reused a generation."""
        issued = self.ring.of(self.name, self.own.generation)
        del self.streams[(self.name, self.own.generation)]
        self.own = StreamState(self.name, generation, now)
        self.shed = EvictedSummary()
        self.streams[(self.name, generation)] = self.own
        self.newest[self.name] = generation
        self.effects.extend(wait.answer() for wait in self.waits.by_sequence.values())
        self.waits.by_sequence.clear()
        for item in issued:  # peers discarded these as duplicates
            reissued = msgspec.structs.replace(item, generation=generation, sequence=self.own.highest + 1, ack=False)
            self.own.take(reissued.sequence, now)
            self._store(reissued)
            self._forward(reissued, now)

    def _stale_if(self, older_than: float, stream: StreamState) -> None:
        if older_than:
            self.effects.append(MarkStale(older_than, stream.origin, "too many of its invalidations are missing"))

    # -- acknowledging

    def _acknowledge(self, item: Invalidation, now: float) -> None:
        early = not self.has(item.after)
        if early and item not in self._early and len(self._early) < self.config.outbox_max:
            self._early.append(item)
        self._acks.setdefault((item.origin, item.generation), {})[item.sequence] = early
        spread = min(len(self.live) / ACKS_PER_S, ACK_SPREAD_MAX_S)
        self._acks_at = min(self._acks_at, now + spread * self.rng.random())

    def _complete_early_acks(self, now: float) -> None:
        """Fully acknowledge early invalidations whose predecessors have now arrived."""
        if self._early:
            waiting, self._early = self._early, []
            for item in waiting:
                if self.has(item.after):
                    self._acknowledge(item, now)
                else:
                    self._early.append(item)

    def _store(self, item: Invalidation) -> None:
        """Store an invalidation for repair requests."""
        for evicted in self.ring.add(item):
            if evicted.origin == self.name and evicted.generation == self.own.generation:
                self.shed.note(evicted)

    def on_invalidations_lost(self, stream: StreamState, older_than: float, reason: str, now: float, hosts: tuple[bytes, ...]) -> None:
        """Mark the cache stale after invalidations of a stream were lost."""
        self.effects.append(MarkStale(older_than, stream.origin, reason, hosts))
        self._complete_early_acks(now)

    def on_ack(self, ack: Acknowledge) -> None:
        if ack.origin == self.name and ack.generation == self.own.generation:
            self.effects.extend(self.waits.on_ack(ack))

    def on_gone(self, name: str) -> None:
        self.effects.extend(self.waits.on_gone(name))

    # -- time

    def next_wake(self) -> float:
        return min(self._flush_at, self._acks_at, self.waits.next_at(), self.repairs.next_at())

    def wake(self, now: float) -> None:
        if now >= self._flush_at:
            self._flush(now)
        if now >= self._acks_at:
            self._send_acks()
        results, resends = self.waits.due(now)
        self.effects.extend(results)
        for item, names in resends:
            self.send(names, Invalidations((item,)))
        self.repairs.wake(now)

    def _forward(self, item: Invalidation, now: float) -> None:
        if len(self._outbox) < self.config.outbox_max:
            self._outbox.append(item)
        if now - self._flushed_at >= self.config.batch:
            self._flush(now)
        else:
            self._flush_at = self._flushed_at + self.config.batch

    def _flush(self, now: float) -> None:
        """Send queued invalidations directly to a few peers, and broadcast them to reach the rest."""
        self._flush_at = float("inf")
        self._flushed_at = now
        by_origin: dict[str, list[Invalidation]] = {}
        for item in self._outbox:
            by_origin.setdefault(item.origin, []).append(item)
        for origin, items in by_origin.items():
            peers = children(self.name, origin, self.live, self.config.fanout)
            if peers is None:
                peers = pick(self.rng, self.live, self.config.fanout)
            for batch in batches(items, BROADCAST_BYTES) if peers else ():
                self.effects.append(SendPacket(tuple(peers), encode(Invalidations(batch, rumour=True))))
        for batch in batches(self._outbox, BROADCAST_BYTES) if self.live else ():
            payload = encode(Invalidations(batch, rumour=True))
            if len(payload) <= BROADCAST_BYTES:
                self.effects.append(Broadcast(payload))
        self._outbox = []

    def _send_acks(self) -> None:
        self._acks_at = float("inf")
        acks, self._acks = self._acks, {}
        for (origin, generation), sequences in acks.items():
            early = tuple(sorted(sequence for sequence, lacking in sequences.items() if lacking))
            ack = Acknowledge(self.name, origin, generation, tuple(sorted(sequences)), early)
            if origin == self.name:
                self.on_ack(ack)
            else:
                self.send([origin], ack)

    def send(self, names: list[str], message: Message) -> None:
        if names:
            self.effects.append(SendPacket(tuple(names), encode(message)))
