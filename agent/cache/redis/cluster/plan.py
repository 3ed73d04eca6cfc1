"""Plans few slot migrations, heaviest first, within a budget and without harming any node.

It follows Slicer's weighted move (Adya et al., OSDI 2016). Rebalancing starts when a node deviates from its fair share by more than
the tolerance. It then continues to half the tolerance, so another plan is not needed soon, but only with slots of at least mean
weight, to avoid moving thousands of empty ones.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from agent.cache.redis.cluster.load import EMPTY, Measures, SlotLoad, weights
from agent.cache.redis.cluster.slots import SLOTS
from agent.cache.redis.cluster.units import size

CANDIDATES: Final = 24
"""Candidate slots compared for one move."""
PAIRS_MAX: Final = 32
"""Node pairs tried for one move. Later pairs would gain little."""
OVERSHOOT: Final = 1.5
"""A slot's maximum weight, relative to the weight that balances two nodes. At 2, they would only swap loads."""
SLOT_BYTES: Final = 1024
"""The fixed cost of a move, in bytes: a few round trips, and a write of every node's slot map."""
ROOM_SHARE: Final = 0.9
"""The fraction of a target's free memory that a plan may use."""


class Target(Struct, frozen=True):
    """A primary. `capacity` is its relative weight, and 0 drains it. `room` is its free memory in bytes, or None if unlimited."""

    id: str
    name: str
    capacity: float = 1.0
    room: int | None = None


class Rules(Struct, frozen=True):
    """How far from its fair share a node may be, and how much a plan may move at most."""

    tolerance: float = 0.1
    slots_max: int = SLOTS
    bytes_max: int | None = None
    measures: Measures = Measures()


class Move(Struct, frozen=True):
    """A slot migration between two node IDs. `share` is the slot's fraction of the cluster's load."""

    slot: int
    source: str
    target: str
    share: float
    keys: int
    bytes: int
    ops: float


class NodeLoad(Struct, frozen=True):
    """A node's load before or after a plan. `fair` is its target share, and `over` its relative deviation from that."""

    id: str
    name: str
    slots: int
    keys: int
    bytes: int
    ops: float
    share: float
    fair: float

    @property
    def over(self) -> float:
        return self.share / self.fair - 1.0 if self.fair else (1.0 if self.slots else 0.0)


class SlotMovePlan(Struct, frozen=True):
    """`reasons` explains the plan. The imbalance is the largest deviation of a node from its fair share."""

    moves: tuple[Move, ...]
    before: tuple[NodeLoad, ...]
    after: tuple[NodeLoad, ...]
    reasons: tuple[str, ...]

    @property
    def imbalance_before(self) -> float:
        return max((abs(node.over) for node in self.before), default=0.0)

    @property
    def imbalance_after(self) -> float:
        return max((abs(node.over) for node in self.after), default=0.0)

    @property
    def bytes(self) -> int:
        return sum(move.bytes for move in self.moves)

    @property
    def keys(self) -> int:
        return sum(move.keys for move in self.moves)


def plan(
    owners: Sequence[str],
    loads: Mapping[int, SlotLoad],
    targets: Sequence[Target],
    rules: Rules | None = None,
    pinned: frozenset[int] = frozenset(),
) -> SlotMovePlan:
    """Plan deterministically, given each slot's owner ID. Raises ValueError if no target has capacity.

    `pinned` slots (open, disputed or with an oversized key) stay in place, as do those of nodes outside `targets`.
    """
    if not any(target.capacity > 0 for target in targets):
        raise ValueError("no node is left to take slots")
    return _Planner(owners, loads, targets, rules or Rules(), pinned).run()


