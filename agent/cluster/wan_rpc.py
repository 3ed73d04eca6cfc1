"""Cross-region requests: purge acknowledgements, key ring changes and gateway lists.

An agent sends the request to a local gateway, which forwards it to a gateway of each other region, which queries its own members.
Each hop is an RPC with a JSON payload. A region that does not respond in time is reported as unreachable.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from agent.cluster.gossip.cross_region import inside
from agent.cluster.gossip.facts import RemoteRegions
from agent.cluster.gossip.messages import Stream
from agent.cluster.state import ClusterState
from agent.cluster.status import GatewayMember, Wan

ACROSS: Final = "across"
"""The RPC that asks a local gateway to forward a request to all other regions."""
PURGE, KEYS, WAN_MEMBERS = "far-purge", "far-keys", "wan-members"
SHARE_ACROSS: Final = 0.9
REMOTE_TIMEOUT_SHARE: Final = 0.8
"""Fractions of the caller's timeout given to later hops, so that they respond before it expires."""
NAMED_MAX: Final = 100
UNREACHABLE: Final = float("inf")
MEMBERS_WAIT_S: Final = 2.0


class FarPurge(Struct, frozen=True):
    """Asks a region to wait up to `wait_s` for all members to apply `context`, whose origins are region-qualified."""

    context: Annotated[tuple[Stream, ...], Meta(max_length=32)]
    wait_s: Annotated[float, Meta(gt=0.0, le=60.0)]


class FarKeys(Struct, frozen=True):
    """Asks a region to run a key ring operation."""

    operation: Annotated[str, Meta(max_length=16)]
    key: Annotated[str, Meta(max_length=128)] = ""


class RegionPurged(Struct, frozen=True):
    """One region's acknowledgements of a purge."""

    region: str
    acked: int
    of: int
    missing: tuple[str, ...] = ()


class RegionKeys(Struct, frozen=True):
    """One region's result of a key operation. `holders` and `sealing` count, by fingerprint, who has each key and who encrypts with it."""

    region: str
    acknowledged: int
    of: int
    errors: dict[str, str] = {}
    holders: dict[str, int] = {}
    sealing: dict[str, int] = {}
    left: list[str] = []


def encode_json(what: Struct) -> str:
    return msgspec.json.encode(what).decode()


class WanRpc:
    """Reaches other regions through this region's gateways."""

    def __init__(self, cluster: ClusterState) -> None:
        self._cluster = cluster
        self._known: dict[str, float] = {}
        self.own = ""
        """This region's name as other regions know it. Empty until a gateway reports it."""
        self.has_old_agents = False
        """Whether release 0.9 runs in another region."""

    def poll(self) -> None:
        """Refresh from the gateways' reports. Call it once a second."""
        reports = self.gateway_reports()
        self.has_old_agents = any(fact.has_old_agents for fact in reports.values())
        nearest: dict[str, float] = {}
        for fact in reports.values():
            self.own = fact.own
            for name, seconds in fact.seconds.items():
                before = nearest.get(name, 0.0)
                nearest[name] = min(seconds, before) if seconds and before else seconds or before
        # Keep regions that lost their gateways, so that they are reported as unreachable.
        retired = {name for fact in reports.values() for name in fact.retired}
        self._known = {**dict.fromkeys(self._known.keys() - retired, UNREACHABLE), **nearest}

    def gateway_reports(self) -> dict[str, RemoteRegions]:
        """Return each local gateway's report on other regions."""
        cluster = self._cluster
        found = cluster.peers.remote_regions()
        if cluster.gateway is not None and cluster.gateway.remote_regions is not None:
            found[cluster.name] = cluster.gateway.remote_regions
        return found

    @property
    def names(self) -> tuple[str, ...]:
        """All regions seen so far, reachable or not, except those that were retired and have stopped."""
        return tuple(sorted(self._known))

    def unreachable(self) -> set[str]:
        return {name for name, seconds in self._known.items() if seconds == UNREACHABLE}

    def round_trips(self) -> dict[str, float]:
        """Return the gateway round-trip time to each reachable region, in seconds, or 0 if unmeasured."""
        return {name: seconds for name, seconds in self._known.items() if seconds != UNREACHABLE}

    async def request(self, what: str, argument: str, wait_s: float) -> dict[str, str]:
        """Send a request to all other regions. Return the responses by region, omitting those that did not respond."""
        cluster = self._cluster
        if cluster.gateway is not None:
            return await cluster.gateway.across(what, argument, wait_s)
        facts = self.gateway_reports()
        max_regions = max((len(fact.seconds) for fact in facts.values()), default=0)
        gateways = (name for name, fact in facts.items() if len(fact.seconds) == max_regions)
        values = await cluster.request_any(gateways, ACROSS, (what, argument, f"{wait_s:.3f}"), wait_s)
        return dict(zip(values[::2], values[1::2], strict=False))

    async def purged(self, context: tuple[Stream, ...], wait_s: float) -> list[RegionPurged]:
        """Return the other regions' acknowledgements of a context."""
        responses = await self.request(PURGE, encode_json(FarPurge(context, wait_s * REMOTE_TIMEOUT_SHARE)), wait_s)
        return [msgspec.json.decode(text, type=RegionPurged) for text in responses.values() if text]

    async def keys(self, operation: str, key: str, wait_s: float) -> list[RegionKeys]:
        """Run a key operation in all other regions."""
        responses = await self.request(KEYS, encode_json(FarKeys(operation, key)), wait_s)
        return [msgspec.json.decode(text, type=RegionKeys) for text in responses.values() if text]

    async def members(self) -> list[GatewayMember] | None:
        """Return all regions' gateways as a local gateway sees them, or None if none responds."""
        cluster = self._cluster
        if cluster.gateway is not None:
            return cluster.gateway.members()
        values = await cluster.request_any(self.gateway_reports(), WAN_MEMBERS, (), MEMBERS_WAIT_S)
        return msgspec.json.decode(values[0]) if values else None

    async def status_json(self) -> Wan:
        """Return the WAN status for the admin API."""
        reached = self.round_trips()
        return {
            "region": self._cluster.region,
            "gateway": self._cluster.gateway is not None,
            "regions": {name: round(reached[name] * 1000, 3) if name in reached else None for name in self.names},
            "members": await self.members(),
        }


async def not_known(what: str, arguments: tuple[str, ...]) -> tuple[str, ...]:
    """The RPC handler of an agent that is not a gateway. Always raises ValueError."""
    raise ValueError(f"{what!r} is not known here")


def remote_name(region: str, name: str) -> str:
    """Format a remote member's name for display."""
    return f"{region}/{inside(name, region)}"
