"""State shared by all data path connections: the active configuration, cache store, pools and counters.

A reload swaps the configuration atomically (`DataPath.install`). In-flight requests keep the objects they started with.
"""

import asyncio
import os
from collections import OrderedDict, deque
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from time import perf_counter, time
from typing import Any, Final

from agent.cache.http.config import CachePolicy
from agent.cache.http.store import CacheStore
from agent.core.breaker import CircuitBreaker
from agent.core.http.dates import format_http_date, parse_http_date
from agent.core.http.fields import REQUEST_ID, TRACEPARENT
from agent.core.http.head import RequestHead, ResponseHead, header_limit, parse_request_head, target_limit
from agent.proxy.buffer_budget import BufferBudget
from agent.proxy.cache.own_credentials import own_key_suffix
from agent.proxy.downstream.connection_limiter import ConnectionLimiter
from agent.proxy.http.config import ClientTimeouts, HeaderPolicy, HttpLimits, WhyConfig
from agent.proxy.inference.core.credentials import Sharing, inherited_edits, secret_names
from agent.proxy.interfaces import LookupObserver, OpenConnection, PassthroughPolicies, RequestLog, SharedCache, SharedLimits
from agent.proxy.mux.pool import MuxPool
from agent.proxy.overload import OverloadGuard
from agent.proxy.paused_sockets import PausedSockets
from agent.proxy.plugins.host import PluginHost
from agent.proxy.routing import endpoint as outcome
from agent.proxy.routing.balance import Random
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Retries, balancing_key
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.routing.predictive.cluster import PredictiveCluster
from agent.proxy.routing.stall import StallDetector
from agent.proxy.routing.table import RouteTable, RouteTarget
from agent.proxy.shards.shard_set import OWNERS, ShardUse
from agent.proxy.sink import ResponseSink
from agent.proxy.telemetry.counters import ListenerCounters, RouteCounters, ServiceCounters
from agent.proxy.telemetry.inbound import InboundCounters
from agent.proxy.telemetry.request_record import RequestRecord
from agent.proxy.telemetry.tracer import Tracer
from agent.proxy.upstream.dialer import Connector, Destination
from agent.proxy.upstream.held_requests import HeldRequests
from agent.proxy.upstream.pool import Pool, PoolLimits
from agent.runtime.timer_wheel import TimerWheel

SET_BACK_S: Final = 1.0
"""A larger backward change between two wall clock readings is a step, not slewing."""
HEADS_MAX: Final = 1024
"""Maximum memoized request heads. A head is admitted the second time it is seen, so unique heads cannot evict the others."""
HEAD_BYTES_MAX: Final = 2048
SEEN_MAX: Final = 4096
LARGE_BYTES: Final = 4096
LARGE_FIELDS: Final = 48
LARGE_MAX: Final = 64
FAILURE_KINDS_MAX: Final = 64
"""Maximum retained records whose heads exceed LARGE_BYTES or LARGE_FIELDS. A thousand of them could use 100 MB."""
TABLES_MAX: Final = 8
"""Request records are retained for this many configuration versions."""

_CLOCK: Final = perf_counter
"""Compiled code accesses a constant directly, but must look up an imported name."""
_LOW_DIGITS: Final[list[bytes]] = [b"%03x" % number for number in range(4096)]
"""Precomputed low digits of request IDs, because number formatting dominates the cost of generating one."""

_RETRY_OUTCOME: Final = {
    "connect-failure": outcome.CONNECT_FAILURE,
    "reset": outcome.RESET,
    "timeout": outcome.TIMEOUT,
}
IDLE_CONNECTIONS_MAX: Final = 4096
"""Idle connections that are kept for each endpoint after a burst."""


