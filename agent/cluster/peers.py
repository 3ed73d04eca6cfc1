"""Tracks live members and decodes the parts of their gossiped state that the data path needs.

Other values stay encoded in the gossip core until `facts_of` requests them: a round-trip table is three times as large when decoded.
"""

from collections.abc import Callable, Iterable
from functools import lru_cache
from operator import itemgetter
from sys import intern

from msgspec.structs import replace

from agent.cluster.gossip.facts import (
    CacheSharing,
    CoordinatorEndpoint,
    EndpointFact,
    EndpointReports,
    Fact,
    Load,
    MemberInfo,
    RegionEndpoint,
    RegionEndpoints,
    RemoteEndpoints,
    RemoteRegions,
    decode,
)
from agent.cluster.gossip.interfaces import AnnouncedEndpoint, ReportedLoad
from agent.cluster.gossip.messages import UnreadableError
from agent.cluster.identity import Profile

Endpoints = dict[str, tuple[AnnouncedEndpoint, ...]]


class Peers:
    """Facts by member. Those of failed members are kept in case they return, but are not used.

    Endpoint removals are reported immediately. Additions are batched until `defer` calls back.
    """

    def __init__(self, notify_endpoints: Callable[[Endpoints], None], defer: Callable[[Callable[[], None]], object]) -> None:
        self._notify_endpoints = notify_endpoints
        self._defer = defer
        self._facts: dict[str, tuple[tuple[str, Fact], ...]] = {}
        """Sorted (key, fact) pairs per member. A dictionary per member would be larger than its contents."""
        self._loads: dict[str, tuple[Load, float]] = {}
        """Each member's load and when it was received."""
        self.live: dict[str, Profile] = {}
        """The other Pilotfish agents that are alive or suspect."""
        self._announcing: set[str] = set()
        """Members that announce endpoints or relay other regions'."""
        self.endpoints: Endpoints = {}
        """The endpoints as last reported."""
        self._deferred = False
        self._changed: set[str] = set()
        """Services whose endpoint lists must be rebuilt."""
        self.version = 0
        """Incremented when a member joins, leaves or changes its shared caches."""
        self.unreadable = 0
        """Values that did not fit their type or bounds."""

    def facts(self, member: str) -> dict[str, Fact]:
        """Return a member's decoded facts by key: endpoints, endpoint reports and consensus advertisements, among others."""
        return dict(self._facts.get(member, ()))

    def place_of(self, member: str) -> tuple[str, str]:
        """Region and zone of a live member."""
        profile = self.live[member]
        return profile.region, profile.zone

    def up(self, member: str, profile: Profile) -> None:
        """Mark a member as live."""
        new = member not in self.live
        self.live[member] = profile
        self.version += 1
        if new and member in self._announcing:
            self._touch(self._endpoints_of(member), at_once=False)

    def on_peer_lost(self, member: str) -> None:
        """Stop using a departed or failed member immediately."""
        if self.live.pop(member, None) is None:
            return
        self.version += 1
        if member in self._announcing:
            self._touch(self._endpoints_of(member), at_once=True)

    def changed(self, member: str, key: str, value: bytes | None, now: float = 0.0) -> None:
        """Apply a change to a member's key. A `value` of None deletes it."""
        fact = None
        if value is not None:
            try:
                fact = decode(key, value)
            except UnreadableError:
                self.unreadable += 1
        if isinstance(fact, Load):
            self._loads[member] = (replace(fact, latency={}), now)
            return
        if key == "load":
            self._loads.pop(member, None)
            return
        if key == "shares":
            self.version += 1
        stored = self._facts.get(member, ())
        old = next((_announced(each) for name, each in stored if name == key), ())
        new: tuple[EndpointFact, ...] = ()
        others = [pair for pair in stored if pair[0] != key]
        if isinstance(
            fact,
            EndpointReports
            | EndpointFact
            | RemoteEndpoints
            | RemoteRegions
            | MemberInfo
            | RegionEndpoint
            | RegionEndpoints
            | CacheSharing
            | CoordinatorEndpoint,
        ):
            interned = _intern_fact(fact)
            new = _announced(interned)
            others.append((intern(key), interned))
        if others:
            self._facts[member] = tuple(sorted(others, key=itemgetter(0)))
        else:
            self._facts.pop(member, None)
        if old or new:
            if self._endpoints_of(member):
                self._announcing.add(member)
            else:
                self._announcing.discard(member)
            if member in self.live:
                self._touch(old + new, at_once=bool(old))

    def forgot(self, member: str) -> None:
        """Drop all of a member's facts."""
        announced = self._endpoints_of(member)
        self._facts.pop(member, None)
        self._loads.pop(member, None)
        self._announcing.discard(member)
        if announced and member in self.live:
            self._touch(announced, at_once=True)

    def loads(self, now: float) -> dict[str, ReportedLoad]:
        """Return each live peer's last reported load."""
        return {member: ReportedLoad(load, now - at) for member, (load, at) in self._loads.items() if member in self.live}

    def judgements(self) -> dict[str, dict[str, EndpointReports]]:
        """Return live peers' breaker and ejection reports, by member and service."""
        found = {}
        for member in self.live:
            reports = {key.partition(":")[2]: fact for key, fact in self._facts.get(member, ()) if isinstance(fact, EndpointReports)}
            if reports:
                found[member] = reports
        return found

    def remote_regions(self) -> dict[str, RemoteRegions]:
        """Return each live gateway's report on other regions."""
        return {
            member: fact
            for member in self.live
            for key, fact in self._facts.get(member, ())
            if key == "regions" and isinstance(fact, RemoteRegions)
        }

    def _endpoints_of(self, member: str) -> list[EndpointFact]:
        return [each for _, fact in self._facts.get(member, ()) for each in _announced(fact)]

    def _touch(self, announced: Iterable[EndpointFact], *, at_once: bool) -> None:
        self._changed.update(each.service for each in announced)
        if at_once:
            self._refresh()
        elif not self._deferred:
            self._deferred = True
            self._defer(self._refresh)

    def _refresh(self) -> None:
        """Rebuild the changed services' endpoint lists, and report them if they differ."""
        self._deferred = False
        services, self._changed = self._changed, set()
        found: dict[str, list[AnnouncedEndpoint]] = {service: [] for service in services}
        for member in sorted(self._announcing & self.live.keys()) if services else ():
            for key, stored in self._facts[member]:
                for fact in _announced(stored):
                    if fact.service in services:
                        found[fact.service].append(AnnouncedEndpoint(member, fact, key.startswith("far:")))
        endpoints = {service: each for service, each in self.endpoints.items() if service not in services}
        endpoints.update((service, tuple(each)) for service, each in found.items() if each)
        if endpoints != self.endpoints:
            self.endpoints = endpoints
            self._notify_endpoints(dict(endpoints))


def _announced(fact: Fact | None) -> tuple[EndpointFact, ...]:
    if isinstance(fact, EndpointFact):
        return (fact,)
    return fact.endpoints if isinstance(fact, RemoteEndpoints) else ()


def _intern_fact(fact: Fact) -> Fact:
    """Intern the fields that many members share, so that a large cluster stores them once."""
    if isinstance(fact, EndpointFact):
        return _intern_endpoint(fact)
    if isinstance(fact, RemoteEndpoints):
        return RemoteEndpoints(tuple(_intern_endpoint(each) for each in fact.endpoints))
    return fact


def _intern_endpoint(endpoint: EndpointFact) -> EndpointFact:
    tags = _tags(tuple(sorted(endpoint.tags.items())))
    return replace(endpoint, service=intern(endpoint.service), zone=intern(endpoint.zone), region=intern(endpoint.region), tags=tags)


@lru_cache(maxsize=256)
def _tags(pairs: tuple[tuple[str, str], ...]) -> dict[str, str]:
    return dict(pairs)
