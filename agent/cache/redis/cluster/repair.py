"""Plans lossless repairs of open, unowned and disputed slots.

The owner of a MIGRATING slot redirects missing keys to the target, so finishing a migration is always safe, while undoing it is not
once the target may have new keys. A failover loses the MIGRATING or IMPORTING mark and hides moved keys, so finishing restores the
mark first.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import Struct

from agent.cache.redis.cluster.topology import IMPORTING, MIGRATING, Topology

FINISH: Final = "finish"
CLOSE: Final = "close"
SETTLE: Final = "settle"
BRING_HOME: Final = "bring_home"
ASSIGN: Final = "assign"
STUCK: Final = "stuck"


class Repair(Struct, frozen=True):
    """One step, by `kind`:

    - ``finish``: complete the migration from `node` to `other`.
    - ``close``: clear the mark on `node`; no keys had moved.
    - ``settle``: inform `node` that `other` owns the slot.
    - ``bring_home``: move stray keys from `node` to the owner `other`, whose copies win.
    - ``assign``: give the slot to `node`.
    - ``stuck``: no repair is possible, for the reason in `why`.
    """

    slot: int
    kind: str
    node: str
    other: str
    why: str


ORDER: Final = (ASSIGN, CLOSE, SETTLE, FINISH, BRING_HOME, STUCK)
"""An unowned slot stops the whole cluster, including migrations, and an owner refuses stray keys while its slot is migrating."""

Counts = Mapping[int, Mapping[str, int]]
"""Key counts by slot and primary ID."""


def slots_to_count(topology: Topology) -> list[int]:
    """The slots whose key counts `repairs` needs."""
    return sorted(_troubled(topology))


def repairs(topology: Topology, counts: Counts) -> list[Repair]:
    """The repairs in execution order."""
    found: list[Repair] = []
    given: dict[str, int] = {member.id: len(topology.slots_of(member.id)) for member in topology.serving()}
    for slot in slots_to_count(topology):
        held = {id_: keys for id_, keys in counts.get(slot, {}).items() if keys > 0 and id_ in given}
        owner = topology.owners[slot]
        if owner in given:
            found.extend(_Owned(topology, slot, owner, held).repairs())
        else:
            found.extend(_ownerless(topology, slot, held, given))
    return sorted(found, key=lambda one: ORDER.index(one.kind))


def _troubled(topology: Topology) -> set[int]:
    slots = {one.slot for _, one in topology.open()} | set(topology.disputed)
    down = {id_ for id_, member in topology.members.items() if member.failed}
    slots.update(slot for slot, owner in enumerate(topology.owners) if not owner or owner in down)
    return slots


def _ownerless(topology: Topology, slot: int, held: Mapping[str, int], given: dict[str, int]) -> Iterator[Repair]:
    owner = topology.owners[slot]
    marked = {id_ for id_, one in topology.open() if one.slot == slot}
    if owner and not topology.members[owner].failed:
        why = f"its owner {topology.name(owner)} is unreachable from here, but the cluster has not marked it failed"
        yield Repair(slot, STUCK, owner, "", why)
        return
    # An importer has only some keys. The failed owner has the rest, and would drop them if it returned to find the slot reassigned.
    holders = {id_: keys for id_, keys in held.items() if not owner or id_ not in marked}
    if holders:
        best = max(holders, key=lambda id_: (id_ in marked, holders[id_], id_))
        yield Repair(slot, ASSIGN, best, owner, "it holds the keys, and no live node owns the slot")
        for id_ in sorted(holders):
            if id_ != best:
                yield Repair(slot, BRING_HOME, id_, best, "the slot is being assigned to another node")
        given[best] += 1
    elif owner:
        name = topology.name(owner)
        yield Repair(slot, STUCK, owner, "", f"its owner {name} is unreachable and no other node has its keys: start it or fail it over")
    elif given:
        best = min(given, key=lambda id_: (given[id_], id_))
        yield Repair(slot, ASSIGN, best, "", "the slot is unowned and empty; this node has the fewest slots")
        given[best] += 1
    else:
        yield Repair(slot, STUCK, "", "", "no primary is reachable")


class _Owned:
    """A slot whose owner is reachable."""

    def __init__(self, topology: Topology, slot: int, owner: str, held: Mapping[str, int]) -> None:
        self.topology = topology
        self.slot = slot
        self.owner = owner
        self.held = {id_: keys for id_, keys in held.items() if id_ != owner}
        self.marks = {id_: one for id_, one in topology.open() if one.slot == slot}
        serving = {member.id for member in topology.serving()}
        self.importers = [id_ for id_, one in self.marks.items() if one.state == IMPORTING and id_ != owner and id_ in serving]
        mark = self.marks.get(owner)
        self.leaving = mark is not None and mark.state == MIGRATING
        successor = topology.successor(mark.other) if mark is not None and self.leaving else None
        self.successor = successor.id if successor is not None and successor.id != owner and successor.id in serving else ""
        # The migration's target, if it is a known but unreachable member.
        self.lost = mark.other if mark is not None and self.leaving and not self.successor and mark.other in topology.members else ""

    def repairs(self) -> Iterator[Repair]:
        target = self._target()
        marked = sorted(set(self.marks) - {self.owner, target})
        for id_ in marked:
            if self.held.get(id_):
                yield self._repair(BRING_HOME, id_, target or self.owner, "another node owns the slot")
            elif self.marks[id_].state == IMPORTING:
                yield self._repair(CLOSE, id_, "", "it is marked as importing the slot but received no keys")
            else:
                yield self._repair(SETTLE, id_, self.owner, "it no longer owns the slot but still marks it as migrating")
        if target:
            yield self._repair(FINISH, self.owner, target, self._why(target))
        elif self.lost:
            name = self.topology.name(self.lost)
            why = f"keys may have moved to {name}, which is unreachable: start it, or CLUSTER FORGET it if it is permanently gone"
            yield self._repair(STUCK, self.owner, self.lost, why)
        elif self.owner in self.marks:
            yield self._repair(CLOSE, self.owner, "", "no keys were moved and no node is importing the slot")
        if self.slot in self.topology.disputed:
            yield from self._settle()

    def _target(self) -> str:
        """The node to finish the migration to, or an empty string if nothing has moved and the slot can be closed."""
        holders = [id_ for id_ in self.held if id_ == self.successor or id_ in self.importers or self.leaving]
        if holders:
            return max(holders, key=lambda id_: (id_ == self.successor, id_ in self.importers, self.held[id_], id_))
        return self.successor if self.successor in self.importers else ""

    def _why(self, target: str) -> str:
        if not self.leaving:
            return "the owner lost its migration state in a failover, so the moved keys are inaccessible"
        if target not in self.importers:
            return "the target lost its import state in a failover, so the moved keys are inaccessible"
        return "migration is in progress: finishing is safe under load, rolling back is not"

    def _settle(self) -> Iterator[Repair]:
        for member in self.topology.serving():
            seen = self.topology.views[member.id].owner(self.slot)
            if seen == self.owner or member.id == self.owner or member.id in self.marks:
                continue
            if self.held.get(member.id) and seen == member.id:
                why = f"{member.address} still claims the slot and holds keys in it: wait until it learns of the other owner"
                yield self._repair(STUCK, member.id, self.owner, why)
            else:
                yield self._repair(SETTLE, member.id, self.owner, "it reports a different owner")

    def _repair(self, kind: str, node: str, other: str, why: str) -> Repair:
        return Repair(self.slot, kind, node, other, why)
