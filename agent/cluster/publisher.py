"""Publishes changes in this agent's state to gossip, with rate limits."""

from collections.abc import Callable
from typing import Final

from agent.cluster.gossip.damper import Damper
from agent.cluster.gossip.facts import CacheUse, HotObjects, RemoteRegions, RoundTrips, encode
from agent.cluster.gossip.interfaces import LocalFacts
from agent.cluster.gossip.io import Publish

HOT_S: Final = 30.0
"""Minimum interval between hot key filters. Each sends up to 1 kB to every member."""
HOT_KEY_LISTS_PER_S: Final = 2.0
"""Cluster-wide filter budget, which amounts to at most 2 kB/s per member."""
CACHE_S: Final = 5.0
CACHE_REPORTS_PER_S: Final = 10.0
HOT_OBJECTS_INTERVAL_S: Final = 2.0
"""Minimum interval between hot object lists. Each sends up to 1 kB to every member."""
HOT_OBJECT_LISTS_PER_S: Final = 10.0
HOT_OBJECTS_CHANGE_MIN: Final = 0.25
"""Minimum relative change before a rate is republished."""
PEERS_S: Final = 10.0
PEERS_MAX: Final = 24
"""With up to this many peers, all round-trip times are published and the latency matrix is shown per member."""
PEERS_OF_MANY: Final = 8
"""Larger clusters publish this many, sampled across zones, and the matrix is shown per zone."""
PEERS_STEP: Final = 0.25
"""Minimum relative change before a round-trip time is republished."""


