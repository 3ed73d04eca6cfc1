"""Installs the coordinator's shard maps in the proxy, and reports this instance's shard state and load."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from agent.cluster.identity import advertised
from agent.core.host_port import join_address
from agent.fleet.control.core.sections import AppliedMap, UsedSet
from agent.fleet.discovery.messages import DeclaredShards
from agent.fleet.placement.document import STRENGTH, MapError, ShardMap, decode, table_of
from agent.fleet.placement.rates import Rates
from agent.fleet.shards.requests import OwnedRequests
from agent.proxy.addresses import parse_address
from agent.proxy.agent_state import AgentState
from agent.proxy.callers import caller_of
from agent.proxy.downstream.connection import ClientConnection
from agent.proxy.exchange import Exchange
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Service
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.shards.reconnect import UnkeyedSocket
from agent.proxy.shards.shard_set import OWNERS, ShardSet, ShardUse
from agent.proxy.shards.ticket import Ticket

if TYPE_CHECKING:
    from agent.fleet.control.client import ControlClient

APPLICATION: Final = "application"
LEARNED_MAX: Final = 256
"""Maximum owner addresses learned from other agents and not yet in a map."""
FIRST_MAP_S: Final = 10.0
"""How long a new agent reports not ready while it has no map."""
CONTACT_S: Final = 3.0
"""A replica of the coordinator that waits for a leader sends a message more often than this."""
RESETS_INTERVAL_S: Final = 2.0
"""Reset requests are reported within this time, before their owner is declared dead."""
HAND_OVER_S: Final = 10.0
"""How long a departing agent waits for others to take over its shards."""


def rekey_sockets(connections: list[object], use: ShardUse, requests: OwnedRequests, now: float) -> None:
    """Bring the application's open WebSockets under a shard key that was added or changed after they opened.

    Give each open WebSocket the slot of its current key. `requests` then closes those whose slot has another owner.
    """
    for connection in connections:
        if isinstance(connection, ClientConnection) and connection.exchange is not None:
            _rekey(connection.exchange, use)
    requests.on_new_map(now)


def _rekey(exchange: Exchange, use: ShardUse) -> None:
    follower = exchange.tunnel_filter
    if exchange.over or not isinstance(follower, Ticket | UnkeyedSocket):
        return
    slot = use.slot(exchange.head, caller_of(exchange))
    if slot < 0:
        return
    if isinstance(follower, UnkeyedSocket):
        Ticket(use.shards, slot, exchange).hold()
    elif follower.shards is use.shards:  # otherwise it ends when this agent leaves its set
        follower.slot = slot


class ShardSetState:
    """This agent's state for one shard set."""

    def __init__(self, name: str, now: float) -> None:
        self.name = name
        """As configured. `shards.name` differs while a rollout has joined the set to another."""
        self.shards = ShardSet(name)
        self.since = now
        self.map: ShardMap | None = None
        self.applied: AppliedMap | None = None
        """The last map that came from a policy."""
        self.requests = OwnedRequests(self.shards)
        self.rates = Rates(now)
        self.learned: list[str] = []
        self.last_reported: tuple[Any, ...] = ()
        """The state that last triggered an immediate report to the coordinator."""
        self.resets_reported_at = 0.0