class RoutePolicy:
    """The effective settings for requests on one route to one service."""

    def __init__(self, target: RouteTarget, cluster: Cluster, counters: ServiceCounters, destination: RouteTarget | None = None) -> None:
        self.target = target
        self.cluster = cluster
        self.counters = counters
        settings = target.settings_toward(destination or target)
        self.settings = settings
        self.host = cluster.service.tls.host.encode() if cluster.service.tls is not None else b""
        """Replaces the Host header, if set."""
        self.key_prefix = target.key_prefix(cluster.name, destination or target)
        self.key_suffix: bytes | None = None
        """The memo of `DataPath.key_suffix`."""
        self.breaker: CircuitBreaker | None = None
        """The route's own breaker, if it has one."""
        if settings.breaker is not None:
            self.breaker = cluster.route_breaker(settings.breaker_name, settings.breaker)
        timeouts = settings.timeouts
        self.request_s = timeouts.request
        self.first_byte_s = timeouts.first_byte
        self.attempt_s = timeouts.attempt
        self.idle_s = timeouts.idle
        self.retries: Retries = settings.retries
        self.cache: CachePolicy = settings.cache
        self.always_http2: bool = cluster.service.protocol == "http2"
        self.never_http2: bool = cluster.service.protocol == "http1"
        self.retries_grpc: bool = "grpc-unavailable" in settings.retries.on
        self.hedge_enabled = bool(settings.hedge.enabled)
        self.shards: ShardUse | None = None
        """The service's role in a shard set, if any."""
        self.health_path = cluster.service.health.path.encode()
        self.relays = cluster.name == OWNERS
        """Whether requests go on unchanged to another instance of the application."""
        self.hash_on = balancing_key(cluster.service)
        self.reads_prompts: bool = cluster.reads_prompts or any(limiter.counts_tokens for limiter in target.limits)
        self.predictive = cluster if isinstance(cluster, PredictiveCluster) else None
        concurrency = cluster.service.concurrency
        self.priority_header = concurrency.priority_header.lower().encode("latin-1")
        self.priority_from = concurrency.limit_min // 2 if concurrency.enabled else 1 << 60
        """Request priority is only parsed at or above this number of in-flight requests."""
        on = set(settings.retries.on)
        self._outcomes = frozenset({code for name, code in _RETRY_OUTCOME.items() if name in on})
        statuses: set[int] = set(settings.retries.statuses)
        if "5xx" in on:
            statuses.update(range(500, 600))
        if "gateway-error" in on:
            statuses.update((502, 503, 504))
            self._outcomes |= {outcome.GATEWAY_ERROR}
        if "retriable-4xx" in on:
            statuses.add(409)
        if "429" in on:
            statuses.add(429)
        self.default_retries = not settings.retries.explicit()
        """Unless configured, a response is retried only on another endpoint, and never at ingress."""
        if self.default_retries and cluster.name == "application":
            statuses.clear()
        self._statuses = frozenset(statuses)

    def retries_status(self, status: int) -> bool:
        return status in self._statuses

    def retries_outcome(self, code: int) -> bool:
        return code in self._outcomes