class _Planner:
    def __init__(
        self, owners: Sequence[str], loads: Mapping[int, SlotLoad], targets: Sequence[Target], rules: Rules, pinned: frozenset[int]
    ) -> None:
        self.loads = loads
        self.rules = rules
        self.targets = {target.id: target for target in sorted(targets, key=lambda one: (one.name, one.id))}
        self.weight = weights(loads, rules.measures)
        self.owners = list(owners)
        self.moves: list[Move] = []
        self.reasons: list[str] = []
        self.bytes_left = rules.bytes_max
        self.room = {id_: target.room for id_, target in self.targets.items()}
        self.load = dict.fromkeys(self.targets, 0.0)
        for slot, owner in enumerate(self.owners):
            if owner in self.load:
                self.load[owner] += self.weight[slot]
        total = sum(self.load.values())
        capacity = sum(target.capacity for target in self.targets.values())
        self.fair = {id_: total * target.capacity / capacity for id_, target in self.targets.items()}
        # Each node's movable slots, lightest first.
        self.movable: dict[str, list[tuple[float, int]]] = {id_: [] for id_ in self.targets}
        for slot, owner in enumerate(self.owners):
            if owner in self.movable and slot not in pinned:
                self.movable[owner].append((self.weight[slot], slot))
        for given in self.movable.values():
            given.sort()

    def run(self) -> SlotMovePlan:
        before = self._nodes()
        self._drain()
        self._even()
        self._explain(before)
        return SlotMovePlan(tuple(self.moves), before, self._nodes(), tuple(self.reasons))

    def _drain(self) -> None:
        for id_, target in self.targets.items():
            if target.capacity > 0:
                continue
            # Heaviest first, to the least loaded node, so the light slots at the end can even out the rest.
            for _, slot in reversed(list(self.movable[id_])):
                receivers = [other for other, one in self.targets.items() if one.capacity > 0 and self._fits(slot, other)]
                if not receivers or not self._affords(slot):
                    break
                self._move(slot, id_, min(receivers, key=lambda other: (self._over(other), self.targets[other].name)))
            left = sum(1 for owner in self.owners if owner == id_)
            if left:
                self.reasons.append(
                    f"{target.name} keeps {left} slots: they are pinned, or exceed the budget or the other nodes' free memory"
                )

    def _even(self) -> None:
        taking = [id_ for id_, target in self.targets.items() if target.capacity > 0]
        worst = max((abs(self._over(id_)) for id_ in taking), default=0.0)
        if worst <= self.rules.tolerance:
            if not self.moves:
                self.reasons.append(f"every node is within {self.rules.tolerance:.0%} of its fair share")
            return
        mean = sum(self.load.values()) / SLOTS * (1.0 - 1e-9)
        while (worst := max(abs(self._over(id_)) for id_ in taking)) > self.rules.tolerance / 2:
            step = self._best(taking)
            if step is None or (worst <= self.rules.tolerance and self.weight[step[0]] < mean):
                break
            self._move(*step)

    def _best(self, taking: Sequence[str]) -> tuple[int, str, str] | None:
        """The first useful move, trying pairs from the most to the least loaded node."""
        if len(self.moves) >= self.rules.slots_max:
            return None
        by_load = sorted(taking, key=lambda id_: (-self._over(id_), self.targets[id_].name))
        tried = 0
        for source in by_load:
            if not self.movable[source]:
                continue
            for target in reversed(by_load):
                if target == source or self._over(target) >= self._over(source) or tried >= PAIRS_MAX:
                    break
                tried += 1
                slot = self._choose(source, target)
                if slot is not None:
                    return slot, source, target
        return None

    def _choose(self, source: str, target: str) -> int | None:
        """The slot with the best gain per byte, among the heaviest within OVERSHOOT."""
        movable = self.movable[source]
        gap = self._over(source) - self._over(target)
        even = gap / (1.0 / self.fair[source] + 1.0 / self.fair[target])
        end = bisect_left(movable, (even * OVERSHOOT, SLOTS))
        best: tuple[float, float, int] | None = None
        for weight, slot in movable[max(0, end - CANDIDATES) : end]:
            if not self._fits(slot, target) or not self._affords(slot):
                continue
            evened = weight if weight <= even else 2 * even - weight
            rank = (evened / (SLOT_BYTES + self.loads.get(slot, EMPTY).bytes), weight, -slot)
            if best is None or rank > best:
                best = rank
        return -best[2] if best is not None else None

    def _over(self, id_: str) -> float:
        fair = self.fair[id_]
        return self.load[id_] / fair - 1.0 if fair else 0.0

    def _fits(self, slot: int, target: str) -> bool:
        room = self.room[target]
        return room is None or self.loads.get(slot, EMPTY).bytes <= room * ROOM_SHARE

    def _affords(self, slot: int) -> bool:
        if len(self.moves) >= self.rules.slots_max:
            return False
        return self.bytes_left is None or self.loads.get(slot, EMPTY).bytes <= self.bytes_left

    def _move(self, slot: int, source: str, target: str) -> None:
        load = self.loads.get(slot, EMPTY)
        weight = self.weight[slot]
        self.moves.append(Move(slot, source, target, weight, load.keys, load.bytes, load.ops))
        self.owners[slot] = target
        self.load[source] -= weight
        self.load[target] += weight
        movable = self.movable[source]
        del movable[bisect_left(movable, (weight, slot))]  # not added to the target's, so a slot moves only once
        if self.bytes_left is not None:
            self.bytes_left -= load.bytes
        room = self.room[target]
        if room is not None:
            self.room[target] = room - load.bytes

    def _nodes(self) -> tuple[NodeLoad, ...]:
        slots: dict[str, list[int]] = {id_: [] for id_ in self.targets}
        for slot, owner in enumerate(self.owners):
            if owner in slots:
                slots[owner].append(slot)
        found = []
        for id_, target in self.targets.items():
            loads = [self.loads[slot] for slot in slots[id_] if slot in self.loads]
            totals = (sum(load.keys for load in loads), sum(load.bytes for load in loads), sum(load.ops for load in loads))
            share = sum(self.weight[slot] for slot in slots[id_])
            found.append(NodeLoad(id_, target.name, len(slots[id_]), *totals, share, self.fair[id_]))
        return tuple(found)

    def _explain(self, before: Sequence[NodeLoad]) -> None:
        after = self._nodes()
        if self.moves:
            share = sum(move.share for move in self.moves)
            total_bytes, keys = sum(move.bytes for move in self.moves), sum(move.keys for move in self.moves)
            summary = f"{len(self.moves)} slots move, {share:.1%} of the load, {keys} keys" + (
                f", about {size(total_bytes)}" if total_bytes else ""
            )
            furthest = max(before, key=lambda node: abs(node.over))
            self.reasons.insert(0, f"{furthest.name} carries {furthest.share:.1%} of the load; its fair share is {furthest.fair:.1%}")
            self.reasons.insert(1, summary)
        for slot, weight in sorted(enumerate(self.weight), key=lambda pair: (-pair[1], pair[0]))[:4]:
            owner = self.owners[slot]
            if owner in self.targets and self.targets[owner].capacity > 0 and weight > self.fair[owner]:
                self.reasons.append(
                    f"slot {slot} alone carries {weight:.1%}, more than the fair share of {self.targets[owner].name}: moving it "
                    "cannot help; its hottest or largest key must be split or replicated"
                )
        left = max((abs(node.over) for node in after if node.fair), default=0.0)
        if left > self.rules.tolerance and self.moves:
            self.reasons.append(f"{left:.0%} imbalance remains: {self._why_not_more()}")
        elif left > self.rules.tolerance:
            self.reasons.append(f"{left:.0%} imbalance, and no move helps: {self._why_not_more()}")

    def _why_not_more(self) -> str:
        if len(self.moves) >= self.rules.slots_max:
            return f"the budget of {self.rules.slots_max} slots is used up"
        if (
            self.bytes_left is not None
            and self.rules.bytes_max is not None
            and any(self.loads.get(slot, EMPTY).bytes > self.bytes_left for given in self.movable.values() for _, slot in given)
        ):
            return f"the budget of {size(self.rules.bytes_max)} allows no further slot"
        if any(room is not None for room in self.room.values()):
            return "no slot is small enough, or the less loaded nodes lack free memory (maxmemory)"
        return "every candidate slot is pinned or would overload its target"
