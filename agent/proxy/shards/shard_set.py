"""A shard set as one agent's data path has it: who owns what, what waits for a newer map, what of its own slices is under way.

Agents tell each other of shards in a field of their own, `X-Pilotfish-Shard`:

- with a request, the slot of its key and the map that the sender went by: ``carts;slot=12;generation=12``;
- with the answer 421 to it, where to go instead: ``carts;version=14;start=0;end=66;generation=14;owner=10.0.0.2:15006``, without an owner
  where nobody has the slice just now;
- to the application, its fencing token: ``carts;slot=12;generation=12``.
"""

from collections.abc import Callable
from typing import Any, Final

from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.core.placement.slots import SLOTS, slot_of
from agent.core.placement.table import Shard, SlotTable
from agent.core.routing.cluster import Cluster
from agent.core.routing.endpoint import Endpoint
from agent.core.routing.keys import KeySource

FIELD: Final = b"X-Pilotfish-Shard"
WAITING_MAX: Final = 1024
"""Requests of a set that wait for a slice between owners; more are answered 503."""
HOLD_S: Final = 10.0
"""How long they wait while no map has said otherwise."""


def never() -> float:
    """The lease of an agent that has none."""
    return 0.0


class ShardSet:
    """`table` is a cell: a newer map takes its place at once."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.table: SlotTable | None = None
        self.affinity = False
        self.exclusive = False
        self.keeps = False
        self.doubtful = False
        """The latest map could not be read: what this agent owned by the one before may be another's."""
        self.hold_s = HOLD_S
        self.drain_s = HOLD_S
        self.lease_until: Callable[[], float] = never
        """Monotonic seconds until which this agent may serve what is exclusive."""
        self.meet: Callable[[str], None] | None = None
        """Makes an owner known that no map has named yet."""
        self.flying: dict[Any, None] = {}
        """Requests on their way to an owner (agent.proxy.shards.forward), in the order that they came."""
        self.waiting = 0
        self.tickets: dict[Any, None] = {}
        """Requests that this agent's instance answers for slices that are exclusive (agent.proxy.shards.ownership)."""
        self.counts: dict[int, int] = {}
        """Requests by slot since somebody last took them."""
        self.redirected = 0
        self.held = 0
        self.refused = 0
        self.cut = 0

    def install(self, table: SlotTable) -> None:
        """A newer map. What waits for one looks again; what is under way here for a slice that was taken away unasked, as from one who is
        dead, ends at once."""
        before, self.table = self.table, table
        if before is not None and self.exclusive:
            for ticket in list(self.tickets):
                if not table.of_slot[ticket.slot].mine and not before.of_slot[ticket.slot].leaving:
                    ticket.cut("the shard was reassigned because this agent was unreachable for too long")
        for number, request in enumerate(list(self.flying)):
            request.on_new_map(number)

    def may_serve(self, shard: Shard, now: float) -> bool:
        """Whether this agent's instance answers for the slice now."""
        if self.affinity:
            return True
        if not shard.mine or shard.leaving:
            return False
        if not self.exclusive:
            return True
        until = self.lease_until()
        # Who is kept needs a lease once: a map from the disk of an agent that has just begun may be older than what it let go of.
        return not self.doubtful and (now < until or (self.keeps and until > 0.0))

    def table_shards(self) -> list[Shard]:
        """The slices of the map, where there is one."""
        return self.table.shards if self.table is not None else []

    def busy(self) -> list[int]:
        """Slots with requests under way here that it would take no more of."""
        table = self.table
        found: set[int] = set()
        for ticket in self.tickets:
            slot: int = ticket.slot
            if table is None or not table.of_slot[slot].mine or table.of_slot[slot].leaving:
                found.add(slot)
        return sorted(found)

    def learn(self, version: int, start: int, end: int, generation: int, address: str) -> bool:
        """An owner's agent says that a slice is elsewhere. True where that is news."""
        table = self.table
        if table is None or version <= table.version or not 0 <= start < end <= SLOTS or generation <= table.of_slot[start].generation:
            return False
        if self.meet is not None:
            self.meet(address)
        table.of_slot[start:end] = [Shard(start, end, [], [address], generation, False, False)] * (end - start)
        return True


class ShardUse:
    """One service's part in a shard set. owner: the service is this agent's own application."""

    def __init__(self, shards: ShardSet, places: tuple[str, ...], cluster: Cluster, owner: bool) -> None:
        self.shards = shards
        self.by_client = "client" in places
        self.key = KeySource(places[: places.index("client")] if self.by_client else places)  # every request has a client
        self.cluster = cluster
        self.owner = owner
        self._known: dict[str, Endpoint] = {}
        self._known_of: list[Endpoint] = []

    def slot(self, head: RequestHead, client: bytes) -> int:
        """The slot of a request's key; -1 where it has none. Whose client it is only the first agent sees: the owner's goes by its word."""
        key = self.key.of(head, b"")
        if key is not None:
            return slot_of(key)
        if not self.by_client:
            return -1
        said = Told(head.get(b"x-pilotfish-shard") or b"") if self.owner and head.flags & f.SHARD else None
        if said is not None and said.name == self.shards.name and 0 <= said.slot < SLOTS:
            return said.slot
        return slot_of(client)

    def endpoint(self, address: str) -> Endpoint | None:
        """The cluster's endpoint of that address."""
        if self._known_of is not self.cluster.endpoints:
            self._known_of = self.cluster.endpoints
            self._known = {endpoint.address: endpoint for endpoint in self._known_of}
        return self._known.get(address)


class Told:
    """A value of the field, taken apart. Numbers that are absent or none are -1."""

    def __init__(self, value: bytes) -> None:
        name, *parts = value.split(b";")
        self.name = name.decode("latin-1")
        found = dict(part.split(b"=", 1) for part in parts if b"=" in part)
        self.version = _number(found, b"version")
        self.generation = _number(found, b"generation")
        self.slot = _number(found, b"slot")
        self.start = _number(found, b"start")
        self.end = _number(found, b"end")
        self.owner = found.get(b"owner", b"").decode("latin-1")


def _number(found: dict[bytes, bytes], name: bytes) -> int:
    value = found.get(name, b"")
    return int(value) if value.isdigit() and len(value) < 19 else -1


def told(shards: ShardSet, slot: int) -> bytes:
    """What the field says to a sender that is to go elsewhere, or to wait."""
    table = shards.table
    if table is None:
        return shards.name.encode("latin-1") + b";version=0"
    shard = table.of_slot[slot]
    value = b"%b;version=%d;start=%d;end=%d;generation=%d" % (
        shards.name.encode("latin-1"),
        table.version,
        shard.start,
        shard.end,
        shard.generation,
    )
    if shard.addresses and not shard.mine and not shard.leaving:
        value += b";owner=" + shard.addresses[0].encode("latin-1")
    return value
