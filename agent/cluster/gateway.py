"""The WAN gateway: joins a second cluster made of all regions' gateways and relays between it and the local one.

Endpoints: a gateway exports its region's endpoints and imports the others', in a few keys per region. Gateways of one region publish
the same data, and each one's copy is valid while it is alive.

Invalidations: relayed both ways with the origin's sequence numbers (`agent.core.gossip.cross_region`), so receivers detect duplicates and
gaps.

Global consensus addresses (`agent.cluster.region_endpoints`): relayed every second.
"""

import asyncio
import time
from collections.abc import Iterable
from typing import Any, Final
from zlib import crc32

import msgspec
from msgspec.structs import replace

from agent.cluster.config import ClusterDiscovery, ClusterWan
from agent.cluster.node import ClusterNode
from agent.cluster.peers import Endpoints
from agent.cluster.region_endpoints import EndpointRelay
from agent.cluster.snapshot import row_shown
from agent.cluster.validate import blamed
from agent.cluster.wan_rpc import (
    KEYS,
    NAMED_MAX,
    PURGE,
    SHARE_ACROSS,
    WAN_MEMBERS,
    FarKeys,
    FarPurge,
    RegionPurged,
    greeted,
    not_known,
    said,
)
from agent.core.gossip.cross_region import Bridge, BridgedInput, renamed
from agent.core.gossip.facts import EndpointFact, RemoteEndpoints, RemoteRegions, encode
from agent.core.gossip.interfaces import AnnouncedEndpoint
from agent.core.gossip.invalidation import FENCE
from agent.core.gossip.messages import Invalidation

PARTS: Final = 8
"""Keys for a region's endpoints, each of which is one of them by its address: a change of one tells an eighth again."""
PART_BYTES_MAX: Final = 4_000
PART_ENDPOINTS_MAX: Final = 256
REGIONS_MAX: Final = 20
"""Others; so that with their keys there is room for the gateway's own (256 in all)."""
ALONE_S: Final = 5.0
"""Who has met nobody by then is the first there."""


