"""Exchanges endpoints, load, endpoint health and purges between the proxy and the cluster. Requests never wait for it."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from time import time
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from agent.cache.http.config import CachePolicy
from agent.cache.http.hot import hottest
from agent.cache.http.outbox import Outbox
from agent.cache.http.rules import key_of
from agent.cache.http.store import CacheStore
from agent.cluster.gossip.bloom import Builder
from agent.cluster.gossip.facts import EndpointFact, EndpointReports, EndpointState, Health, HotKeys, Load
from agent.cluster.gossip.interfaces import AnnouncedEndpoint, LocalFacts, PurgeResult, ReportedLoad
from agent.cluster.gossip.invalidation import OBJECT_KINDS
from agent.cluster.gossip.messages import Invalidation
from agent.core.breaker import CLOSED, OPEN
from agent.proxy.agent_state import AgentState
from agent.proxy.announcer import Announcer
from agent.proxy.cache.purging import KINDS, purge
from agent.proxy.config import Announcement
from agent.proxy.load import AppReport, LoadMeter
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.directory import FAILED, PRESENT, Directory
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.routing.peer_reports import Advice, RemoteLoads
from agent.proxy.routing.predictive.cluster import PredictiveCluster
from agent.proxy.routing.predictive.load_report import REPORTED
from agent.proxy.routing.zones import latency_class
from agent.runtime.pod import pod_namespace
from agent.runtime.resolver import is_name
from agent.runtime.task_set import TaskSet

if TYPE_CHECKING:
    from agent.cluster.snapshot import Row

LAG_DEGRADED_S: Final = 0.25
"""Event loop lag above which the agent reports itself as degraded."""
ENDPOINT_REPORTS_MAX: Final = 64
MEMBERS_SCANNED_PER_S: Final = 200
"""Limits the member scan, which runs at most once a second. Urgent changes arrive through callbacks."""
DEFAULT_POLICY: Final = CachePolicy()
WITHDRAW_S: Final = 0.5
"""Minimum delay between withdrawing announcements and closing listeners. Gossip reaches 1,000 members sooner."""
KEYS: Final = 768
"""Gives a 960-byte filter, which must fit in one gossip packet."""
SCAN_INTERVAL_S: Final = 30
"""Seconds between cache scans."""
EMPTY_SCAN_INTERVAL_S: Final = 5
"""Seconds between cache scans while no key is hot."""
ADDED_PER_S: Final = 128
"""Adding this many keys takes about half a millisecond."""
CHANGED_MIN: Final = 0.1
"""The published filter is rebuilt only if more than this fraction of the keys changed."""
OLD_S: Final = 5.0
"""Age at which a report triggers a probe. Half its lifetime (`peer_reports.FRESH_S`), which leaves time for the response."""
PROBES_PER_S: Final = 8
"""About 2 kB/s, enough to keep 40 members fresh."""
IN_USE_S: Final = 10.0
"""Endpoints idle for this long are not probed."""
WAIT_S: Final = 1.0
AGAIN_S: Final = 2.0
"""Minimum interval between probes of one member, whether or not it responded."""


class UrlInvalidation(NamedTuple):
    """An invalidation of one URL or, if `host` is empty, a soft purge of the whole service."""

    service: str
    host: bytes = b""
    target: bytes = b""


def url_outbox() -> Outbox[UrlInvalidation]:
    """The outbox for the URLs that unsafe requests invalidate."""
    return Outbox(merge=lambda queued, _: queued, widen=lambda invalidation: UrlInvalidation(invalidation.service))


class LoadProbes:
    """Probes the load of members that receive requests but whose last report is stale.

    Load gossip has a cluster-wide budget (`agent.cluster.gossip.damper`), so updates are rare in a large cluster. Probes are rate-limited
    and go to the stalest member first. If a probe is not answered, the old report expires as usual.
    `fetch_load` fetches a member's load, or raises LookupError or TimeoutError. `on_load(member, load, now)` receives each result.
    """

    def __init__(self, fetch_load: Callable[[str, float], Awaitable[Load]], on_load: Callable[[str, Load, float], None]) -> None:
        self._ask = fetch_load
        self._heard = on_load
        self._probed_at: dict[str, float] = {}
        self._requests: dict[str, tuple[int, float]] = {}
        """Address → (request count, time it last changed)."""
        self._tasks = TaskSet()
        self.sent = 0
        self.answered = 0

    def tick(self, clusters: Iterable[Cluster], members: Mapping[str, list[str]], reported_at: Callable[[str], float], now: float) -> None:
        """Call every second. `members` maps names to announced addresses; `reported_at` gives an address's last report time."""
        used = self._used(clusters, now)
        self._probed_at = {member: at for member, at in self._probed_at.items() if now - at < AGAIN_S}
        stale: list[tuple[float, str]] = []
        for member, addresses in members.items():
            if member in self._probed_at or not any(address in used for address in addresses):
                continue
            at = min(reported_at(address) for address in addresses)
            if now - at > OLD_S:
                stale.append((at, member))
        for _, member in sorted(stale)[:PROBES_PER_S]:
            self._probed_at[member] = now
            self.sent += 1
            self._tasks.start(self._probe(member, now))

    def stop(self) -> None:
        self._tasks.cancel()

    async def _probe(self, member: str, now: float) -> None:
        try:
            load = await self._ask(member, WAIT_S)
        except LookupError, TimeoutError, ValueError, RuntimeError:
            return  # its report expires
        self.answered += 1
        self._heard(member, load, now)

    def _used(self, clusters: Iterable[Cluster], now: float) -> set[str]:
        requests: dict[str, tuple[int, float]] = {}
        for cluster in clusters:
            for endpoint in cluster.endpoints:
                count, at = self._requests.get(endpoint.address, (0, float("-inf")))
                requests[endpoint.address] = (endpoint.requests, now) if endpoint.requests != count else (count, at)
        self._requests = requests
        return {address for address, (_, at) in requests.items() if now - at < IN_USE_S}


