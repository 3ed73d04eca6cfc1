"""The gossip core: state replication and invalidations behind `step(now, input) -> effects`."""

from bisect import bisect_left
from contextlib import suppress
from typing import Final

from msgspec import Struct, field

from agent.cluster.gossip.departed import Member
from agent.cluster.gossip.invalidation import InvalidationConfig, Invalidator
from agent.cluster.gossip.io import (
    Backfill,
    Broadcast,
    Changed,
    Effect,
    Input,
    Invalidate,
    MemberGone,
    MemberUp,
    NodeForgotten,
    Publish,
    PushPullIn,
    Received,
    SendPacket,
    SendStream,
)
from agent.cluster.gossip.messages import (
    BROADCAST_BYTES,
    PACKET_BYTES,
    Acknowledge,
    Delta,
    Digest,
    Exchange,
    Invalidations,
    Item,
    Message,
    NodeDelta,
    Position,
    RepairRequest,
    RepairUnavailable,
    Streams,
    UnreadableError,
    decode,
    encode,
)
from agent.cluster.gossip.nodes import Limits, Nodes, delta_bytes, pack, positions_bytes
from agent.cluster.gossip.rng import Rng, pick
from agent.cluster.gossip.state import NodeState
from agent.core.backoff import Backoff

HOUSEKEEP_S: Final = 5.0
SEEN: Final = "seen"
"""The key under which members report ended generations that they have received completely (see `departed`)."""
CATCH_UP_S: Final = 1.0
"""Initial delay before a member that lacks some live member's state requests a full sync from a random peer. It backs off, because some
members, such as Serf agents, never have any state.
"""
CATCH_UP_MAX_S: Final = 60.0


class GossipConfig(Struct, frozen=True):
    """Gossip intervals in seconds and sizes in bytes."""

    interval: float = 0.5
    """Time between exchanges started by this agent. A change reaches 1,000 agents in about ten intervals."""
    packets: int = 4
    """Delta packets per response, newest changes first. The rest wait for the next exchange."""
    stream_bytes: int = 262_144
    """Size of the deltas in one stream."""
    limits: Limits = field(default_factory=Limits)
    invalidation: InvalidationConfig = field(default_factory=InvalidationConfig)