class Gateway:
    """Beside `lan`, which starts and stops it. The second cluster is a `ClusterNode` of its own, with the same keys and certificates."""

    def __init__(self, lan: ClusterNode, config: ClusterWan) -> None:
        self.lan = lan
        self.config = config
        self.wan: ClusterNode | None = None
        self.left_out = 0
        """Endpoints for which there was no room when they were told last."""
        self._own: tuple[EndpointFact, ...] = ()
        self._across: list[AnnouncedEndpoint] = []
        self.bridge = Bridge(lan.region, lan.name)
        self.passage = EndpointRelay(lan)
        self.far: RemoteRegions | None = None
        self._started_at = 0.0

    async def start(self) -> None:
        """Listen, and look for other gateways. Raises OSError as `ClusterNode.start` does."""
        lan, config = self.lan, self.config
        settings = replace(
            lan.config,
            bind=config.bind,
            advertise=config.advertise,
            name=f"{lan.config.name}.wan",
            preset=config.preset,
            seeds=config.seeds,
            discovery=ClusterDiscovery(),
            wan=None,
        )
        wan = ClusterNode(settings, f"{lan.name}.{lan.region}", lan.region, "", lan.log, lan.keys)
        wan.on_endpoints = self._on_endpoints
        wan.on_invalidation = self._on_invalidation
        wan.passes_fences = True
        # What is lost between gateways the region's members see themselves, by the numbers that they miss.
        wan.act = self.act_far
        lan.act = self.act
        with blamed("wan"):
            await wan.start()
        self.wan = wan
        self._started_at = time.monotonic()
        self.export()
        self._on_endpoints(wan.peers.endpoints)

    async def leave(self) -> None:
        """Tell the other gateways that this one goes."""
        if self.wan is not None:
            await self.wan.leave()

    async def stop(self) -> None:
        if self.wan is not None:
            await self.wan.stop()

    # -- endpoints

    def on_own(self, endpoints: tuple[EndpointFact, ...]) -> None:
        """What this agent itself announces."""
        if endpoints != self._own:
            self._own = endpoints
            self.export()

    def export(self) -> None:
        """Tell the other gateways what the region announces now."""
        if self.wan is None or not self.wan.running:
            return
        region = self.lan.region
        found = [*self._own, *(one.fact for each in self.lan.peers.endpoints.values() for one in each if not one.far)]
        values, left_out = parts(region, (replace(fact, region=region) for fact in found))
        self.wan.publisher.tell_far(values)
        self._note(left_out)

    def beside(self, endpoints: Endpoints) -> Endpoints:
        """These, and what other regions' gateways tell this one."""
        found = {service: list(each) for service, each in endpoints.items()}
        for one in self._across:
            found.setdefault(one.fact.service, []).append(one)
        return {service: tuple(each) for service, each in found.items()}

    def _on_endpoints(self, endpoints: Endpoints) -> None:
        """The gateways say these now. A region is what a gateway is in: none can speak for another, or for ours."""
        wan, lan = self.wan, self.lan
        if wan is None:
            return
        regions = {name: profile.region for name, profile in wan.peers.live.items() if profile.region not in ("", lan.region)}
        taken = sorted(set(regions.values()))[:REGIONS_MAX]
        self._across = [
            AnnouncedEndpoint(one.member, replace(one.fact, region=regions[one.member]), True)
            for each in endpoints.values()
            for one in each
            if one.far and regions.get(one.member) in taken
        ]
        lan.tell_endpoints()
        if lan.running:
            values: dict[str, bytes] = {}
            left_out = 0
            for region in taken:
                more, without = parts(region, (one.fact for one in self._across if one.fact.region == region))
                values.update(more)
                left_out += without
            lan.publisher.tell_far(values)
            self._note(left_out)

    def _note(self, left_out: int) -> None:
        if left_out and left_out != self.left_out:
            self.lan.log.warning(
                "cluster_endpoints_left_out", count=left_out, text="a region has more endpoints than can be advertised to other regions"
            )
        self.left_out = left_out

    # -- invalidations

    def on_lan_invalidation(self, item: Invalidation) -> None:
        """A member of the region, this one among them, issued it, or it came from outside."""
        self._carry(self.bridge.carry_out(item))

    def _on_invalidation(self, item: Invalidation) -> None:
        """A gateway says it. The region hears of it as of any other; so do we, by that way."""
        self._carry(self.bridge.carry_in(item))

    def _carry(self, carried: BridgedInput | None) -> None:
        if carried is not None and self.wan is not None:
            side = self.wan if carried.to_wan else self.lan
            if side.running:
                side.gossiper.feed(carried.item)

    def look(self, now: float) -> None:
        """Each second: make up for what one side has missed, and tell the region which others there are, and how far they are."""
        lan, wan = self.lan, self.wan
        if wan is None or not wan.running or not lan.running:
            return
        self.far = self._far(wan)
        lan.publisher.tell_regions(self.far)
        self.passage.look(wan)
        alone = now - self._started_at > ALONE_S
        if (lan.gossiper.core.met or alone) and (wan.gossiper.core.met or alone):
            for carried in self.bridge.compare(now, lan.gossiper.core.invalidations, wan.gossiper.core.invalidations):
                self._carry(carried)

    # -- other regions

    def by_region(self) -> dict[str, list[str]]:
        """Other regions and their gateways that are there, the nearest first."""
        wan = self.wan
        if wan is None:
            return {}
        found: dict[str, list[str]] = {}
        for name, profile in wan.peers.live.items():
            if profile.region not in ("", self.lan.region):
                found.setdefault(profile.region, []).append(name)
        for names in found.values():
            names.sort(key=lambda name: (wan.swim.rtt_s(name) or float("inf"), name))
        return dict(sorted(found.items()))

    def _far(self, wan: ClusterNode) -> RemoteRegions:
        by_region = self.by_region()
        return RemoteRegions(
            self.lan.region, {name: round(wan.swim.rtt_s(names[0]), 5) for name, names in list(by_region.items())[:REGIONS_MAX]}
        )

    def members(self) -> list[dict[str, Any]]:
        """The gateways of all regions, as this one sees them."""
        wan = self.wan
        return [] if wan is None else [row_shown(each) for each in sorted(wan.members(), key=lambda each: (each.region, each.name))]

    def snapshot(self) -> dict[str, Any] | None:
        """The WAN cluster as the admin API shows it, or None before it starts."""
        wan = self.wan
        if wan is None:
            return None
        return {
            "name": wan.name,
            "members": self.members(),
            "gossip": wan.stats.gossip(),
            "invalidations": {**wan.stats.invalidations(), "made_up": self.bridge.made_up},
        }

    # -- cross-region requests

    async def act(self, what: str, arguments: tuple[str, ...]) -> tuple[str, ...]:
        """A member of the region asks. Raises ValueError."""
        if what == WAN_MEMBERS:
            return (msgspec.json.encode(self.members()).decode(),)
        found = await self.across(arguments[0], arguments[1], min(float(arguments[2]), 60.0))
        return tuple(text for pair in found.items() for text in pair)

    async def across(self, what: str, argument: str, wait_s: float) -> dict[str, str]:
        """Ask a gateway of every other region."""
        by_region = self.by_region()
        asked = [self._ask(names, what, argument, wait_s * SHARE_ACROSS) for names in by_region.values()]
        return {region: text for region, text in zip(by_region, await asyncio.gather(*asked), strict=True) if text}

    async def _ask(self, names: list[str], what: str, argument: str, wait_s: float) -> str:
        wan = self.wan
        assert wan is not None
        name = await greeted(wan, names, wait_s)
        answers = await wan.rpc.ask((name,) if name else (), wan.stamps.now(), what, (argument,), wait_s)
        found = answers.get(name)
        return found.values[0] if found is not None and found.values else ""

    async def act_far(self, what: str, arguments: tuple[str, ...]) -> tuple[str, ...]:
        """Another region's gateway asks. Raises ValueError."""
        lan = self.lan
        if what == PURGE:
            wish = msgspec.json.decode(arguments[0], type=FarPurge)
            after = renamed(wish.context, lan.region, out=False)
            result = await lan.purges.issue_and_wait(FENCE, b"", b"", True, wish.wait_s, after)
            missing = (*result.missing, *result.early)[:NAMED_MAX]
            return (said(RegionPurged(lan.region, result.acked, result.of, missing)),)
        if what == KEYS:
            order = msgspec.json.decode(arguments[0], type=FarKeys)
            return (said(await lan.key_orders.give_here(order.operation, order.key)),)
        return await not_known(what, arguments)


def parts(region: str, endpoints: Iterable[EndpointFact]) -> tuple[dict[str, bytes], int]:
    """Endpoints of a region as keys and values of gossiped state, the same whoever makes them; and how many found no room."""
    found = {(each.service, each.address, each.port): each for each in endpoints}
    chosen: dict[int, list[EndpointFact]] = {}
    room: dict[int, int] = {}
    left_out = 0
    for key in sorted(found):
        part = crc32("\0".join((key[0], key[1], str(key[2]))).encode()) % PARTS
        size = len(encode(found[key]))
        several = chosen.setdefault(part, [])
        if size > room.setdefault(part, PART_BYTES_MAX) or len(several) == PART_ENDPOINTS_MAX:
            left_out += 1
            continue
        several.append(found[key])
        room[part] -= size
    return {f"far:{region}:{part}": encode(RemoteEndpoints(tuple(each))) for part, each in sorted(chosen.items()) if each}, left_out
