"""The WAN gateway: joins a second cluster made of all regions' gateways and relays between it and the local one.

Endpoints: a gateway exports its region's endpoints and imports the others', in a few keys per region. Gateways of one region publish
the same data, and each one's copy is valid while it is alive.

Invalidations: relayed both ways with the origin's sequence numbers (`agent.cluster.gossip.cross_region`), so receivers detect duplicates
and gaps.

Global consensus addresses (`agent.cluster.region_endpoints`): relayed every second.
"""

import asyncio
import time
from collections.abc import Iterable
from typing import Final
from zlib import crc32

import msgspec
from msgspec.structs import replace

from agent.cluster.config import ClusterDiscovery, ClusterWan
from agent.cluster.gossip.cross_region import Bridge, BridgedInput, renamed
from agent.cluster.gossip.facts import EndpointFact, RemoteEndpoints, RemoteRegions, encode
from agent.cluster.gossip.interfaces import AnnouncedEndpoint
from agent.cluster.gossip.invalidation import FENCE
from agent.cluster.gossip.messages import Invalidation
from agent.cluster.identity import OLD_GOSSIP_VERSION
from agent.cluster.node import ClusterNode
from agent.cluster.peers import Endpoints
from agent.cluster.region_endpoints import EndpointRelay
from agent.cluster.snapshot import row_json
from agent.cluster.status import GatewayMember, WanPool
from agent.cluster.validate import errors_for_setting
from agent.cluster.wan_rpc import KEYS, NAMED_MAX, PURGE, SHARE_ACROSS, WAN_MEMBERS, FarKeys, FarPurge, RegionPurged, encode_json, not_known

PARTS: Final = 8
"""Gossip keys per region. Endpoints are hashed to one by address, so a change republishes only an eighth of them."""
PART_BYTES_MAX: Final = 4_000
PART_ENDPOINTS_MAX: Final = 256
REGIONS_MAX: Final = 20
"""Limit on other regions, which leaves room for the gateway's own keys within the 256-key limit."""
FIRST_PEER_WAIT_S: Final = 5.0
"""A node that has met no peer by then assumes that it is the first."""