class HotDigest:
    """Incrementally builds the digest of this agent's most requested cache keys.

    Call `tick` every second. `value` is the digest to publish, or None if no key is hot.
    """

    def __init__(self) -> None:
        self.value: HotKeys | None = None
        self._keys: frozenset[bytes] = frozenset()
        self._building: Builder | None = None
        self._pending: list[bytes] = []
        self._wait = 0

    def tick(self, store: CacheStore) -> None:
        if self._building is not None:
            batch, self._pending = self._pending[:ADDED_PER_S], self._pending[ADDED_PER_S:]
            for key in batch:
                self._building.add(key)
            if not self._pending:
                self.value, self._building = self._building.value, None
            return
        self._wait -= 1
        if self._wait <= 0:
            self._scan(store)
            self._wait = SCAN_INTERVAL_S if self._keys else EMPTY_SCAN_INTERVAL_S

    def _scan(self, store: CacheStore) -> None:
        found = hottest(store, time(), KEYS)
        keys = frozenset(found)
        if len(keys ^ self._keys) <= CHANGED_MIN * len(self._keys):
            return
        self._keys = keys
        if not keys:
            self.value = None
        else:
            self._building, self._pending = Builder(len(found)), found


class MeshNode(Protocol):
    """The subset of `agent.cluster.node.ClusterNode` that the mesh uses. Tests supply a fake."""

    on_endpoints: Callable[[dict[str, tuple[AnnouncedEndpoint, ...]]], None]
    on_invalidation: Callable[[Invalidation], None]
    on_mark_stale: Callable[[float, tuple[bytes, ...], bool], None]
    on_loads: Callable[[dict[str, ReportedLoad]], None]
    on_endpoint_reports: Callable[[dict[str, dict[str, EndpointReports]]], None]
    facts: Callable[[], LocalFacts]
    running: bool

    def members(self) -> list[Row]: ...
    def region_round_trips(self) -> dict[str, float]: ...
    async def query_load(self, name: str, wait_s: float) -> Load: ...
    def holders(self, keys: tuple[bytes, ...]) -> tuple[list[str], int]: ...
    def publish(self) -> None: ...
    def invalidate(self, kind: str, host: bytes, value: bytes, soft: bool) -> str: ...
    async def invalidate_and_wait(
        self, kind: str, host: bytes, value: bytes, soft: bool, wait_s: float, after: str = ""
    ) -> PurgeResult: ...