class Sharding:
    """All shard sets of an agent."""

    def __init__(
        self,
        agent: AgentState,
        control: ControlClient | None,
        services: Callable[[], Mapping[str, Service]],
        declared: Callable[[], DeclaredShards | None],
    ) -> None:
        """`services` returns the configured services, including the application. `declared` returns the Service's declaration, if it
        applies."""
        self._agent = agent
        self._services = services
        self._declared = declared
        self.members: dict[str, ShardSetState] = {}
        self._used: dict[str, ShardSetState] = {}
        """By service."""
        self._socket_keying: tuple[ShardSet, tuple[str, ...], bool] | None = None
        """The set, key and `affinity` by which the application's open WebSockets were last placed."""
        self._control = control
        if self._control is not None:
            self._control.report("shards", self.read)
            self._control.report("shard_sets", self._used_sets)
            self._control.report("shard_resets", self._resets)

    # -- configuration

    def uses(self, clusters: Mapping[str, Cluster]) -> dict[str, ShardUse]:
        """Map each sharded service to its shard set, and subscribe to new sets."""
        found = {}
        self._used = {}
        for name, cluster in clusters.items():
            if (routing := cluster.service.shards) is not None:
                member = self._used[name] = self._member(routing.set)
                found[name] = ShardUse(member.shards, routing.key, cluster, name == APPLICATION)
        self.place()
        return found

    def _member(self, name: str) -> ShardSetState:
        member = self.members.get(name)
        control = self._control
        if member is None:
            member = self.members[name] = ShardSetState(name, self._agent.loop.time())
            member.shards.register_owner = partial(self._learn_owner, member)
            if control is not None:
                member.shards.lease_until = lambda: control.lease_until
                control.follow(f"shards/{name}", partial(self._apply_map, member))
        return member

    @property
    def is_owner(self) -> bool:
        return APPLICATION in self._used

    @property
    def waiting(self) -> str:
        """Why the agent is not ready, or empty. Requests would wait or fail without a map. Applies for at most `FIRST_MAP_S`."""
        now = self._agent.loop.time()
        configured = self._services()
        # A canary's set has no owners between rollouts. Its service has no hosts.
        has_lease = self._control is not None and self._control.lease_until > 0.0  # every map that exists precedes the first lease
        missing = {
            member.name
            for name, member in self._used.items()
            if name in configured and configured[name].shards is not None and member.map is None and now - member.since < FIRST_MAP_S
            if name == APPLICATION or configured[name].hosts or not has_lease
        }
        return f"waiting for the map of {', '.join(sorted(missing))}" if missing and self._control is not None else ""

    def place(self) -> None:
        """Give each service the owners' addresses as endpoints."""
        for name, member in self._used.items():
            if name != APPLICATION:
                self._update_endpoints(name, member)

    def _update_endpoints(self, service: str, member: ShardSetState) -> None:
        specs = []
        known = member.map.places if member.map is not None else ()
        zones = {place.address: place.zone for place in known if place.address}
        for address in [*zones, *(address for address in member.learned if address not in zones)]:
            where = parse_address(address)
            if where is not None:
                specs.append(EndpointSpec(where[0], where[1], 1, zones.get(address, ""), "", "shard map"))
        self._agent.sources[service].take_placed(specs)

    # -- WebSockets that are older than the key

    def on_upgraded(self, exchange: Exchange) -> None:
        policy, use = exchange.policy, self._agent.path.owned_shards
        if policy is None or policy.cluster.name != APPLICATION:
            return
        if exchange.tunnel_filter is None and exchange.head.upgrade.lower() == b"websocket":
            exchange.tunnel_filter = UnkeyedSocket()  # a Close frame can only be sent at a known boundary between messages
        if use is not None and (policy.shards is None or policy.shards.places != use.places):  # it changed during the handshake
            self._socket_keying = None

    def _follow_key(self, now: float) -> None:
        use = self._agent.path.owned_shards
        if use is None or use.shards.table is None:
            self._socket_keying = None
            return
        keying = (use.shards, use.places, use.shards.affinity)
        if keying != self._socket_keying:
            self._socket_keying = keying
            rekey_sockets(list(self._agent.path.connections), use, self._used[APPLICATION].requests, now)

    # -- from the coordinator

    def _apply_map(self, member: ShardSetState, document: bytes) -> None:
        """Install a new map. After an unreadable map, the agent gives up exclusive ownership until a valid one arrives."""
        try:
            found = decode(document)
            table = table_of(found, self._agent.agent_id)
            self._refuse_if_weakened(member, found)
        except MapError:
            member.shards.map_unreadable = True
            raise
        shards = member.shards
        member.map, member.learned = found, []
        if not found.is_default:
            member.applied = AppliedMap(name=found.name, mode=found.mode, hold_s=found.hold_s, drain_s=found.drain_s, keeps=found.keeps)
        if found.name != shards.name:
            shards.left = shards.name if found.name == member.name else ""
        shards.name, shards.canary = found.name, found.canary
        shards.source = self._ingress_host()
        shards.affinity, shards.exclusive, shards.keeps = found.mode == "affinity", found.mode == "exclusive", found.keeps
        shards.hold_s, shards.drain_s, shards.map_unreadable = found.hold_s, found.drain_s, False
        for name, used in self._used.items():
            if used is member and name != APPLICATION:
                self._update_endpoints(name, member)
        shards.install(table)
        member.requests.on_new_map(self._agent.path.clock())
        self._agent.loop.call_soon(self._report_changes, member)

    def _refuse_if_weakened(self, member: ShardSetState, found: ShardMap) -> None:
        """Raise MapError for the default mode of a coordinator that has lost the set's policy. The next report restores that."""
        applied = member.applied
        if found.is_default and applied is not None and applied.name == found.name and STRENGTH[found.mode] < STRENGTH[applied.mode]:
            assert self._control is not None, "the map came from it"
            self._agent.loop.call_soon(self._control.report_now)
            raise MapError(f"{found.name}: found the default mode {found.mode}, expected {applied.mode} until a policy changes it")

    def _learn_owner(self, member: ShardSetState, address: str) -> None:
        """Add an owner address that is not in the local map."""
        if address in member.learned or len(member.learned) >= LEARNED_MAX:
            return
        member.learned.append(address)
        self.place()

    # -- to the coordinator

    def read(self) -> dict[str, Any]:
        """Build the `shards` report section, with an entry for each set in which this instance can own shards."""
        member, application = self._used.get(APPLICATION), self._agent.application
        if member is None or application is None or (routing := application.service.shards) is None:
            return {}
        shards, declared = member.shards, self._declared()
        counts, shards.counts = shards.counts, {}
        member.rates.take(counts, self._agent.loop.time())
        up, version, busy = self._state(member)
        report = {
            "up": up,
            "version": version,
            "busy": busy,
            "address": self._advertised_address(routing.advertise),
            "weight": routing.weight,
            "owns": any(shard.mine for shard in shards.table_shards()),
            "suspects": member.requests.suspects(self._agent.path.clock(), is_down=not up),
            "keys": member.requests.keys(),
            **member.rates.report(shards.table),
        }
        if relay_key := self._agent.path.plugins.seal.key:
            report["relay_key"] = relay_key
        if routing.mode:
            source = f"the annotation pilotfish.io/shard-mode on {declared.service}" if declared else "application.shards.mode"
            report |= {"mode": routing.mode, "mode_source": source}
        if declared is not None and declared.canary:
            report["canary"] = declared.canary
        return {member.name: report}

    def _used_sets(self) -> dict[str, UsedSet]:
        """Build the `shard_sets` report section."""
        declared = self._declared()
        services: dict[ShardSetState, list[str]] = {}
        for name, member in sorted(self._used.items()):
            if name == OWNERS:
                continue
            called_as = [name] if name != APPLICATION else [declared.called_as] if declared is not None else []
            services.setdefault(member, []).extend(called_as)
        return {member.name: UsedSet(services=tuple(names), map=member.applied) for member, names in services.items()}

    def _resets(self) -> dict[str, dict[str, list[int]]]:
        """Build the `shard_resets` report section."""
        now = self._agent.path.clock()
        return {name: resets for name, member in self.members.items() if (resets := member.requests.resets(now))}

    def _advertised_address(self, advertise: str) -> str:
        """Return the address at which other agents reach the ingress listener."""
        bound = self._agent.addresses.get("ingress", [""])[0]
        if not bound or bound.startswith("unix:"):
            return ""
        place = parse_address(bound)
        assert place is not None, "bound"
        return join_address(*advertised(advertise, place))

    def _ingress_host(self) -> str:
        """Return the host to which the ingress is bound, if it is only one. Owners know a relayer by that address."""
        place = parse_address(self._agent.addresses.get("ingress", [""])[0])
        return place[0] if place is not None and place[1] != 0 and place[0] not in ("0.0.0.0", "::") else ""

    def _state(self, member: ShardSetState) -> tuple[bool, int, list[int]]:
        up = self._control is not None and self._control.application_state() == "healthy"
        table = member.shards.table
        return up, table.version if table is not None else 0, member.shards.busy()

    def _report_changes(self, member: ShardSetState) -> None:
        """Report at once when the application's health or a slice's release state changes, since a new owner may be waiting."""
        control = self._control
        if control is None or self._used.get(APPLICATION) is not member:
            return
        up, version, busy = self._state(member)
        leaving = member.shards.exclusive and any(shard.mine and shard.leaving for shard in member.shards.table_shards())
        keys = member.requests.keys()
        now = (up, version if leaving or keys == "held" else 0, tuple(busy), keys)
        if now != member.last_reported:
            member.last_reported = now
            control.report_now()

    def tick(self, now: float) -> None:
        """End requests that this agent may no longer serve, and report changes. Called every 100 ms."""
        control = self._control
        if control is None:
            return
        now = self._agent.path.clock()
        self._follow_key(now)
        for member in self.members.values():
            member.requests.tick(now, reaches_coordinator=control.silent_s < CONTACT_S)
            if self._agent.draining:
                member.requests.give_up_relayed_sockets(now)
            self._report_changes(member)
            resets = member.shards.resets
            if resets and resets[-1].at > member.resets_reported_at and now - member.resets_reported_at > RESETS_INTERVAL_S:
                member.resets_reported_at = now
                control.report_now()

    async def hand_over(self) -> None:
        """Before shutdown, wait for the coordinator, if connected, to reassign this agent's shards."""
        control = self._control
        if control is None or not control.connected:
            return
        control.report_now()
        until = self._agent.loop.time() + HAND_OVER_S
        while control.connected and self._agent.loop.time() < until and self.owns_shards():  # noqa: ASYNC110 - maps come one by one
            await asyncio.sleep(0.02)

    def owns_shards(self) -> bool:
        """Whether this instance is the only owner of a slice that another could take over."""
        member = self._used.get(APPLICATION)
        if member is None or member.map is None or len(member.map.places) <= 1:
            return False
        return any(shard.mine and len(shard.owners) == 1 for shard in member.shards.table_shards())
