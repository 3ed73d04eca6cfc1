"""Cross-region requests: purge acknowledgements, key ring changes and gateway lists.

An agent sends the request to a local gateway, which forwards it to a gateway of each other region, which queries its own members.
Each hop is an RPC with a JSON payload. A region that does not respond in time is reported as unreachable.
"""

import asyncio
from collections.abc import Iterable
from typing import Annotated, Any, Final, TypeVar

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from agent.cluster.state import ClusterState
from agent.core.gossip.cross_region import inside, renamed
from agent.core.gossip.facts import Load, RemoteRegions
from agent.core.gossip.interfaces import PurgeResult, RegionResult
from agent.core.gossip.messages import Stream

ACROSS: Final = "across"
"""The question to a gateway of one's own region; its arguments are a question to all others."""
PURGE, KEYS, WAN_MEMBERS = "far-purge", "far-keys", "wan-members"
GREET_S: Final = 1.0
"""A gateway is one that answers a ping so soon; two are tried at once."""
SHARE_ACROSS: Final = 0.9
SHARE_THERE: Final = 0.8
"""Of the time that the caller waits: those who are asked must answer before it is over."""
NAMED_MAX: Final = 100
UNREACHABLE: Final = float("inf")
MEMBERS_WAIT_S: Final = 2.0


class FarPurge(Struct, frozen=True):
    """Who has all of `context`, which names streams as other regions call them? wait_s: until this has passed, or all have."""

    context: Annotated[tuple[Stream, ...], Meta(max_length=32)]
    wait_s: Annotated[float, Meta(gt=0.0, le=60.0)]


class FarKeys(Struct, frozen=True):
    """Do this with your region's key rings."""

    operation: Annotated[str, Meta(max_length=16)]
    key: Annotated[str, Meta(max_length=128)] = ""


class RegionPurged(Struct, frozen=True):
    """How far a purge came in one region."""

    region: str
    acked: int
    of: int
    missing: tuple[str, ...] = ()


class RegionKeys(Struct, frozen=True):
    """How far an order to the key rings came in one region. Fingerprint → how many members have it, and how many seal with it."""

    region: str
    acknowledged: int
    of: int
    errors: dict[str, str] = {}
    holders: dict[str, int] = {}
    sealing: dict[str, int] = {}


T = TypeVar("T", RegionPurged, RegionKeys, Load)


def said(what: Struct) -> str:
    return msgspec.json.encode(what).decode()


def heard(text: str, kind: type[T]) -> T:
    """Raises ValueError."""
    return msgspec.json.decode(text, type=kind)


