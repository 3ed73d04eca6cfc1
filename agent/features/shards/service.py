"""Installs the coordinator's shard maps in the proxy, and reports this instance's shard state and load."""

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from agent.cluster.identity import advertised
from agent.core.placement.document import MapError, ShardMap, decode, table_of
from agent.core.placement.rates import Rates
from agent.core.routing.cluster import Cluster
from agent.core.routing.endpoint import EndpointSpec
from agent.features.control.spec import CONTROL
from agent.features.shards.requests import OwnedRequests
from agent.features.shards.versions import CallerSockets
from agent.framework.addresses import parse_address
from agent.framework.config import Settings
from agent.framework.context import AgentContext
from agent.proxy.shards.shard_set import ShardSet, ShardUse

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


class ShardSetState:
    """This agent's state for one shard set."""

    def __init__(self, name: str, now: float) -> None:
        self.shards = ShardSet(name)
        self.since = now
        self.map: ShardMap | None = None
        self.requests = OwnedRequests(self.shards)
        self.caller_sockets = CallerSockets(self.shards)
        self.rates = Rates(now)
        self.learned: list[str] = []
        self.last_reported: tuple[Any, ...] = ()
        """The state that last triggered an immediate report to the coordinator."""
        self.resets_reported_at = 0.0


class Sharding:
    """All shard sets of an agent."""

    def __init__(self, agent: AgentContext) -> None:
        self._agent = agent
        self.members: dict[str, ShardSetState] = {}
        self._control = agent.get(CONTROL)
        if self._control is not None:
            self._control.report("shards", self.read)
            self._control.report("shard_resets", self._resets)

    # -- configuration

    def uses(self, settings: Settings, clusters: Mapping[str, Cluster]) -> dict[str, ShardUse]:
        """Map each sharded service to its shard set, and subscribe to new sets."""
        found = {}
        services = dict(settings.services)
        if settings.application is not None:
            services[APPLICATION] = settings.application
        for name, service in services.items():
            if service.shards is not None:
                member = self._member(service.shards.set)
                found[name] = ShardUse(member.shards, service.shards.key, clusters[name], name == APPLICATION)
        return found

    def _member(self, name: str) -> ShardSetState:
        member = self.members.get(name)
        control = self._control
        if member is None:
            member = self.members[name] = ShardSetState(name, self._agent.loop.time())
            state = member
            member.shards.register_owner = lambda address: self._learn_owner(state, address)
            if control is not None:
                member.shards.lease_until = lambda: control.lease_until
                control.follow(f"shards/{name}", lambda document: self._apply_map(state, document))
        return member

    @property
    def waiting(self) -> str:
        """Why the agent is not ready, or empty. Requests would wait or fail without a map. Applies for at most `FIRST_MAP_S`."""
        now = self._agent.loop.time()
        missing = [name for name, member in self.members.items() if member.map is None and now - member.since < FIRST_MAP_S]
        if self._control is not None and self._control.lease_until > 0.0:  # every map that exists precedes the first lease
            missing = [name for name in missing if not self._is_standby(name)]
        return f"waiting for the map of {', '.join(missing)}" if missing and self._control is not None else ""

    def _is_standby(self, name: str) -> bool:
        """Return whether only services without hosts use the set. A canary's is such a set, and has no owners between rollouts."""
        uses = (use for use in self._agent.path.shard_uses.values() if use.shards.name == name)
        return not any(use.owner or use.cluster.service.hosts for use in uses)

    def place(self) -> None:
        """Give each service the owners' addresses as endpoints."""
        for name, use in self._agent.path.shard_uses.items():
            if not use.owner:
                self._update_endpoints(name, self.members[use.shards.name])

    def _update_endpoints(self, service: str, member: ShardSetState) -> None:
        specs = []
        known = member.map.places if member.map is not None else ()
        zones = {place.address: place.zone for place in known if place.address}
        for address in [*zones, *(address for address in member.learned if address not in zones)]:
            where = parse_address(address)
            if where is not None:
                specs.append(EndpointSpec(where[0], where[1], 1, zones.get(address, ""), "", "shard map"))
        self._agent.sources[service].take_placed(specs)

    # -- from the coordinator

    def _apply_map(self, member: ShardSetState, document: bytes) -> None:
        """Install a new map. After an unreadable map, the agent gives up exclusive ownership until a valid one arrives."""
        try:
            found = decode(document)
            table = table_of(found, self._agent.agent_id)
        except MapError:
            member.shards.map_unreadable = True
            raise
        shards = member.shards
        member.map, member.learned = found, []
        shards.affinity, shards.exclusive, shards.keeps = found.mode == "affinity", found.mode == "exclusive", found.keeps
        shards.hold_s, shards.drain_s, shards.map_unreadable = found.hold_s, found.drain_s, False
        for name, use in self._agent.path.shard_uses.items():
            if use.shards is shards and not use.owner:
                self._update_endpoints(name, member)
        shards.install(table)
        member.requests.on_new_map(self._agent.path.clock())
        self._agent.loop.call_soon(self._report_changes, member)

    def _learn_owner(self, member: ShardSetState, address: str) -> None:
        """Add an owner address that is not in the local map."""
        if address in member.learned or len(member.learned) >= LEARNED_MAX:
            return
        member.learned.append(address)
        self.place()

    # -- to the coordinator

    def read(self) -> dict[str, Any]:
        """Build the `shards` report section, with an entry for each set in which this instance can own shards."""
        now = self._agent.loop.time()
        found: dict[str, Any] = {}
        for use in self._agent.path.shard_uses.values():
            if use.owner:
                member = self.members[use.shards.name]
                shards = use.shards
                counts, shards.counts = shards.counts, {}
                member.rates.take(counts, now)
                up, version, busy = self._state(member)
                address, weight = self._advertised_endpoint()
                rates = member.rates.report(shards.table)
                found[shards.name] = {
                    "up": up,
                    "version": version,
                    "busy": busy,
                    "address": address,
                    "weight": weight,
                    "owns": any(shard.mine for shard in shards.table_shards()),
                    "suspects": member.requests.suspects(self._agent.path.clock(), is_down=not up),
                    **rates,
                }
        return found

    def _resets(self) -> dict[str, dict[str, list[int]]]:
        """Build the `shard_resets` report section."""
        now = self._agent.path.clock()
        return {name: resets for name, member in self.members.items() if (resets := member.requests.resets(now))}

    def _advertised_endpoint(self) -> tuple[str, int]:
        """Return the application's advertised ingress address and its relative weight."""
        application = self._agent.settings.application
        bound = self._agent.addresses.get("ingress", [""])[0]
        if application is None or application.shards is None or not bound or bound.startswith("unix:"):
            return "", 1
        place = parse_address(bound)
        assert place is not None, "bound"
        host, port = advertised(application.shards.advertise, place)
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}", application.shards.weight

    def _state(self, member: ShardSetState) -> tuple[bool, int, list[int]]:
        up = self._control is not None and self._control.application_state() == "healthy"
        table = member.shards.table
        return up, table.version if table is not None else 0, member.shards.busy()

    def _report_changes(self, member: ShardSetState) -> None:
        """Report at once when the application's health or a slice's release state changes, since a new owner may be waiting."""
        control = self._control
        if control is None or not any(use.owner and use.shards is member.shards for use in self._agent.path.shard_uses.values()):
            return
        up, version, busy = self._state(member)
        leaving = member.shards.exclusive and any(shard.mine and shard.leaving for shard in member.shards.table_shards())
        now = (up, version if leaving else 0, tuple(busy))
        if now != member.last_reported:
            member.last_reported = now
            control.report_now()

    def tick(self, now: float) -> None:
        """End requests that this agent may no longer serve, and report changes. Called every 100 ms."""
        control = self._control
        if control is None:
            return
        now = self._agent.path.clock()
        for member in self.members.values():
            member.requests.tick(now, reaches_coordinator=control.silent_s < CONTACT_S)
            member.caller_sockets.tick(now, self._agent.path)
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
        for use in self._agent.path.shard_uses.values():
            shards = use.shards.table_shards() if use.owner else []
            if any(shard.mine and len(shard.owners) == 1 for shard in shards) and self._has_others(use.shards.name):
                return True
        return False

    def _has_others(self, name: str) -> bool:
        known = self.members[name].map
        return known is not None and len(known.places) > 1
