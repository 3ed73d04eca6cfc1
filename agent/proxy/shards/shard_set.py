"""The data path's view of a shard set: ownership, requests waiting for a newer map, and in-flight requests for local slices.

Agents exchange shard information in the `X-Pilotfish-Shard` header:

- On a request, the key's slot and its generation in the sender's map: ``carts;slot=12;generation=12``.
- On a relayed request, also the map's version and the client: ``carts;slot=12;generation=12;version=14;client=10.0.0.7;caller=ID;https=1``.
  If the plugins have run, it ends with ``;token=…;verdict=…`` (`agent.proxy.plugins.verdict`).
- On a 421 response, the redirect: ``carts;version=14;start=0;end=66;generation=14;owner=10.0.0.2:15006``. The owner is omitted while the
  slice is unassigned.
- To the application, the fencing token: ``carts;slot=12;generation=12``.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.core.placement.poison_keys import SUSPECTS_MAX
from agent.core.placement.slots import SLOTS, slot_of
from agent.core.placement.table import Shard, SlotTable
from agent.proxy.interfaces import ShardRequest, ShardTicket
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.routing.keys import KeySource

FIELD: Final = b"X-Pilotfish-Shard"
OWNERS: Final = "shard_owners"
"""The service through which an agent relays requests to the other instances of its application."""
WAITING_MAX: Final = 1024
"""Maximum requests per shard set that wait for a hand-over. Further requests get 503."""
HOLD_S: Final = 10.0
"""The default wait for a hand-over, until a map specifies one."""


def never() -> float:
    """Return the lease expiry of an agent that has no lease."""
    return 0.0


class CutOff:
    """A request that may have crashed the owner at `address`. `at` is monotonic time."""

    def __init__(self, at: float, slot: int, address: str) -> None:
        self.at = at
        self.slot = slot
        self.address = address


class ShardSet:
    """The state of one shard set. A newer map replaces `table` atomically."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.left = ""
        """The set that this one had joined for a rollout. Its keys have other owners now."""
        self.table: SlotTable | None = None
        self.affinity = False
        self.exclusive = False
        self.keeps = False
        self.map_unreadable = False
        """The latest map was unreadable, so slices owned under the previous one may have moved."""
        self.canary: tuple[str, ...] = ()
        """The addresses of the owners that run a rollout's new version."""
        self.hold_s = HOLD_S
        self.drain_s = HOLD_S
        self.lease_until: Callable[[], float] = never
        """Returns the monotonic time until which this agent may serve exclusive slices."""
        self.register_owner: Callable[[str], None] | None = None
        """Registers an owner's address that no map has listed yet."""
        self.in_flight: dict[ShardRequest, None] = {}
        """Requests being forwarded to an owner, in arrival order (`agent.proxy.shards.forward`)."""
        self.waiting = 0
        self.tickets: dict[ShardTicket, None] = {}
        """In-flight local requests, oldest first (`agent.proxy.shards.ticket`). In affinity mode, only WebSockets."""
        self.relayed_sockets: dict[object, None] = {}
        """WebSockets being relayed to an owner (`agent.proxy.shards.relay`)."""
        self.source = ""
        """The address from which to relay, if not the default."""
        self.cut_off: deque[CutOff] = deque(maxlen=SUSPECTS_MAX)
        """The latest requests that the local application began and did not finish."""
        self.resets: deque[CutOff] = deque(maxlen=SUSPECTS_MAX)
        """The latest requests that lost their connection to an owner's agent."""
        self.counts: dict[int, int] = {}
        """Requests by slot since the counts were last collected."""
        self.redirected = 0
        self.held = 0
        self.refused = 0
        self.cut = 0

    def install(self, table: SlotTable) -> None:
        """Install a newer map and reroute waiting requests.

        In-flight local requests are aborted if their slice was reassigned without a hand-over, as happens when an owner is presumed dead.
        """
        before, self.table = self.table, table
        if before is not None and self.exclusive:
            for ticket in list(self.tickets):
                old, new = before.of_slot[ticket.slot], table.of_slot[ticket.slot]
                may_have_been_away = ticket.is_suspended and (not new.mine or (new.generation != old.generation and not new.leaving))
                if may_have_been_away or (old.mine and not new.mine and not old.leaving):
                    ticket.cut("the shard was reassigned because this agent was unreachable for too long")
        for number, request in enumerate(list(self.in_flight)):
            request.on_new_map(number)

    def may_serve(self, shard: Shard, now: float) -> bool:
        """Return whether the local application may serve the slice now."""
        if self.affinity:
            return True
        if not shard.mine or shard.leaving:
            return False
        if not self.exclusive:
            return True
        until = self.lease_until()
        # An owner that keeps its slices past lease expiry still needs an initial lease: a map loaded from disk at start-up may list slices
        # that it has since released.
        return not self.map_unreadable and (now < until or (self.keeps and until > 0.0))

    def is_leaving(self, slot: int) -> bool:
        """Return whether the slot is being handed over."""
        return self.table is not None and slot >= 0 and self.table.of_slot[slot].leaving

    def table_shards(self) -> list[Shard]:
        """Return the map's slices, or an empty list without a map."""
        return self.table.shards if self.table is not None else []

    def busy(self) -> list[int]:
        """Return the exclusive slots that no longer accept local requests but still have some in flight."""
        if not self.exclusive:
            return []
        table = self.table
        found: set[int] = set()
        for ticket in self.tickets:
            slot = ticket.slot
            if table is None or not table.of_slot[slot].mine or table.of_slot[slot].leaving:
                found.add(slot)
        return sorted(found)

    def learn(self, version: int, start: int, end: int, generation: int, address: str) -> bool:
        """Apply a redirect from an owner's agent. Returns True if it is newer than the local map."""
        table = self.table
        if table is None or version <= table.version or not 0 <= start < end <= SLOTS or generation <= table.of_slot[start].generation:
            return False
        if self.register_owner is not None:
            self.register_owner(address)
        table.of_slot[start:end] = [Shard(start, end, [], [address], generation, leaving=False, mine=False)] * (end - start)
        return True