class GossipCore:
    """The gossip core for one generation of an agent. The package docstring lists the host's duties. The simulator seeds `rng`."""

    def __init__(self, name: str, generation: int, config: GossipConfig, rng: Rng, now: float) -> None:
        self.name = name
        self.config = config
        self.rng = rng
        self.live: list[str] = []
        """The other live members, sorted."""
        self.nodes = Nodes(name, generation, config.limits, now)
        self.invalidations = Invalidator(name, generation, config.invalidation, rng, self.live, now)
        self.unreadable = 0
        """Payloads that could not be decoded."""
        self._effects: list[Effect] = self.invalidations.effects
        self._exchange_at = now + config.interval * rng.random()
        self._housekeep_at = now + HOUSEKEEP_S
        self._digest_bytes = PACKET_BYTES - 32 - len(name.encode())
        self._catch_up_at = now + CATCH_UP_S
        self._catch_up_backoff = Backoff(CATCH_UP_S, CATCH_UP_MAX_S)
        self.met = False
        """Whether state has been exchanged with any peer."""

    def next_wake(self) -> float:
        """Return the time by which the host must feed `Wake`."""
        return min(self._exchange_at, self._housekeep_at, self.invalidations.next_wake())

    def step(self, now: float, item: Input) -> tuple[Effect, ...]:
        """Process one input and return the effects to execute, in order. Raises ValueError for an invalid `Invalidate` or `Publish`."""
        if isinstance(item, Received):
            self._receive(now, item.payload)
        elif isinstance(item, MemberUp):
            self._member_up(item.name)
        elif isinstance(item, MemberGone):
            self._member_gone(item.name, now)
        elif isinstance(item, Publish):
            self._publish(now, item)
        elif isinstance(item, Invalidate):
            self.invalidations.invalidate(now, item)
        elif isinstance(item, PushPullIn):
            self._push_pull(now, item)
        elif isinstance(item, Backfill):
            self.invalidations.want(item, now)
        else:
            self._wake(now)
        effects = tuple(self._effects)
        self._effects.clear()
        return effects

    def push_pull(self, now: float) -> bytes:
        """Return our digest, the user part of a push/pull. Each side then streams what the other lacks."""
        return encode(Exchange((), self.nodes.positions(now), self.invalidations.repairs.positions(), self.name))

    # -- time

    def _wake(self, now: float) -> None:
        if now >= self._exchange_at:
            # Add 10% jitter so that agents started together do not stay synchronized.
            self._exchange_at = now + self.config.interval * (0.9 + 0.2 * self.rng.random())
            peers = pick(self.rng, self.live, 1)
            if peers and len(self.nodes.by_name) <= len(self.live) and now >= self._catch_up_at:
                self._catch_up_at = now + self._catch_up_backoff.next_s()
                self._effects.append(SendStream(peers[0], self.push_pull(now)))
            elif peers:
                self._send(peers, Digest(self.name, 2, self.nodes.digest(now, self._digest_bytes)))
        if now >= self._housekeep_at:
            self._housekeep_at = now + HOUSEKEEP_S
            self._effects.extend(NodeForgotten(name) for name in self.nodes.housekeep(now))
            self._prune(now)
        self.invalidations.wake(now)

    def _prune(self, now: float) -> None:
        """Prune departed origins from the version vector once every live member reports having all their invalidations."""
        departed = self.invalidations.departed
        candidates = departed.poll(now)
        if not candidates:
            return
        report = departed.report(candidates, now, len(self.live) + 1)
        if report is not None and self.nodes.own.value(SEEN) != report:
            with suppress(ValueError):  # at the key limit, origins are pruned by age alone
                self._publish(now, Publish(((SEEN, report),)))
        members: dict[str, Member] = {}
        for name in self.live:
            state = self.nodes.by_name.get(name)
            if state is None:
                return  # a live member that has not reported yet may lack anything
            members[name] = Member(state.generation, state.value(SEEN) or b"")
        departed.prune(candidates, members, now)

    # -- members

    def _member_up(self, name: str) -> None:
        if name != self.name:
            index = bisect_left(self.live, name)
            if index == len(self.live) or self.live[index] != name:
                self.live.insert(index, name)
                self._catch_up_backoff.reset()
            self.nodes.member_up(name)

    def _member_gone(self, name: str, now: float) -> None:
        if name in self.live:
            self.live.remove(name)
            self.nodes.member_gone(name, now)
            self.invalidations.on_gone(name)

    # -- our own state

    def _publish(self, now: float, request: Publish) -> None:
        limits, own = self.config.limits, self.nodes.own
        for key, value in request.items:
            if not 0 < len(key.encode()) <= limits.key_bytes_max:
                raise ValueError(f"a key has 1 to {limits.key_bytes_max} bytes, not {len(key.encode())}")
            if value is not None and len(value) > limits.value_bytes_max:
                raise ValueError(f"the value of {key} has {len(value)} bytes, more than {limits.value_bytes_max}")
        if len(own.items.keys() | {key for key, _ in request.items}) > limits.keys_max:
            raise ValueError(f"more than {limits.keys_max} keys (those deleted within {limits.tombstone_grace:g} s count)")
        deltas: list[NodeDelta] = []
        for key, value in request.items:
            if self.nodes.put(key, value, now):
                item = Item(key, own.floor, value)
                deltas.append(NodeDelta(self.name, own.generation, own.collected, own.floor - 1, own.floor, own.floor, (item,)))
        if request.urgent:
            self._spread_rumour(deltas, ())

    def _spread_rumour(self, deltas: list[NodeDelta], exclude: tuple[str, ...]) -> None:
        """Spread deltas as rumours. Those too large for a broadcast are left to anti-entropy."""
        batch: list[NodeDelta] = []
        budget = BROADCAST_BYTES - 16
        for delta in [*deltas, None]:
            if batch and (delta is None or delta_bytes(delta) > budget):
                payload = encode(Delta(tuple(batch), rumour=True))
                peers = tuple(name for name in pick(self.rng, self.live, self.config.invalidation.fanout) if name not in exclude)
                if peers:
                    self._effects.append(SendPacket(peers, payload))
                    self._effects.append(Broadcast(payload))
                batch, budget = [], BROADCAST_BYTES - 16
            if delta is not None and delta_bytes(delta) <= budget:
                batch.append(delta)
                budget -= delta_bytes(delta)

    # -- messages

    def _receive(self, now: float, payload: bytes) -> None:
        try:
            message = decode(payload)
        except UnreadableError:
            self.unreadable += 1
            return
        if isinstance(message, Invalidations):
            self.invalidations.on_invalidations(now, message)
        elif isinstance(message, Delta):
            updates = [delta for delta in message.nodes if self._apply(delta, now)]
            if message.rumour and updates:
                self._spread_rumour(updates, tuple(delta.node for delta in updates))
        elif isinstance(message, Digest):
            self._on_digest(message, now)
        elif isinstance(message, Acknowledge):
            self.invalidations.on_ack(message)
        elif isinstance(message, RepairRequest):
            self.invalidations.repairs.on_repair_request(message)
        elif isinstance(message, RepairUnavailable):
            self.invalidations.repairs.on_lost(message, now)
        elif isinstance(message, Streams):
            self.invalidations.repairs.on_streams(message, now)
        else:
            self._exchange(message, now)

    def _apply(self, delta: NodeDelta, now: float) -> bool:
        changes = self.nodes.apply(delta, now)
        self._effects.extend(Changed(node, key, value) for node, key, value in changes)
        return bool(changes)

    def _on_digest(self, digest: Digest, now: float) -> None:
        self._check_own_position(digest.positions, now)
        self._send_deltas(digest.sender, self.nodes.behind_in(digest.positions, now), now)
        if digest.answer > 0:
            positions = self.nodes.wanted(digest.positions)
            if digest.answer > 1:
                positions += self.nodes.unnamed(digest.positions, now, self._digest_bytes - positions_bytes(positions))
            if positions:
                self._send([digest.sender], Digest(self.name, min(digest.answer, 2) - 1, positions))

    def _check_own_position(self, positions: tuple[Position, ...], now: float) -> None:
        for position in positions:
            if position.node == self.name:
                self.nodes.reconcile_own_generation(position.generation, position.floor, now)

    def _send_deltas(self, to: str, lacking: list[tuple[NodeState, Position | None]], now: float) -> None:
        packets, left = pack(lacking, PACKET_BYTES - 16, self.config.packets)
        for deltas in packets:
            self._send([to], Delta(tuple(deltas)))
        large = [(state, position) for state, position in lacking if state in left and state.delta_for(position, PACKET_BYTES - 16) is None]
        if large:
            self._stream(to, large)

    def _stream(self, to: str, lacking: list[tuple[NodeState, Position | None]]) -> None:
        budget = self.config.stream_bytes
        deltas: list[NodeDelta] = []
        for state, position in lacking:
            delta = state.delta_for(position, budget)
            if delta is not None:
                deltas.append(delta)
                budget -= delta_bytes(delta)
        if deltas:
            self._effects.append(SendStream(to, encode(Exchange(tuple(deltas), sender=self.name))))

    # -- push/pull and streams

    def _push_pull(self, now: float, item: PushPullIn) -> None:
        try:
            message = decode(item.payload)
        except UnreadableError:
            self.unreadable += 1
            return
        if not isinstance(message, Exchange):
            self.unreadable += 1
            return
        if item.join and not self.met and not self._is_newcomer(message):
            self.invalidations.adopt(message.streams, now)
        self.met = True
        self._exchange(message, now)

    def _is_newcomer(self, message: Exchange) -> bool:
        """Whether the sender started after this agent and knows nobody else. Then it is the one that joins, although it did not dial."""
        others = [position for position in message.digest if position.node != self.name]
        return len(others) == 1 and others[0].node == message.sender and others[0].generation > self.invalidations.own.generation

    def _exchange(self, message: Exchange, now: float) -> None:
        for delta in message.deltas:
            self._apply(delta, now)
        for position in message.streams:
            self.invalidations.learn(position, now, message.sender)
        if message.digest and message.sender and message.sender != self.name:
            self._check_own_position(message.digest, now)
            self._stream(message.sender, self.nodes.behind_in(message.digest, now) + self.nodes.unknown_to(message.digest, now))

    def _send(self, to: list[str], message: Message) -> None:
        self._effects.append(SendPacket(tuple(to), encode(message)))