class Mesh:
    """Connects an agent's data path to its cluster node.

    Outward, the node collects `facts` about once a second, and invalidations leave through the rate-limited `Outbox`. Inward, the node
    calls the `on_*` methods: announced endpoints go through the `Directory` to the services, loads to the balancers, peers' breaker states
    to `Advice`, and invalidations to the caches.
    """

    def __init__(self, agent: AgentState, keep_s: float, region: str = "", zone: str = "") -> None:
        self.agent = agent
        self._region = region
        self._zone = zone
        self.node: MeshNode | None = None
        self.directory = Directory(keep_s)
        self.advice = Advice()
        self.remote = RemoteLoads()
        self._predictive: list[PredictiveCluster] = []
        self.probes = LoadProbes(self._fetch_load, self._record_load)
        self.outbox = url_outbox()
        self.meter = LoadMeter()
        self.hot = HotDigest()
        self.announcer = Announcer(self._changed, agent.random)
        self.sent: dict[str, int] = {}
        """Invalidations by kind."""
        self.received: dict[str, int] = {}
        self.stale_marks = 0
        self.on_objects: Callable[[str, bytes, bytes, bool], None] = lambda kind, host, value, is_for_tiers: None
        """Receives peers' object invalidations. Set by the object cache, if there is one."""
        self.on_objects_missed: Callable[[float, bool], None] = lambda older_than, is_join: None
        """Called when object invalidations before the given time (`time.perf_counter`) may have been missed."""
        self.refused = 0
        """Count of unusable announcements, such as those without an IP address or weight."""
        self._namespace = pod_namespace()
        self._found: dict[str, tuple[AnnouncedEndpoint, ...]] = {}
        self._members: dict[str, list[str]] = {}
        """Addresses that each member announces."""
        self._opened: dict[str, set[str]] = {}
        self._started = False
        """Whether the node has ever run. Before that it has no member list."""
        self._next_scan_at = 0.0
        self._classes: dict[str, int] = {}
        """Latency class of each region."""
        self._applying = False
        self._flushing = False
        self._timer: asyncio.TimerHandle | None = None

    def attach(self, node: MeshNode) -> None:
        """Register the callbacks. Call before the node starts."""
        self.node = node
        node.on_endpoints = self.on_endpoints
        node.on_invalidation = self.on_invalidation
        node.on_mark_stale = self.on_mark_stale
        node.on_loads = self.on_loads
        node.on_endpoint_reports = self.on_endpoint_reports
        node.facts = self.facts
        self.agent.path.broadcast_invalidation = self.broadcast_invalidation

    def install(self, wanted: list[tuple[Announcement, EndpointSpec]]) -> None:
        """Apply the configured announcements."""
        self.announcer.install(wanted)

    def stop(self) -> None:
        self.agent.path.broadcast_invalidation = None
        self.announcer.stop()
        self.probes.stop()
        if self._timer is not None:
            self._timer.cancel()

    # -- endpoints

    def announced(self, service: str) -> list[EndpointSpec]:
        """Return the endpoints that members, including this one, announce for a service."""
        return self.directory.endpoints().get(service, [])

    def on_endpoints(self, found: dict[str, tuple[AnnouncedEndpoint, ...]]) -> None:
        """Replace the set of announced endpoints."""
        self._found = found
        self._schedule()

    def _changed(self) -> None:
        """Our own announcements changed."""
        if self.node is not None:
            self.node.publish()
        self._schedule()

    def _schedule(self) -> None:
        """Coalesce membership changes into one update per event-loop iteration."""
        if not self._applying:
            self._applying = True
            self.agent.loop.call_soon(self._apply)

    def _apply(self) -> None:
        self._applying = False
        self._started = self._started or self._running
        rows: dict[str, list[tuple[str, EndpointSpec]]] = {}
        self._members = {}
        own = self.agent.agent_id
        announced = [AnnouncedEndpoint(own, fact) for fact in self._own()]
        for found in self._found.values():
            announced.extend(one for one in found if one.member != own)
        for one in announced:
            spec = _spec(one)
            if spec is None:
                self.refused += 1
                continue
            for name in _names_of(one.fact, self._namespace):
                rows.setdefault(name, []).append((one.member, spec))
            if not one.far:  # a gateway reports its own load, not that of other regions' endpoints
                self._members.setdefault(one.member, []).append(spec.address)
        self.directory.update(rows, self._states(self._others()), self.agent.loop.time())
        self._install()

    def _install(self) -> None:
        endpoints = self.directory.endpoints()
        for name, sources in self.agent.sources.items():
            if sources.cluster.service.discovered:
                sources.take_announced(endpoints.get(name, []))

    def _states(self, others: list[Row]) -> dict[str, str]:
        """Return the other members' states. After this agent leaves, all count as failed, so their endpoints are kept for a while."""
        states = {row.name: row.state for row in others}
        return states if self._running else dict.fromkeys(states, FAILED)

    @property
    def _running(self) -> bool:
        return self.node is not None and self.node.running

    def _others(self) -> list[Row]:
        rows = self.node.members() if self._started and self.node is not None else []
        return [row for row in rows if row.name != self.agent.agent_id]

    # -- published state

    def _own(self) -> list[EndpointFact]:
        return [
            EndpointFact(
                one.service,
                spec.host,
                spec.port,
                self._zone,
                self._region,
                one.tags,
                one.weight,
                namespace=self._namespace,
            )
            for one, spec in self.announcer.healthy()
        ]

    def facts(self) -> LocalFacts:
        """Return the state to gossip. The node calls this about once a second."""
        agent = self.agent
        load = self.meter.read(agent.path, agent.application, agent.loop_lag_s)
        return LocalFacts(self._health(), load, self._endpoint_reports(), tuple(self._own()), self.hot.value)

    def report(self, ai: float | None, in_flight: int | None, queue: int | None, metrics: Mapping[str, float], ttl_s: float) -> None:
        """Record the application's load report. None marks a value that it did not report."""
        self.meter.app = AppReport(ai, in_flight, queue, metrics, ttl_s)

    def _health(self) -> Health:
        agent = self.agent
        if agent.path.draining:
            return Health(3, "draining")
        ready, reason = agent.ready()
        if not ready:
            return Health(2, reason[:256])
        if agent.loop_lag_s > LAG_DEGRADED_S:
            return Health(1, f"the event loop is {agent.loop_lag_s * 1000:.0f} ms late")
        return Health()

    def _endpoint_reports(self) -> dict[str, EndpointReports]:
        now = self.agent.loop.time()
        found: dict[str, EndpointReports] = {}
        for name, cluster in self.agent.path.clusters.items():
            unhealthy = _unhealthy_endpoints(cluster, now)
            if unhealthy and name != "application" and len(name) <= 128:
                found[name] = EndpointReports(unhealthy)
        return found

    def holders(self, service: str, host: bytes, target: bytes) -> tuple[list[str], int]:
        """Return the other members whose hot-key digest probably contains the URL, and how many members publish a digest."""
        table = self.agent.path.table
        keys = {key_of(service, host.lower(), target, DEFAULT_POLICY)}
        keys.update(key_of(shaped, host.lower(), target, policy) for shaped, policy in table.shaped if shaped.startswith(service))
        return self.node.holders(tuple(sorted(keys))) if self.node is not None else ([], 0)

    def withdraw(self) -> float:
        """Withdraw all announcements. Return the seconds that peers need to notice."""
        return WITHDRAW_S if self.announcer.withdraw() and self.node is not None else 0.0

    # -- state from peers

    def on_loads(self, loads: dict[str, ReportedLoad]) -> None:
        """Loads of live members, each as last reported."""
        now = self.agent.loop.time()
        for member, reported in loads.items():
            self._record_load(member, reported.load, now - reported.age_s)

    def _record_load(self, member: str, load: Load, now: float) -> None:
        for address in self._members.get(member, ()):
            self.remote.report(address, float(load.in_flight + load.queue), max(load.cpu, load.ai), now)
            for cluster in self._predictive:
                if (stats := cluster.estimator.stats.get(address)) is not None:
                    stats.set_report({name: float(getattr(load, name)) for name in REPORTED}, now, from_header=False)

    async def _fetch_load(self, member: str, wait_s: float) -> Load:
        if self.node is None:
            raise LookupError(member)
        return await self.node.query_load(member, wait_s)

    def on_endpoint_reports(self, judgements: dict[str, dict[str, EndpointReports]]) -> None:
        """Apply the breaker and ejection states that live members report, keyed by member and service."""
        now = self.agent.loop.time()
        for peer in self._opened.keys() - judgements.keys():
            self.advice.forget(peer)
            del self._opened[peer]
        for peer, services in judgements.items():
            if peer == self.agent.agent_id:
                continue
            opened = {
                address
                for unhealthy in services.values()
                for address, state in unhealthy.endpoints.items()
                if state.breaker == OPEN or state.ejected
            }
            for address in self._opened.get(peer, set()) - opened:
                self.advice.report(peer, address, opened=False, now=now)
            for address in opened:
                self.advice.report(peer, address, opened=True, now=now)
            self._opened[peer] = opened

    def tick(self, now: float) -> None:
        """Call about once a second."""
        self._started = self._started or self._running
        self._predictive = [cluster for cluster in self.agent.path.clusters.values() if isinstance(cluster, PredictiveCluster)]
        self.hot.tick(self.agent.path.store)
        if now >= self._next_scan_at:
            self._scan_members(now)
        if self._running:
            others = {member: addresses for member, addresses in self._members.items() if member != self.agent.agent_id}
            self.probes.tick(self.agent.path.clusters.values(), others, self.remote.reported_at, now)
        for cluster in self.agent.path.clusters.values():
            cluster.set_distances(self._classes)
            self.remote.refresh(cluster.endpoints, now)
            for endpoint in self.advice.apply(cluster.endpoints, now):
                cluster.note(now, "cautious", endpoint=endpoint.address)

    def _scan_members(self, now: float) -> None:
        """Refresh member states and region latencies."""
        rows = self._others()
        self._next_scan_at = now + len(rows) / MEMBERS_SCANNED_PER_S
        states = self._states(rows)
        self.advice.members(sum(state in PRESENT for state in states.values()), sum(state == FAILED for state in states.values()))
        region_rtts = self.node.region_round_trips() if self.node is not None else {}
        nearest = {region: rtt_s * 1000.0 for region, rtt_s in region_rtts.items() if rtt_s}
        for row in rows:
            if row.state in PRESENT and row.rtt_ms and row.region:
                nearest[row.region] = min(nearest.get(row.region, row.rtt_ms), row.rtt_ms)
        self._classes = {region: latency_class(rtt_ms / 1000.0) for region, rtt_ms in nearest.items()}
        isolated, kept = self.directory.isolated, self.directory.kept
        self.directory.poll(states, now)
        if (isolated, kept) != (self.directory.isolated, self.directory.kept):
            self._install()

    # -- purges

    def on_invalidation(self, item: Invalidation) -> None:
        """Apply another agent's invalidation."""
        if item.kind in OBJECT_KINDS:
            self.on_objects(item.kind, item.host, item.value, not item.soft)
            return
        kind = item.kind if item.kind in KINDS else "all"
        self.received[kind] = self.received.get(kind, 0) + 1
        purge(self.agent.path, item.kind, item.host, item.value, item.soft, heard=True)

    def on_mark_stale(self, older_than: float, hosts: tuple[bytes, ...], is_join: bool = False) -> None:
        """Mark entries stale after missing purges that can no longer be recovered."""
        self.stale_marks += 1
        self.on_objects_missed(older_than, is_join)
        if hosts:
            for host in hosts:
                purge(self.agent.path, "host", host, b"", soft=True, heard=True)
        else:
            self.agent.path.store.mark_stale(older_than)

    def broadcast_invalidation(self, service: str, host: bytes, target: bytes) -> None:
        """Queue a broadcast for a URL that an unsafe request invalidated locally."""
        cluster = self.agent.path.clusters.get(service)
        if cluster is not None and not caches(cluster):
            return
        self.outbox.put(service, host + target, UrlInvalidation(service, host, target))
        if not self._flushing:
            self._flushing = True
            self.agent.loop.call_soon(self._flush)

    def _flush(self) -> None:
        now = self.agent.loop.time()
        for pending in self.outbox.due(now):
            try:
                if not pending.host:
                    self.purge("service", b"", pending.service.encode(), soft=True)
                else:
                    self.purge("url", pending.host, pending.target, soft=False)
            except ValueError:  # the name does not fit in a packet
                self.purge("all", b"", b"", soft=True)
        self._flushing = len(self.outbox) > 0
        if self._flushing:
            self._timer = self.agent.loop.call_later(max(self.outbox.wait_s(now), 0.005), self._flush)

    def purge(self, kind: str, host: bytes, value: bytes, soft: bool) -> str:
        """Broadcast a local purge and return its causal context. Raises ValueError if it cannot be encoded."""
        assert self.node is not None, "attached"
        context = self.node.invalidate(kind, host, value, soft)
        self.sent[kind] = self.sent.get(kind, 0) + 1
        return context

    async def purge_and_wait(self, kind: str, host: bytes, value: bytes, soft: bool, wait_s: float, after: str) -> PurgeResult:
        """Like `purge`, but wait for acknowledgements. Also raises ValueError if `after` is not a valid context."""
        assert self.node is not None, "attached"
        self.sent[kind] = self.sent.get(kind, 0) + 1
        return await self.node.invalidate_and_wait(kind, host, value, soft, wait_s, after)