class DataPath:
    """The one object that listeners, connections and exchanges share."""

    def __init__(self, loop: asyncio.AbstractEventLoop, wheel: TimerWheel, store: CacheStore, plugins: PluginHost) -> None:
        self.loop: Any = loop
        self.wheel = wheel
        self.store = store
        self.plugins = plugins
        self.stall_detector = StallDetector()
        self.connector = Connector()
        self.discover: Callable[[str, int, Callable[[], None]], Destination | None] | None = None
        """Looks up a host and port. If it returns None, it calls its last argument once the lookup can be repeated."""
        self.agent_id = "pilotfish"
        self.zone = ""
        self.http = HttpLimits()
        self.client_timeouts = ClientTimeouts()
        self.headers = HeaderPolicy()
        self.why = WhyConfig()
        self.records_requests = self.why.recent > 0
        """Whether requests are recorded, for `GET /why` or for tracing."""
        self.table = RouteTable({})
        self.clusters: dict[str, Cluster] = {}
        self.policies: dict[tuple[RouteTarget, str, RouteTarget | None], RoutePolicy] = {}
        self._joined: dict[tuple[RouteTarget, RouteTarget, bool, bool], RouteTarget] = {}
        self.mirrors_in_flight = 0
        self.mirror_bytes = 0
        self.shard_uses: dict[str, ShardUse] = {}
        """Shard set roles by service name."""
        self.owned_shards: ShardUse | None = None
        """The application's role."""
        self.on_upgraded: Callable[[Any], None] | None = None
        """Receives each exchange whose upstream has switched protocols."""
        self.waking: dict[str, HeldRequests] = {}
        """The services that have no replica yet, by name without a port."""
        self.shifted_to: dict[str, str] = {}
        """The new version of each service that is in a rollout."""
        self.counters: dict[str, ServiceCounters] = {}
        self.none = ServiceCounters("")
        """Counters for requests without a service, such as malformed or unrouted ones."""
        self.inbound = InboundCounters()
        self.routes = RouteCounters()
        self.listeners: list[ListenerCounters] = []
        self.unmatched_pass = False
        self.counts_probes = False
        self.allows_preflights = False
        """Whether `auth` expects pages on other origins, which must be able to read the agent's refusals."""
        self.local_ports: frozenset[int] = frozenset()
        """Local-only ports, such as the admin port. Remote clients are never proxied to them."""
        self.passthrough: PassthroughPolicies[RoutePolicy]
        """Creates policies for destinations that match no service. Set by `agent.app.agent`."""
        self.broadcast_invalidation: Callable[[str, bytes, bytes], None] | None = None
        """Notifies other agents of the service, host and target that an unsafe request invalidated."""
        self.visits: LookupObserver | None = None
        """Observes cache lookups if any service prefetches (`agent.proxy.cache.prefetch`)."""
        self.remote_cache: SharedCache | None = None
        """The peer cache and tiers, if configured (`agent.proxy.remote_cache`)."""
        self.shared_limits: SharedLimits | None = None
        self.draining = False
        self.connections: set[OpenConnection] = set()
        """Open client connections, for draining."""
        self.limiter = ConnectionLimiter()
        self.buffers = BufferBudget(self._limit_buffers)
        self.mux = self.connector.shared = MuxPool(self.buffers)
        self.overload = OverloadGuard()
        self.paused = PausedSockets(loop)
        self.fills: dict[bytes, ResponseSink] = {}
        self.hit_for_pass: OrderedDict[bytes, float] = OrderedDict()
        self.in_flight = 0
        self.access_log: RequestLog | None = None
        self.tracer: Tracer | None = None
        """None unless tracing is enabled."""
        self.recent: deque[RequestRecord] = deque(maxlen=1024)
        self.recent_large: deque[RequestRecord] = deque()
        """The records in `recent` that have large heads, which are limited separately."""
        self.last_failures: dict[tuple[str, int, str, str], RequestRecord] = {}
        """The latest failure of each service, status, flag and cause, oldest first. Good requests do not displace them."""
        self.explain: Callable[[str, RequestRecord], bytes]
        """Renders a request's explanation (`agent.proxy.telemetry.explain`). Set by `agent.app.agent`."""
        self.now = 0.0
        """The latest `clock` reading. Each event-loop callback refreshes it on entry, and the code it calls reuses it."""
        self._wall_offset_s = 0.0
        self.set_wall()
        self._unique_heads = False
        """The last head had a request or trace id. The next probably has one too, so hashing it for the memo would be wasted."""
        self._heads: dict[bytes, RequestHead] = {}
        self._seen: set[int] = set()
        self._random = Random(0)
        self._request_number = 0
        self._request_prefix = self._request_page = b""
        self._date = b""
        self._date_second = 0

    def seed(self, seed: int) -> None:
        """Seed the request ID prefix and the generator used for splits, sampling and jitter."""
        self._random = Random(seed)
        self._request_prefix = b"%016x" % (seed & 0xFFFFFFFFFFFFFFFF)
        self._request_page = b""

    def _limit_buffers(self) -> None:
        """Otherwise each open connection could still add one full read."""
        for connection in self.connections:
            connection.limit_buffers()

    def random_u32(self) -> int:
        """Cheap, and random enough for splits and sampling."""
        return self._random.u32()

    def request_id(self) -> bytes:
        """Return a new X-Request-Id: a per-process prefix and a sequence number. OpenSearch refuses any but 32 hexadecimal digits."""
        number = self._request_number
        self._request_number = number + 1
        low = number & 0xFFF
        if low == 0 or not self._request_page:
            self._request_page = self._request_prefix + b"%013x" % (number >> 12)
        return self._request_page + _LOW_DIGITS[low]

    def trace_parent(self) -> bytes:
        """A new sampled traceparent (W3C Trace Context, version 00)."""
        high = self.random_u32() << 96 | self.random_u32() << 64 | self.random_u32() << 32 | self.random_u32()
        low = self.random_u32() << 32 | self.random_u32() | 1
        return b"00-%032x-%016x-01" % (high | 1, low)

    def parse_head(self, raw: bytes) -> RequestHead:
        """A memoizing wrapper of `parse_request_head`."""
        head = self.known_head(raw)
        if head is not None:
            return head
        head = parse_request_head(raw, header_limit(self.http.head_bytes_max), target_limit(self.http.head_bytes_max))
        self._unique_heads = head.flags & (REQUEST_ID | TRACEPARENT) != 0
        if not self._unique_heads and len(raw) <= HEAD_BYTES_MAX:
            mark = hash(raw)
            seen = self._seen
            if mark in seen:
                if len(self._heads) >= HEADS_MAX:
                    self._heads.clear()
                self._heads[raw] = head
            else:
                if len(seen) >= SEEN_MAX:
                    seen.clear()
                seen.add(mark)
        return head

    def known_head(self, raw: bytes) -> RequestHead | None:
        """The parsed head, if exactly these bytes are memoised."""
        return None if self._unique_heads or len(raw) > HEAD_BYTES_MAX else self._heads.get(raw)

    def clock(self) -> float:
        """Return monotonic seconds and cache them in `now`. Same time base as the loop's clock, with finer resolution."""
        now = _CLOCK()
        self.now = now
        return now

    def wall(self) -> float:
        """Return the wall-clock time of the latest `clock` reading, so that freshness is evaluated at the request's arrival."""
        return self.now + self._wall_offset_s

    def set_wall(self) -> None:
        """Resynchronize with the system's wall clock. Call this periodically.

        A backward step would extend the freshness of cached entries, so it marks them all for revalidation.
        """
        offset_s = time() - self.clock()
        if offset_s < self._wall_offset_s - SET_BACK_S:
            self.store.mark_stale(self.now)
        self._wall_offset_s = offset_s

    def date(self, now: float) -> bytes:
        """Return the Date header value, cached per second."""
        second = int(now)
        if second != self._date_second:
            self._date_second = second
            self._date = format_http_date(second)
        return self._date

    def remember(self, record: RequestRecord, is_exported: bool = False) -> None:
        """Retain a request record for `GET /why`."""
        self.recent.append(record)
        if record.failure:
            kind = (record.service, record.status, record.flag, record.failure)
            if self.last_failures.pop(kind, None) is None and len(self.last_failures) >= FAILURE_KINDS_MAX:
                del self.last_failures[next(iter(self.last_failures))]
            self.last_failures[kind] = record
        head = record.head
        if len(head.prefix) > LARGE_BYTES or len(head.fields) > LARGE_FIELDS:
            self.recent_large.append(record)
            if len(self.recent_large) > LARGE_MAX:
                with suppress(ValueError):  # already evicted
                    self.recent.remove(self.recent_large.popleft())
        elif not is_exported and head.flags & (REQUEST_ID | TRACEPARENT):  # spans need the whole head, and other heads are shared
            record.pack_head()

    def retained(self) -> list[RequestRecord]:
        """Return the records that `GET /why` can explain, oldest first."""
        if not self.recent:
            return []
        recent = {id(record) for record in self.recent}
        return [*[record for record in self.last_failures.values() if id(record) not in recent], *self.recent]

    def _forget_old_tables(self) -> None:
        """Drop records from old configurations, because each pins a route table that may be far larger than the record."""
        failures = list(self.last_failures.items())
        newest = list(dict.fromkeys([record.table for _, record in reversed(failures)]))[:TABLES_MAX]
        self.last_failures = {kind: record for kind, record in failures if record.table in newest}
        tables: set[RouteTable] = set()
        for at in range(len(self.recent) - 1, -1, -1):
            tables.add(self.recent[at].table)
            if len(tables) > TABLES_MAX:
                self.recent = deque(islice(self.recent, at + 1, None), self.recent.maxlen)
                self.recent_large = deque(record for record in self.recent_large if record.table in tables)
                return

    def retry_after_s(self, head: ResponseHead) -> float:
        """Return the Retry-After delay in seconds (RFC 9110 section 10.2.3), capped at 300, or 0 if absent or invalid."""
        value = head.get(b"retry-after")
        if value is None:
            return 0.0
        if value.isdigit():
            return min(float(value[:6]), 300.0)
        when = parse_http_date(value)
        if when is None:
            return 0.0
        date = parse_http_date(head.get(b"date") or b"")
        return min(max(when - (date if date is not None else self.wall()), 0.0), 300.0)

    def service_counters(self, name: str) -> ServiceCounters:
        return self.counters.get(name) or self.counters.setdefault(name, ServiceCounters(name))

    def policy_for(self, target: RouteTarget, service: str, destination: RouteTarget | None = None) -> RoutePolicy:
        """The policy of a route towards one service (the route's own, or one that a split or plugin chose)."""
        key = (target, service, destination)
        policy = self.policies.get(key)
        if policy is None:
            policy = RoutePolicy(target, self.clusters[service], self.service_counters(service), destination)
            policy.shards = self.shard_uses.get(service)
            if policy.shards is not None:
                policy.hash_on = "shard"
            self.policies[key] = policy
        return policy

    def key_suffix(self, policy: RoutePolicy) -> bytes:
        """Return the cache key's suffix for the agent's own credentials. It is final once `policy.key_suffix` is set."""
        suffix = policy.key_suffix
        if suffix is None:
            suffix = policy.key_suffix = own_key_suffix(policy.cache, policy.target, policy.cluster.service, self.connector)
        if suffix is None:
            return b"\x00" + os.urandom(16).hex().encode()  # matches no other request
        return suffix

    def joined_route(self, source: RouteTarget, route: RouteTarget, sharing: Sharing, *, has_key: bool) -> RouteTarget:
        """Return the route `source` as another service serves it, whose own route is `route`."""
        if route is source:
            return source
        key = (source, route, sharing.drops_inherited, sharing.keeps_unknown)
        joined = self._joined.get(key)
        if joined is None:
            joined = source.served_by(route, inherited_edits(source, route, sharing))
            self._joined[key] = joined
            config = route.scope.service.model_api
            is_automatic = config is None or config.client_credentials == "auto"
            if sharing.drops_client and is_automatic and not has_key and not secret_names(joined):
                remedy = "if it needs them, set its model_api.client_credentials to pass"
                self.clusters[route.service].note(self.now, "credentials withheld from another provider", remedy=remedy)
        return joined

    def make_pool(self, cluster: Cluster, endpoint: Endpoint) -> Pool:
        """Create an endpoint's pool on first use."""
        pool = Pool(self.loop, self.wheel, endpoint.host, endpoint.port, self.pool_limits(cluster))
        pool.dialer = self.connector.dialer(cluster, endpoint)
        endpoint.pool = pool
        return pool

    def pool_limits(self, cluster: Cluster) -> PoolLimits:
        """Return the service's current pool limits."""
        limits = cluster.service.limits
        bounds = PoolLimits(limits.connections_max, IDLE_CONNECTIONS_MAX, limits.idle_timeout, limits.pending_max)
        bounds.connect_timeout_s = cluster.service.timeouts.connect
        bounds.age_max_s = limits.connection_age_max
        bounds.dns_ttl_s = cluster.service.dns.refresh
        bounds.head_bytes_max = self.http.head_bytes_max
        return bounds

    def install(self, table: RouteTable, clusters: dict[str, Cluster], shard_uses: dict[str, ShardUse]) -> None:
        """Swap routes and clusters atomically. The new `generation` invalidates routing results cached on request heads."""
        self.table = table
        self.clusters = clusters
        self.shard_uses = shard_uses
        self.owned_shards = shard_uses.get("application")
        self.plugins.services = clusters
        self.policies = {}
        self._joined = {}
        self.hit_for_pass.clear()
        self._forget_old_tables()
