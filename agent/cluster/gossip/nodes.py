"""The local copy of every node's state, synchronized by exchanging digests and deltas.

An agent sends a random peer a digest of recently changed nodes, newest first, plus a rotating slice of the rest. The peer sends what
the agent lacks and requests what it lacks itself. A departed node stops being propagated after half its grace period. After the full
period it is forgotten and not relearned from peers.

Deltas use up to four 1,200-byte packets, and larger values go over TCP. Urgent keys are also pushed to four members at once, and broadcast.
Tombstones are kept for 600 s, and a member that is further behind resynchronizes from version 0. A restart begins a new generation, and a
departed member's grace period is 120 s.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from sys import intern

from msgspec import Struct

from agent.cluster.gossip.messages import NUMBER_MAX, NodeDelta, Position, item_bytes
from agent.cluster.gossip.state import NodeState

COLD_BYTES = 300
"""Digest space for about ten nodes without recent changes. At 1,000 nodes, every agent lists each one about every 50 s."""


class Limits(Struct, frozen=True):
    """Limits on gossiped state, in seconds and bytes."""

    nodes_max: int = 5_000
    """Tracked nodes. Further ones are refused and counted."""
    keys_max: int = 256
    """Keys of one node, tombstones included."""
    value_bytes_max: int = 4_096
    key_bytes_max: int = 200
    tombstone_grace: float = 600.0
    """How long to keep tombstones. A peer that is away longer must refill that node's state from scratch."""
    node_grace: float = 120.0
    """How long to keep a departed node."""
    hot: float = 6.0
    """A node that changed within this time is named in every digest."""


NodeChange = tuple[str, str, bytes | None]
"""(node, key, new value or None if deleted)."""