class WanRpc:
    """What an agent knows of other regions: what the gateways of its own tell it."""

    def __init__(self, cluster: ClusterState) -> None:
        self._cluster = cluster
        self._known: dict[str, float] = {}
        self.own = ""
        """What this region is called by others; empty while no gateway has said so."""

    def look(self) -> None:
        """Each second: take what the gateways say now."""
        said_by = self.said()
        for fact in said_by.values():
            self.own = fact.own
        nearest: dict[str, float] = {}
        for fact in said_by.values():
            for name, seconds in fact.seconds.items():
                before = nearest.get(name, 0.0)
                nearest[name] = min(seconds, before) if seconds and before else seconds or before
        # Names are kept without a gateway too: it is told of them that they cannot be reached.
        self._known = {**dict.fromkeys(self._known, UNREACHABLE), **nearest}

    def said(self) -> dict[str, RemoteRegions]:
        """Gateway of this region → what it says of others."""
        cluster = self._cluster
        found = cluster.peers.far_regions()
        if cluster.gateway is not None and cluster.gateway.far is not None:
            found[cluster.name] = cluster.gateway.far
        return found

    @property
    def names(self) -> tuple[str, ...]:
        """All that there have been, reachable or not."""
        return tuple(sorted(self._known))

    def round_trips(self) -> dict[str, float]:
        """To the regions that can be reached, seconds between gateways; 0 where that was not measured yet."""
        return {name: seconds for name, seconds in self._known.items() if seconds != UNREACHABLE}

    async def ask(self, what: str, argument: str, wait_s: float) -> dict[str, str]:
        """Region → what one of its gateways answers; those that are missing do not answer."""
        cluster = self._cluster
        if cluster.gateway is not None:
            return await cluster.gateway.across(what, argument, wait_s)
        facts = self.said()
        most = max((len(fact.seconds) for fact in facts.values()), default=0)
        gateway = await greeted(cluster, (name for name, fact in facts.items() if len(fact.seconds) == most), wait_s)
        if not gateway:
            return {}
        answers = await cluster.rpc.ask((gateway,), cluster.stamps.now(), ACROSS, (what, argument, f"{wait_s:.3f}"), wait_s)
        found = answers.get(gateway)
        return dict(zip(found.values[::2], found.values[1::2], strict=False)) if found is not None else {}

    async def purged(self, context: tuple[Stream, ...], wait_s: float) -> list[RegionPurged]:
        """How far what a context names came elsewhere."""
        answers = await self.ask(PURGE, said(FarPurge(context, wait_s * SHARE_THERE)), wait_s)
        return [heard(text, RegionPurged) for text in answers.values() if text]

    async def keys(self, operation: str, key: str, wait_s: float) -> list[RegionKeys]:
        """The same order in all other regions."""
        answers = await self.ask(KEYS, said(FarKeys(operation, key)), wait_s)
        return [heard(text, RegionKeys) for text in answers.values() if text]

    async def members(self, wait_s: float) -> list[dict[str, Any]] | None:
        """The gateways of all regions, as one of this region sees them. None: no gateway answers."""
        cluster = self._cluster
        if cluster.gateway is not None:
            return cluster.gateway.members()
        gateway = await greeted(cluster, self.said(), wait_s)
        answers = await cluster.rpc.ask((gateway,) if gateway else (), cluster.stamps.now(), WAN_MEMBERS, (), wait_s)
        return msgspec.json.decode(answers[gateway].values[0]) if gateway in answers and answers[gateway].values else None

    async def shown(self) -> dict[str, Any]:
        """For the admin API."""
        reached = self.round_trips()
        return {
            "region": self._cluster.region,
            "gateway": self._cluster.gateway is not None,
            "regions": {name: round(reached[name] * 1000, 3) if name in reached else None for name in self.names},
            "members": await self.members(MEMBERS_WAIT_S),
        }


async def greeted(cluster: ClusterState, names: Iterable[str], wait_s: float) -> str:
    """The first of some members that answers; empty where none does."""
    answers = await cluster.rpc.ask(names, cluster.stamps.now(), "echo", (), min(GREET_S, wait_s / 2), enough=1)
    return next(iter(answers), "")


async def not_known(what: str, arguments: tuple[str, ...]) -> tuple[str, ...]:
    """The answer of who is no gateway. Raises ValueError."""
    raise ValueError(f"{what!r} is not known here")


async def waited(
    cluster: ClusterState, regions: WanRpc, kind: str, host: bytes, value: bytes, soft: bool, wait_s: float, after: tuple[Stream, ...]
) -> PurgeResult:
    """Issue an invalidation and wait for the members of all regions."""
    asking: list[asyncio.Task[list[RegionPurged]]] = []

    def on_number(sequence: int) -> None:
        if regions.names and wait_s > 0.0:
            own = Stream(cluster.name, cluster.gossiper.core.invalidations.own.generation, sequence)
            asking.append(asyncio.ensure_future(regions.purged(renamed((own, *after), regions.own, out=True), wait_s)))

    here = await cluster.purges.issue_and_wait(kind, host, value, soft, wait_s, after, on_number)
    if not asking:
        return here
    there = {each.region: each for each in await asking[0]}
    missing = (*here.missing, *(far_name(each.region, name) for each in there.values() for name in each.missing))
    return replace(
        here,
        acked=here.acked + sum(each.acked for each in there.values()),
        of=here.of + sum(each.of for each in there.values()),
        missing=missing[:NAMED_MAX],
        regions={
            regions.own: RegionResult(here.acked, here.of),
            **{name: RegionResult(each.acked, each.of) for name, each in sorted(there.items())},
        },
        unreachable=tuple(name for name in regions.names if name not in there),
    )


def far_name(region: str, name: str) -> str:
    """A member of another region, for people."""
    return f"{region}/{inside(name, region)}"