def caches(cluster: Cluster) -> bool:
    """Whether the service or any of its routes has caching enabled."""
    service = cluster.service
    return service.cache.enabled or any(route.cache is not None and route.cache.enabled for route in service.routes)


def _names_of(fact: EndpointFact, namespace: str) -> list[str]:
    """Return the services that an endpoint serves for an agent in `namespace`. As in DNS, other namespaces use NAME.NAMESPACE."""
    if not fact.namespace:
        return [fact.service]
    qualified = f"{fact.service}.{fact.namespace}"
    return [fact.service, qualified] if namespace in ("", fact.namespace) else [qualified]


def _spec(one: AnnouncedEndpoint) -> EndpointSpec | None:
    fact = one.fact
    if is_name(fact.address) or fact.address.startswith("/") or fact.weight < 1 or not fact.healthy:
        return None
    origin = f"region {fact.region}" if one.far else f"member {one.member}"
    return EndpointSpec(fact.address, fact.port, fact.weight, fact.zone, fact.region, origin)


def _unhealthy_endpoints(cluster: Cluster, now: float) -> dict[str, EndpointState]:
    """Return the endpoints that are ejected or whose breaker is not closed."""
    found: dict[str, EndpointState] = {}
    for endpoint in cluster.endpoints:
        ejected = endpoint.ejected_until > now
        state = endpoint.breaker.state
        if (state != CLOSED or ejected) and len(endpoint.address) <= 128 and len(found) < ENDPOINT_REPORTS_MAX:
            found[endpoint.address] = EndpointState(state, ejected)
    return found