class Nodes:
    """The state of all nodes, including the local one."""

    def __init__(self, name: str, generation: int, limits: Limits, now: float) -> None:
        self.name = name
        self.limits = limits
        self.own = NodeState(name, generation, now)
        self.by_name: dict[str, NodeState] = {name: self.own}
        self._live: set[str] = {name}
        self._forgotten: dict[str, tuple[int, float]] = {}
        self._cursor = ""
        self._by_change: dict[str, NodeState] = {name: self.own}
        """Ordered by last change, newest last."""
        self._names = [name]
        """Sorted, for the rotating slice."""

    # -- members

    def member_up(self, name: str) -> None:
        """Mark a node as live."""
        self._live.add(name)
        state = self.by_name.get(name)
        if state is not None:
            state.absent_since = -1.0

    def member_gone(self, name: str, now: float) -> None:
        """Mark a node as departed or failed."""
        self._live.discard(name)
        state = self.by_name.get(name)
        if state is not None and state.absent_since < 0.0 and state is not self.own:
            state.absent_since = now

    def housekeep(self, now: float) -> list[str]:
        """Collect tombstones and remove expired nodes. Return the removed names."""
        forgotten: list[str] = []
        for name, state in sorted(self.by_name.items()):
            state.collect(now - self.limits.tombstone_grace)
            if state.absent_since >= 0.0 and now - state.absent_since > self.limits.node_grace:
                forgotten.append(name)
                self._forgotten[name] = (state.generation, now)
        for name in forgotten:
            del self.by_name[name], self._by_change[name], self._names[bisect_left(self._names, name)]
        for name, (_, at) in list(self._forgotten.items()):
            if now - at > 2 * self.limits.node_grace or len(self._forgotten) > self.limits.nodes_max:
                del self._forgotten[name]
        return forgotten

    # -- sending

    def _shareable(self, state: NodeState, now: float) -> bool:
        return state.absent_since < 0.0 or now - state.absent_since < self.limits.node_grace / 2

    def _newest_first(self, now: float) -> Iterator[NodeState]:
        for state in reversed(self._by_change.values()):
            if self._shareable(state, now):
                yield state

    def _touch(self, state: NodeState) -> None:
        self._by_change[state.name] = self._by_change.pop(state.name)

    def digest(self, now: float, budget: int) -> tuple[Position, ...]:
        """Return the positions that start an exchange: our own, recent changes (newest first), then a slice of the rest."""
        named = {self.name: self.own.position()}
        budget -= position_bytes(self.name)
        for state in self._newest_first(now):
            budget_after = budget - position_bytes(state.name)
            if now - state.changed_at > self.limits.hot or budget_after < COLD_BYTES:
                break
            if state is not self.own:
                named[state.name] = state.position()
                budget = budget_after
        budget = min(budget, COLD_BYTES)
        start = bisect_right(self._names, self._cursor)
        for index in range(len(self._names)):
            name = self._names[(start + index) % len(self._names)]
            state = self.by_name[name]
            if name not in named and self._shareable(state, now):
                budget -= position_bytes(name)
                if budget < 0:
                    break
                named[name] = state.position()
                self._cursor = name
        return tuple(named.values())

    def unnamed(self, theirs: Iterable[Position], now: float, budget: int) -> tuple[Position, ...]:
        """Return the positions of recently changed nodes that the peer's digest omits, newest first."""
        named = {position.node for position in theirs}
        positions: list[Position] = []
        for state in self._newest_first(now):
            if now - state.changed_at > self.limits.hot:
                break
            if state.name not in named:
                budget -= position_bytes(state.name)
                if budget < 0:
                    break
                positions.append(state.position())
        return tuple(positions)

    def positions(self, now: float) -> tuple[Position, ...]:
        """Return all positions, for sending over a stream."""
        return tuple(state.position() for state in self._newest_first(now))

    def behind_in(self, theirs: Iterable[Position], now: float) -> list[tuple[NodeState, Position | None]]:
        """Return the digest's nodes on which the peer is behind, newest first."""
        found: list[tuple[NodeState, Position | None]] = []
        for position in theirs:
            state = self.by_name.get(position.node)
            if state is not None and self._shareable(state, now):
                if (position.generation, position.floor) < (state.generation, state.floor):
                    found.append((state, position))
        found.sort(key=lambda pair: (-pair[0].changed_at, pair[0].name))
        return found

    def unknown_to(self, theirs: Iterable[Position], now: float) -> list[tuple[NodeState, Position | None]]:
        """Return the nodes missing from the peer's full digest, newest first."""
        named = {position.node for position in theirs}
        return [(state, None) for state in self._newest_first(now) if state.name not in named]

    def wanted(self, theirs: Iterable[Position]) -> tuple[Position, ...]:
        """Return our positions for the digest's nodes on which we are behind."""
        wants: list[Position] = []
        for position in theirs:
            state = self.by_name.get(position.node)
            if state is None:
                if self._may_add(position.node, position.generation):
                    wants.append(Position(position.node, 0, 0, 0))
            elif state is not self.own and (state.generation, state.floor) < (position.generation, position.floor):
                wants.append(state.position())
        return tuple(wants)

    # -- receiving

    def apply(self, delta: NodeDelta, now: float) -> list[NodeChange]:
        """Apply a delta if it is within the limits, and return the changes."""
        if delta.node == self.own.name:
            self.reconcile_own_generation(delta.generation, delta.have, now)
            return []
        state = self.by_name.get(delta.node)
        if not self._within_bounds(state, delta):
            return []
        if state is None:
            if not self._may_add(delta.node, delta.generation):
                return []
            name = intern(delta.node)  # shared with membership and three tables here
            state = self.by_name[name] = self._by_change[name] = NodeState(name, delta.generation, now)
            insort(self._names, name)
            if delta.node not in self._live:
                state.absent_since = now
        floor = state.floor
        changes = [(delta.node, key, value) for key, value in state.apply(delta, now)]
        if changes or state.floor != floor:
            self._touch(state)
        return changes

    def put(self, key: str, value: bytes | None, now: float) -> bool:
        """Set or delete a local key, and return whether it changed."""
        if not self.own.put(key, value, now):
            return False
        self._touch(self.own)
        return True

    def reconcile_own_generation(self, generation: int, floor: int, now: float) -> None:
        """Raise our generation if a peer is ahead of our own state, which means that a restart did not raise it."""
        if (generation, floor) > (self.own.generation, self.own.floor) and generation < NUMBER_MAX:
            self.own.advance_generation(generation + 1, now)

    def _may_add(self, name: str, generation: int) -> bool:
        if len(self.by_name) >= self.limits.nodes_max:
            return False
        forgotten = self._forgotten.get(name)
        return forgotten is None or generation > forgotten[0] or name in self._live

    def _within_bounds(self, state: NodeState | None, delta: NodeDelta) -> bool:
        limits = self.limits
        for item in delta.items:
            if len(item.key.encode()) > limits.key_bytes_max or (item.value is not None and len(item.value) > limits.value_bytes_max):
                return False
            if not delta.after < item.version <= delta.upto:
                return False
        if delta.upto > delta.have or len(delta.node) > 255:
            return False
        held = state.items.keys() if state is not None and state.generation == delta.generation else set()
        return len(held | {item.key for item in delta.items}) <= limits.keys_max


def position_bytes(name: str) -> int:
    """Return an upper bound on a position's encoded size."""
    return 20 + len(name.encode())


def positions_bytes(positions: Iterable[Position]) -> int:
    """Return an upper bound on the positions' total encoded size."""
    return sum(position_bytes(position.node) for position in positions)


def pack(found: list[tuple[NodeState, Position | None]], budget: int, packets_max: int) -> tuple[list[list[NodeDelta]], list[NodeState]]:
    """Group deltas into packets. Also return the nodes left over because of `packets_max` or an oversized item."""
    packets: list[list[NodeDelta]] = []
    left: list[NodeState] = []
    remaining = 0
    for state, position in found:
        delta = state.delta_for(position, remaining) if packets else None
        if delta is None or delta.upto < state.floor:
            if len(packets) >= packets_max:
                if delta is None:
                    left.append(state)
                    continue
            else:
                delta = state.delta_for(position, budget)
                if delta is None:
                    if not state.refilling:
                        left.append(state)
                    continue
                packets.append([])
                remaining = budget
        if delta is not None:
            packets[-1].append(delta)
            remaining -= delta_bytes(delta)
    return packets, left


def delta_bytes(delta: NodeDelta) -> int:
    """Return an upper bound on a delta's encoded size."""
    return 48 + len(delta.node.encode()) + sum(item_bytes(item) for item in delta.items)