class ShardUse:
    """A service's role in a shard set. `owner` means that the service is this agent's own application."""

    def __init__(self, shards: ShardSet, places: tuple[str, ...], cluster: Cluster, owner: bool) -> None:
        self.shards = shards
        self.places = places
        self.by_client = "client" in places
        self.key = KeySource(places[: places.index("client")] if self.by_client else places)  # every request has a client
        self.cluster = cluster
        self.owner = owner
        self._known: dict[str, Endpoint] = {}
        self._known_of: list[Endpoint] = []

    def slot(self, head: RequestHead, client: bytes) -> int:
        """Return the slot of the request's key, or -1 without a key.

        Only the first agent sees the client's address, so the owner's agent trusts the forwarded slot for client keys.
        """
        table = self.shards.table
        key = self.key.as_sent(head) if table is not None and table.keys == "raw" else self.key.of(head)
        if key is not None:
            return slot_of(key)
        if not self.by_client:
            return -1
        header = ShardHeader(head.get(b"x-pilotfish-shard") or b"") if self.owner and head.flags & f.SHARD else None
        if header is not None and header.name == self.shards.name and 0 <= header.slot < SLOTS:
            return header.slot
        return slot_of(client)

    def serves(self, head: RequestHead, slot: int, now: float) -> bool:
        """Return whether the local application may serve the request now."""
        table = self.shards.table
        return table is not None and self.shards.may_serve(table.of_slot[slot], now) and not self.is_held(head)

    def is_held(self, head: RequestHead) -> bool:
        """Return whether the request's key is about to get another slot, because the set changes how it hashes keys."""
        table = self.shards.table
        return table is not None and table.keys == "held" and self.key.as_sent(head) != self.key.of(head)

    def endpoint(self, address: str) -> Endpoint | None:
        """Return the cluster's endpoint with this address."""
        if self._known_of is not self.cluster.endpoints:
            self._known_of = self.cluster.endpoints
            self._known = {endpoint.address: endpoint for endpoint in self._known_of}
        return self._known.get(address)

    def other_version(self, shifted_to: dict[str, str]) -> tuple[Endpoint, ...]:
        """Return the owners that a request without a key should avoid, because a rollout's split has chosen its version."""
        canary = self.shards.canary
        if not canary:
            return ()
        is_canary = self.cluster.name in shifted_to.values()
        return tuple(endpoint for endpoint in self.cluster.endpoints if (endpoint.address in canary) != is_canary)


class ShardHeader:
    """A parsed X-Pilotfish-Shard value. Missing or invalid numbers are -1."""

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
        self.client: bytes | None = found.get(b"client")
        self.caller = found.get(b"caller", b"").decode("latin-1")
        self.is_https = b"https" in found
        self.token = found.get(b"token", b"")
        self.verdict = found.get(b"verdict", b"")


def _number(found: dict[bytes, bytes], name: bytes) -> int:
    value = found.get(name, b"")
    return int(value) if value.isdigit() and len(value) < 19 else -1


def shard_header(shards: ShardSet, slot: int) -> bytes:
    """Return the X-Pilotfish-Shard value that redirects a sender or makes it wait."""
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
