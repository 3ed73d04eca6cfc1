"""Relays invalidations between regions and qualifies origin names with their region.

An origin keeps its sequence numbers in every region, so agents detect gaps regardless of the route or of gateway outages.

A gateway forwards each new invalidation to its other side (`forward_to_wan`, `forward_to_lan`). After an outage, `Bridge.compare` fetches,
repeats and announces the numbers one side missed. Agents that cannot obtain them mark their cache stale.
"""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from agent.cluster.gossip.io import Backfill, Input, Received
from agent.cluster.gossip.messages import Invalidation, Invalidations, Stream, Streams, encode
from agent.cluster.gossip.streams import BORDER, MISSING_MAX, StreamState

if TYPE_CHECKING:
    from agent.cluster.gossip.invalidation import Invalidator

RECENT_S: Final = 1_800.0
"""Streams idle for longer are not compared, since one side may already have pruned them."""


def region_of(origin: str) -> str:
    """Return the region prefix of an origin, or an empty string for a local origin."""
    return origin.partition(BORDER)[0] if BORDER in origin else ""


def outside(origin: str, region: str) -> str:
    """Qualify an origin with `region`, unless it is already qualified."""
    return origin if BORDER in origin or not region else region + BORDER + origin


def inside(origin: str, region: str) -> str:
    """Strip the origin's region prefix if it is `region`."""
    return origin.partition(BORDER)[2] if region and region_of(origin) == region else origin


def renamed(context: Iterable[Stream], region: str, *, out: bool) -> tuple[Stream, ...]:
    """Translate a context's origins for use outside (`out`) or inside the region."""
    name = outside if out else inside
    return tuple(Stream(name(stream.origin, region), stream.generation, stream.sequence) for stream in context)


def format_origin(origin: str) -> str:
    """Format an origin for display."""
    return origin.replace(BORDER, "/")


class BridgedInput(Struct, frozen=True):
    """An input for the WAN or LAN gossip core."""

    to_wan: bool
    item: Input


class Bridge:
    """Bridges the LAN and WAN cores of the gateway `name`. The host feeds each `BridgedInput` to the core it names."""

    def __init__(self, region: str, name: str) -> None:
        self.region = region
        self.name = name
        self._ahead: dict[tuple[bool, str, int], int] = {}
        """Streams on which one side was ahead at the last comparison: (to_wan, origin, generation) -> sequence number."""
        self.backfilled = 0
        """Count of sequence numbers that one side had missed."""

    def forward_to_wan(self, item: Invalidation) -> BridgedInput | None:
        """Forward a LAN invalidation to the WAN, unless it came from another region."""
        if BORDER in item.origin:
            return None
        return BridgedInput(to_wan=True, item=_repeat(item, outside(item.origin, self.region)))

    def forward_to_lan(self, item: Invalidation) -> BridgedInput | None:
        """Forward a WAN invalidation to the LAN. One from this region is new here only if the region is partitioned."""
        name = inside(item.origin, self.region)
        if BORDER not in item.origin or name == self.name:
            return None
        return BridgedInput(to_wan=False, item=_repeat(item, name))

    def compare(self, now: float, lan: Invalidator, wan: Invalidator) -> list[BridgedInput]:
        """Repair streams on which one side was ahead in two consecutive calls. Call it once a second."""
        found: list[BridgedInput] = []
        ahead: dict[tuple[bool, str, int], int] = {}
        for to_wan, stream, other in self._pairs(lan, wan):
            target = wan if to_wan else lan
            theirs = target.streams.get((other, stream.generation))
            known = theirs.highest if theirs is not None else target.departed.pruned.get((other, stream.generation), 0)
            is_ahead = stream.highest > known and now - stream.advanced_at < RECENT_S
            if is_ahead and not target.is_obsolete(other, stream.generation):
                key = (to_wan, other, stream.generation)
                if key in self._ahead:
                    found.extend(self._backfill(to_wan, stream, known, other, lan if to_wan else wan))
                else:
                    ahead[key] = stream.highest
        self._ahead = ahead
        return found

    def _pairs(self, lan: Invalidator, wan: Invalidator) -> Iterator[tuple[bool, StreamState, str]]:
        """Yield (to_wan, stream, the origin's name on the other side)."""
        for (origin, _), stream in sorted(lan.streams.items()):
            if BORDER not in origin:
                yield True, stream, outside(origin, self.region)
        for (origin, _), stream in sorted(wan.streams.items()):
            name = inside(origin, self.region)
            if BORDER in origin and name != self.name:
                yield False, stream, name

    def _backfill(self, to_wan: bool, stream: StreamState, known: int, other: str, source: Invalidator) -> Iterator[BridgedInput]:
        numbers = range(known + 1, stream.highest + 1)
        self.backfilled += len(numbers)
        fetch: list[int] = []
        if len(numbers) <= MISSING_MAX:
            for number in numbers:
                item = source.ring.get(stream.origin, stream.generation, number)
                if item is not None:
                    yield BridgedInput(to_wan, _repeat(item, other))
                else:
                    fetch.append(number)
        if fetch:
            yield BridgedInput(not to_wan, Backfill(stream.origin, stream.generation, tuple(fetch)))
        yield BridgedInput(to_wan, Received(encode(Streams("", (Stream(other, stream.generation, stream.highest),)))))


def _repeat(item: Invalidation, origin: str) -> Received:
    return Received(encode(Invalidations((replace(item, origin=origin, ack=False, after=()),), rumour=True)))
