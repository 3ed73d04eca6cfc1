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
from agent.framework.addresses import parse_address
from agent.framework.config import Settings
from agent.framework.context import AgentContext
from agent.proxy.shards.shard_set import ShardSet, ShardUse

APPLICATION: Final = "application"
LEARNED_MAX: Final = 256
"""Owners' addresses that other agents told of, and no map has yet."""
FIRST_MAP_S: Final = 10.0
"""A new agent says so long that it is not ready, as long as it has no map."""
HAND_OVER_S: Final = 10.0
"""An agent that leaves waits so long for others to take its shards."""


class ShardSetState:
    """This agent's end of one shard set."""

    def __init__(self, name: str, now: float) -> None:
        self.shards = ShardSet(name)
        self.since = now
        self.map: ShardMap | None = None
        self.taken_at = 0.0
        self.rates = Rates(now)
        self.learned: list[str] = []
        self.told: tuple[Any, ...] = ()
        """What the coordinator was last told at once."""


class Sharding:
    """All shard sets of an agent."""

    def __init__(self, agent: AgentContext) -> None:
        self._agent = agent
        self.members: dict[str, ShardSetState] = {}
        self._control = agent.get(CONTROL)
        if self._control is not None:
            self._control.report("shards", self.read)

    # -- configuration

    def uses(self, settings: Settings, clusters: Mapping[str, Cluster]) -> dict[str, ShardUse]:
        """What each service has to do with which set; new sets are followed from here on."""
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
            taker = member
            member.shards.meet = lambda address: self._meet(taker, address)
            if control is not None:
                member.shards.lease_until = lambda: control.lease_until
                control.follow(f"shards/{name}", lambda document: self._take(taker, document))
        return member

    @property
    def waiting(self) -> str:
        """Why this agent is not ready yet: without a map requests would wait, or fail. After a while it is ready all the same."""
        now = self._agent.loop.time()
        missing = [name for name, member in self.members.items() if member.map is None and now - member.since < FIRST_MAP_S]
        return f"waiting for the map of {', '.join(missing)}" if missing and self._control is not None else ""

    def place(self) -> None:
        """Give each service the owners' addresses as endpoints."""
        for name, use in self._agent.path.shard_uses.items():
            if not use.owner:
                self._place(name, self.members[use.shards.name])

    def _place(self, service: str, member: ShardSetState) -> None:
        specs = []
        known = member.map.places if member.map is not None else ()
        zones = {place.address: place.zone for place in known if place.address}
        for address in [*zones, *(address for address in member.learned if address not in zones)]:
            where = parse_address(address)
            if where is not None:
                specs.append(EndpointSpec(where[0], where[1], 1, zones.get(address, ""), "", "shard map"))
        self._agent.sources[service].take_placed(specs)

    # -- from the coordinator

    def _take(self, member: ShardSetState, document: bytes) -> None:
        """A newer map. One that cannot be read leaves this agent without a say in what is exclusive, until one comes that can."""
        try:
            found = decode(document)
            table = table_of(found, self._agent.agent_id)
        except MapError:
            member.shards.doubtful = True
            raise
        shards = member.shards
        member.map, member.taken_at, member.learned = found, self._agent.loop.time(), []
        shards.affinity, shards.exclusive, shards.keeps = found.mode == "affinity", found.mode == "exclusive", found.keeps
        shards.hold_s, shards.drain_s, shards.doubtful = found.hold_s, found.drain_s, False
        for name, use in self._agent.path.shard_uses.items():
            if use.shards is shards and not use.owner:
                self._place(name, member)
        shards.install(table)
        self._agent.loop.call_soon(self._tell, member)

    def _meet(self, member: ShardSetState, address: str) -> None:
        """An owner that no map has named here."""
        if address in member.learned or len(member.learned) >= LEARNED_MAX:
            return
        member.learned.append(address)
        self.place()

    # -- to the coordinator

    def read(self) -> dict[str, Any]:
        """The section `shards` of this agent's reports: by set, where its instance can own some."""
        now = self._agent.loop.time()
        found: dict[str, Any] = {}
        for use in self._agent.path.shard_uses.values():
            if use.owner:
                member = self.members[use.shards.name]
                shards = use.shards
                counts, shards.counts = shards.counts, {}
                member.rates.take(counts, now)
                up, version, busy = self._state(member)
                address, weight = self._reached()
                told = member.rates.told(shards.table)
                found[shards.name] = {"up": up, "version": version, "busy": busy, "address": address, "weight": weight, **told}
        return found

    def _reached(self) -> tuple[str, int]:
        """Where other agents send requests for this one's application, and what part of them it can take beside others."""
        application = self._agent.settings.application
        bound = self._agent.addresses.get("ingress", [""])[0]
        if application is None or application.shards is None or not bound or bound.startswith("unix:"):
            return "", 1
        place = parse_address(bound)
        assert place is not None, "bound"
        host, port = advertised(application.shards.advertise, place)
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}", application.shards.weight

    def _state(self, member: ShardSetState) -> tuple[bool, int, list[int]]:
        application = self._agent.application
        up = application is not None and any(endpoint.healthy for endpoint in application.endpoints)
        table = member.shards.table
        return up, table.version if table is not None else 0, member.shards.busy()

    def _tell(self, member: ShardSetState) -> None:
        """Somebody may wait for this agent to let go of a slice, or its application has gone or come back: that is told at once."""
        control = self._control
        if control is None or not any(use.owner and use.shards is member.shards for use in self._agent.path.shard_uses.values()):
            return
        up, version, busy = self._state(member)
        leaving = member.shards.exclusive and any(shard.mine and shard.leaving for shard in member.shards.table_shards())
        now = (up, version if leaving else 0, tuple(busy))
        if now != member.told:
            member.told = now
            control.tell()

    def tick(self, now: float) -> None:
        """Each tenth of a second: end what this agent may not answer any more, and tell what changed."""
        for member in self.members.values():
            shards = member.shards
            if shards.tickets:
                if not shards.keeps and now >= shards.lease_until():
                    for ticket in list(shards.tickets):
                        ticket.cut("the agent's lease ended before the response arrived: no contact with the coordinator")
                elif now - member.taken_at > shards.drain_s:
                    busy = set(shards.busy())
                    for ticket in [ticket for ticket in shards.tickets if ticket.slot in busy]:
                        ticket.cut(f"the shard moved, and no response arrived within {shards.drain_s:g} s")
            self._tell(member)

    async def hand_over(self) -> None:
        """The agent leaves: wait until others have its shards, where there is a coordinator to give them to somebody."""
        control = self._control
        if control is None or not control.connected:
            return
        control.tell()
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