class Gateway:
    """Started and stopped by `lan`. The WAN cluster is a separate `ClusterNode` with the same keys and certificates."""

    def __init__(self, lan: ClusterNode, config: ClusterWan) -> None:
        self.lan = lan
        self.config = config
        self.wan: ClusterNode | None = None
        self.left_out = 0
        """Endpoints that did not fit in the last publication."""
        self._own: tuple[EndpointFact, ...] = ()
        self._imported: list[AnnouncedEndpoint] = []
        self.bridge = Bridge(lan.region, lan.name)
        self.endpoint_relay = EndpointRelay(lan)
        self.remote_regions: RemoteRegions | None = None
        self.retired: list[str] = []
        """The regions that were retired and have stopped, oldest first."""
        self._started_at = 0.0

    async def start(self) -> None:
        """Listen and discover other gateways. Raises OSError like `ClusterNode.start`."""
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
        # The region's members detect invalidations lost between gateways from their own sequence gaps.
        wan.act = self.handle_remote_rpc
        lan.act = self.act
        with errors_for_setting("wan"):
            await wan.start()
        self.wan = wan
        self._started_at = time.monotonic()
        self.export()
        self._on_endpoints(wan.peers.endpoints)

    async def leave(self) -> None:
        """Leave the WAN cluster gracefully."""
        if self.wan is not None:
            await self.wan.leave()

    async def stop(self) -> None:
        if self.wan is not None:
            await self.wan.stop()

    # -- endpoints

    def on_own(self, endpoints: tuple[EndpointFact, ...]) -> None:
        """Update the endpoints that this agent itself announces."""
        if endpoints != self._own:
            self._own = endpoints
            self.export()

    def export(self) -> None:
        """Publish the region's endpoints to the other gateways."""
        if self.wan is None or not self.wan.running:
            return
        region = self.lan.region
        found = [*self._own, *(endpoint.fact for each in self.lan.peers.endpoints.values() for endpoint in each if not endpoint.far)]
        values, left_out = parts(region, (replace(fact, region=region) for fact in found))
        self.wan.publisher.publish_remote_endpoints(values)
        self._note(left_out)

    def with_remote(self, endpoints: Endpoints) -> Endpoints:
        """Return `endpoints` merged with those imported from other regions."""
        found = {service: list(each) for service, each in endpoints.items()}
        for endpoint in self._imported:
            found.setdefault(endpoint.fact.service, []).append(endpoint)
        return {service: tuple(each) for service, each in found.items()}

    def _on_endpoints(self, endpoints: Endpoints) -> None:
        """Import the WAN endpoints. Each is attributed to its gateway's region, so no gateway can speak for another region."""
        wan, lan = self.wan, self.lan
        if wan is None:
            return
        regions = {name: profile.region for name, profile in wan.peers.live.items() if profile.region not in ("", lan.region)}
        imported = sorted(set(regions.values()))[:REGIONS_MAX]
        self._imported = [
            AnnouncedEndpoint(endpoint.member, replace(endpoint.fact, region=regions[endpoint.member]), far=True)
            for each in endpoints.values()
            for endpoint in each
            if endpoint.far and regions.get(endpoint.member) in imported
        ]
        lan.notify_endpoints()
        if lan.running:
            values: dict[str, bytes] = {}
            left_out = 0
            for region in imported:
                more, dropped = parts(region, (endpoint.fact for endpoint in self._imported if endpoint.fact.region == region))
                values.update(more)
                left_out += dropped
            lan.publisher.publish_remote_endpoints(values)
            self._note(left_out)

    def _note(self, left_out: int) -> None:
        if left_out and left_out != self.left_out:
            self.lan.log.warning(
                "cluster_endpoints_left_out", count=left_out, text="a region has more endpoints than can be advertised to other regions"
            )
        self.left_out = left_out

    # -- invalidations

    def on_lan_invalidation(self, item: Invalidation) -> None:
        """Forward an invalidation seen on the LAN if it originated in this region."""
        self._forward(self.bridge.forward_to_wan(item))

    def _on_invalidation(self, item: Invalidation) -> None:
        """Forward a WAN invalidation to the LAN core, through which this agent also applies it."""
        self._forward(self.bridge.forward_to_lan(item))

    def _forward(self, bridged: BridgedInput | None) -> None:
        if bridged is not None and self.wan is not None:
            side = self.wan if bridged.to_wan else self.lan
            if side.running:
                side.gossiper.feed(bridged.item)

    def poll(self, now: float) -> None:
        """Once a second, repair missed invalidations and publish the other regions and their round-trip times."""
        lan, wan = self.lan, self.wan
        if wan is None or not wan.running or not lan.running:
            return
        self.retired = [name for name in self.retired[-REGIONS_MAX:] if name not in self.by_region()]
        self.remote_regions = self._remote_regions(wan)
        lan.publisher.publish_regions(self.remote_regions)
        has_old_agents = any(profile.gossip == OLD_GOSSIP_VERSION for profile in lan.peers.live.values())
        wan.publisher.publish_regions(RemoteRegions(has_old_agents=has_old_agents))
        self.endpoint_relay.poll(wan)
        alone = now - self._started_at > FIRST_PEER_WAIT_S
        if (lan.gossiper.core.met or alone) and (wan.gossiper.core.met or alone):
            for bridged in self.bridge.compare(now, lan.gossiper.core.invalidations, wan.gossiper.core.invalidations):
                self._forward(bridged)

    # -- other regions

    def by_region(self) -> dict[str, list[str]]:
        """Return each other region's live gateways, nearest first."""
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

    def _remote_regions(self, wan: ClusterNode) -> RemoteRegions:
        by_region = self.by_region()
        round_trips = {name: round(wan.swim.rtt_s(names[0]), 5) for name, names in list(by_region.items())[:REGIONS_MAX]}
        reported = {name for name, report in wan.peers.remote_regions().items() if report.has_old_agents}
        gateways = (name for names in by_region.values() for name in names)
        has_old_agents = any(name in reported or wan.peers.live[name].gossip == OLD_GOSSIP_VERSION for name in gateways)
        return RemoteRegions(self.lan.region, round_trips, tuple(self.retired), has_old_agents)

    def members(self) -> list[GatewayMember]:
        """The gateways of all regions, as this one sees them."""
        wan = self.wan
        return [] if wan is None else [row_json(each) for each in sorted(wan.members(), key=lambda each: (each.region, each.name))]

    def snapshot(self) -> WanPool | None:
        """The WAN cluster as the admin API shows it, or None before it starts."""
        wan = self.wan
        if wan is None:
            return None
        return {
            "name": wan.name,
            "members": self.members(),
            "gossip": wan.stats.gossip(),
            "invalidations": {**wan.stats.invalidations(), "made_up": self.bridge.backfilled},
        }

    # -- cross-region requests

    async def act(self, what: str, arguments: tuple[str, ...]) -> tuple[str, ...]:
        """Handle an RPC from a member of this region. Raises ValueError."""
        if what == WAN_MEMBERS:
            return (msgspec.json.encode(self.members()).decode(),)
        found = await self.across(arguments[0], arguments[1], min(float(arguments[2]), 60.0))
        return tuple(text for pair in found.items() for text in pair)

    async def across(self, what: str, argument: str, wait_s: float) -> dict[str, str]:
        """Send a request to one gateway of every other region."""
        if self.wan is None:
            return {}
        by_region = self.by_region()
        requests = [self.wan.request_any(names, what, (argument,), wait_s * SHARE_ACROSS) for names in by_region.values()]
        responses = zip(by_region, await asyncio.gather(*requests), strict=True)
        return {region: values[0] for region, values in responses if values and values[0]}

    async def handle_remote_rpc(self, what: str, arguments: tuple[str, ...]) -> tuple[str, ...]:
        """Handle an RPC from another region's gateway. Raises ValueError."""
        lan = self.lan
        if what == PURGE:
            purge = msgspec.json.decode(arguments[0], type=FarPurge)
            after = renamed(purge.context, lan.region, out=False)
            result = await lan.purges.issue_in_region(FENCE, b"", b"", soft=True, wait_s=purge.wait_s, after=after)
            missing = (*result.missing, *result.early)[:NAMED_MAX]
            return (encode_json(RegionPurged(lan.region, result.acked, result.of, missing)),)
        if what == KEYS:
            command = msgspec.json.decode(arguments[0], type=FarKeys)
            return (encode_json(await lan.key_rotation.run_in_region(command.operation, command.key)),)
        return await not_known(what, arguments)


def parts(region: str, endpoints: Iterable[EndpointFact]) -> tuple[dict[str, bytes], int]:
    """Encode a region's endpoints as gossip keys and values, deterministically. Also return how many did not fit."""
    found = {(each.service, each.address, each.port): each for each in endpoints}
    chosen: dict[int, list[EndpointFact]] = {}
    remaining: dict[int, int] = {}
    left_out = 0
    for key in sorted(found):
        part = crc32("\0".join((key[0], key[1], str(key[2]))).encode()) % PARTS
        size = len(encode(found[key]))
        bucket = chosen.setdefault(part, [])
        if size > remaining.setdefault(part, PART_BYTES_MAX) or len(bucket) == PART_ENDPOINTS_MAX:
            left_out += 1
            continue
        bucket.append(found[key])
        remaining[part] -= size
    return {f"far:{region}:{part}": encode(RemoteEndpoints(tuple(each))) for part, each in sorted(chosen.items()) if each}, left_out