class Publisher:
    """Sends updates to the core through `publish`. An item that the core rejects is reported to `refuse` and does not block the rest."""

    def __init__(self, publish: Callable[[Publish], object], refuse: Callable[[str], None]) -> None:
        self.hot_object_rates: Callable[[], dict[bytes, float]] = dict
        """Returns this agent's most requested objects (`facts.HotObjects`)."""
        self._publish = publish
        self._refuse = refuse
        self._damper = Damper()
        self._published: dict[str, bytes] = {}
        self._hot_at = float("-inf")
        self._peers_at = float("-inf")
        self._cache_at = float("-inf")
        self._hot_objects_at = float("-inf")
        self._hot_objects: dict[bytes, float] = {}
        self._peers: dict[str, float] = {}
        self._regions: RemoteRegions | None = None

    def publish_facts(self, facts: LocalFacts, now: float, members: int) -> None:
        """Publish the facts that changed. `members` is the cluster size."""
        urgent = {"health": encode(facts.health)}
        for service, reports in facts.judgements.items():
            urgent[f"judge:{service}"] = encode(reports)
        for endpoint in facts.endpoints:
            urgent[f"endpoint:{endpoint.service}:{endpoint.port}"] = encode(endpoint)
        self._advertise(urgent, withdraw=("judge:", "endpoint:"))
        self._publish_items(self._rate_limited_items(facts, now, members), urgent=False)

    def _rate_limited_items(self, facts: LocalFacts, now: float, members: int) -> list[tuple[str, bytes | None]]:
        items: list[tuple[str, bytes | None]] = []
        load = self._damper.report(now, facts.load, members)
        if load is not None:
            items.append(("load", encode(load)))
        if facts.hot is None and "hot" in self._published:
            items.append(("hot", None))
        if facts.hot is not None and now - self._hot_at >= max(HOT_S, members / HOT_KEY_LISTS_PER_S):
            value = encode(facts.hot)
            if value != self._published.get("hot"):
                self._hot_at = now
                items.append(("hot", value))
        return items

    def advertise_member(self, group: str, value: bytes) -> None:
        """Publish our encoded `MemberInfo` for a consensus group."""
        self._advertise({f"seat:{group}": value})

    def advertise_endpoint(self, group: str, value: bytes) -> None:
        """Publish our encoded `RegionEndpoint` for the global group."""
        self._advertise({f"door:{group}": value})

    def advertise_endpoints(self, values: dict[str, bytes]) -> None:
        """Publish encoded `RegionEndpoints` by key, withdrawing the keys no longer present."""
        self._advertise(values, withdraw=("doors:",))

    def publish_cache_sharing(self, value: bytes) -> None:
        """Publish our encoded `CacheSharing`."""
        self._advertise({"shares": value})

    def advertise_coordinator(self, value: bytes) -> None:
        """Publish the local coordinator's encoded `CoordinatorEndpoint`."""
        self._advertise({"chair": value})

    def publish_remote_endpoints(self, parts: dict[str, bytes]) -> None:
        """Publish encoded `RemoteEndpoints` by key, withdrawing the keys no longer present."""
        self._advertise(parts, withdraw=("far:",))

    def publish_regions(self, regions: RemoteRegions) -> None:
        """Publish the other regions if the set or a round-trip time changed."""
        before = self._regions
        if before is None or _regions_changed(before, regions):
            self._regions = regions
            self._publish_items([("regions", encode(regions))], urgent=True)

    def publish_round_trips(self, seconds: dict[str, float], places: Callable[[str], tuple[str, str]], now: float) -> None:
        """Periodically publish a sample of probe round-trip times, if they changed. `places` returns a member's (region, zone)."""
        if now - self._peers_at < PEERS_S:
            return
        self._peers_at = now
        names = sorted(seconds) if len(seconds) <= PEERS_MAX else _sample(sorted(seconds), places)
        chosen = {name: round(seconds[name], 5) for name in names if seconds[name] > 0.0}
        moved = chosen.keys() != self._peers.keys() or any(_moved(self._peers[name], value) for name, value in chosen.items())
        if moved:
            self._peers = chosen
            self._publish_items([("peers", encode(RoundTrips(chosen)))], urgent=False)

    def publish_cache(self, use: CacheUse | None, now: float, members: int) -> None:
        """Publish the hot objects and, less often since they are only for display, the cache statistics."""
        self._publish_hot_objects(self.hot_object_rates(), now, members)
        if use is not None and now - self._cache_at >= max(CACHE_S, members / CACHE_REPORTS_PER_S):
            value = encode(use)
            if value != self._published.get("cache"):
                self._cache_at = now
                self._publish_items([("cache", value)], urgent=False)

    def _publish_hot_objects(self, rates: dict[bytes, float], now: float, members: int) -> None:
        """Publish the most requested objects if their keys or rates changed."""
        before = self._hot_objects
        steady = before.keys() == rates.keys() and all(
            abs(before[key] - rate) <= HOT_OBJECTS_CHANGE_MIN * before[key] for key, rate in rates.items()
        )
        if steady or now - self._hot_objects_at < max(HOT_OBJECTS_INTERVAL_S, members / HOT_OBJECT_LISTS_PER_S):
            return
        self._hot_objects_at = now
        self._hot_objects = rates
        self._publish_items([("asked", encode(HotObjects(rates)) if rates else None)], urgent=False)

    def _advertise(self, values: dict[str, bytes], withdraw: tuple[str, ...] = ()) -> None:
        """Urgently publish the values that changed, and withdraw the other keys that have one of these prefixes."""
        items: list[tuple[str, bytes | None]] = [(key, value) for key, value in values.items() if self._published.get(key) != value]
        items.extend((key, None) for key in self._published if key.startswith(withdraw) and key not in values)
        self._publish_items(items, urgent=True)

    def _publish_items(self, items: list[tuple[str, bytes | None]], *, urgent: bool) -> None:
        if not items:
            return
        try:
            self._publish(Publish(tuple(items), urgent))
        except ValueError:
            for item in items:  # retry individually so that the valid items are published
                try:
                    self._publish(Publish((item,), urgent))
                except ValueError as error:
                    self._refuse(str(error))
        for key, value in items:
            if value is None:
                self._published.pop(key, None)
            else:
                self._published[key] = value


def _regions_changed(before: RemoteRegions, after: RemoteRegions) -> bool:
    if before.own != after.own or before.retired != after.retired or before.seconds.keys() != after.seconds.keys():
        return True
    if before.has_old_agents != after.has_old_agents:
        return True
    return any(_moved(before.seconds[name], seconds) for name, seconds in after.seconds.items())


def _moved(before: float, now: float) -> bool:
    """Whether a round-trip time changed enough to republish."""
    return abs(now - before) > PEERS_STEP * before


def _sample(names: list[str], places: Callable[[str], tuple[str, str]]) -> list[str]:
    """Pick members round-robin across zones, in the same order on every member."""
    by_place: dict[tuple[str, str], list[str]] = {}
    for name in names:
        by_place.setdefault(places(name), []).append(name)
    groups = [by_place[place] for place in sorted(by_place)]
    return [group[rank] for rank in range(PEERS_OF_MANY) for group in groups if rank < len(group)][:PEERS_OF_MANY]
