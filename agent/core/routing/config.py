"""Settings of services: who they are, which request is theirs, which endpoint gets it, and what protects both sides."""

from typing import Literal

from msgspec import Struct

from agent.core.cache.config import CachePolicy
from agent.core.layered import Layered
from agent.core.units import Address, Count, Duration, Positive, Share, Size


class EndpointConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One address of a service. A name with several addresses becomes several endpoints."""

    address: Address
    weight: Positive = 1
    zone: str = ""
    region: str = ""
    """The agent's own where empty."""
    identity: str = ""
    """Overrides the service's `identity`."""


class UpstreamTls(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """TLS to a service's endpoints. The server is always verified. Files are PEM, and are reloaded when they change."""

    authorities: str = ""
    """The CAs to trust. Default: the system's."""
    server_name: str = ""
    """Sent as SNI and expected in the certificate. Default: the endpoint's host."""
    host: str = ""
    """Replaces the Host header, unless a route rewrites it. Default: the endpoint's authority, if it is a single ``https://`` URL."""
    certificate: str = ""
    """A client certificate and its chain."""
    key: str = ""
    """Default: the key in the certificate's file."""


class Balance(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Which endpoint a request goes to."""

    policy: Literal["p2c_ewma", "round_robin", "least_request", "random", "ring_hash", "maglev", "ml_optimized"] = "p2c_ewma"
    hash_on: str = ""
    """For ring_hash and maglev: ``header:NAME``, ``cookie:NAME``, ``path`` or ``client`` (its address; callers on the agent's own machine
    count as one, which is another for each agent). A request without it is random. Optional for ml_optimized, which then keeps a key on
    one endpoint unless that endpoint is overloaded."""
    ewma_decay: Duration = 10.0
    """Time constant of the peak-EWMA latency (linkerd's default)."""
    ewma_initial: Duration = 0.030
    """Latency that an endpoint counts with while its first request is under way. An idle one that has not answered yet costs
    nothing, so that it is tried."""
    zone_preference: bool = True
    """Keep to the agent's own zone while its endpoints can carry the load, spill over in proportion when they cannot:
    when fewer than 1/1.4 of them are usable, or when one costs more than `ewma_initial` and three times what a remote one does.
    Where there are endpoints in other regions, the agent's own region comes after its zone, and then the others, the nearest first."""
    slow_start: Duration = 0.0
    """How long a new or recovered endpoint takes to reach its full weight, from a tenth of it on. 0 gives it all at once. Has no
    effect on the hashing policies."""
    panic_threshold: Share = 0.5
    """Below this share of healthy endpoints, health is ignored and all get traffic. 0 switches panic off."""


class HealthCheck(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Active checks. Off unless `path`, `tcp` or `grpc` is set."""

    path: str = ""
    """Target of a GET; 2xx is healthy."""
    tcp: bool = False
    """Only open a connection."""
    grpc: bool = False
    """Call ``grpc.health.v1.Health/Check``; SERVING is healthy."""
    grpc_service: str = ""
    """The service name in that call. Empty checks the server as a whole."""
    host: str = ""
    """Host field of the check; the endpoint's address where empty."""
    interval: Duration = 5.0
    timeout: Duration = 1.0
    healthy: Positive = 2
    """Consecutive successes that bring an endpoint back."""
    unhealthy: Positive = 3
    """Consecutive failures that take it out."""


class Outlier(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Passive ejection of endpoints that fail or lag real requests (Envoy's terms)."""

    enabled: bool = True
    consecutive_5xx: Count = 5
    """0 switches the rule off; the same for the next."""
    consecutive_gateway: Count = 5
    """Consecutive 502, 503, 504, connection failures and time-outs."""
    interval: Duration = 10.0
    """How often success rate and latency are compared."""
    success_rate_stdev: float = 1.9
    """An endpoint whose success rate is this many standard deviations below the mean is ejected. 0 is off."""
    success_rate_hosts_min: Count = 5
    success_rate_requests_min: Count = 100
    latency_factor: float = 0.0
    """An endpoint whose mean latency is this many times the median of all is ejected. 0 is off."""
    ejection_base: Duration = 30.0
    """Ejection lasts this long times the number of ejections so far."""
    ejection_max: Duration = 300.0
    ejected_share_max: Share = 0.1
    """Never more of the endpoints than this at once, but at least one."""


class Breaker(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A circuit breaker for each endpoint and one for the service, or one for a route."""

    enabled: bool = True
    failures: Literal["auto", "unreachable", "errors"] = "auto"
    """What counts as a failure: only a failed connection (``unreachable``), or also 5xx, resets, timeouts and malformed responses
    (``errors``). ``auto`` is ``errors`` if any other field of this block is set, and ``unreachable`` otherwise."""
    window: Duration = 10.0
    """Time over which rates are taken."""
    requests_min: Positive = 20
    """Below so many requests in the window the breaker stays closed."""
    error_rate: Share = 0.5
    """Share of failures that opens it."""
    slow_call: Duration = 0.0
    """A call longer than this is slow. 0 switches the slow-call rule off."""
    slow_rate: Share = 0.5
    """Share of slow calls that opens it."""
    open_for: Duration = 5.0
    """How long it stays open before it lets probes through."""
    probes: Positive = 3
    """Requests let through while half-open; all must succeed to close it."""


class ServiceLimits(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Bounds on what the service may have under way at once. Overflow is answered 503 and never blamed on an endpoint."""

    requests_max: Positive = 1_048_576
    """Requests at upstreams."""
    pending_max: Count = 1_048_576
    """Requests waiting for a connection."""
    connections_max: Positive = 1_048_576
    """Connections to one endpoint. Each request that is under way has one, and keeps it as long as its stream or WebSocket lasts."""
    idle_max: Count = 4096
    """Idle connections kept to one endpoint: a burst of answers frees many at once that the next requests want
    again. `idle_timeout` closes the surplus."""
    idle_timeout: Duration = 30.0
    """How long an idle connection is kept."""
    connection_age_max: Duration = 30.0
    """A pooled connection is not reused after 75-100% (jittered) of this age, so traffic follows changes behind a load balancer or
    ClusterIP. Requests in flight are never cut. 0 is unlimited."""


class Concurrency(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Adaptive limit on requests that wait for their response to begin: a gradient of the shortest latency over the present one."""

    enabled: bool = True
    enforce: Literal["auto", "overload", "always"] = "auto"
    """When the limit applies: only on evidence of ``overload``, or ``always``. ``auto`` is ``always`` if `limit_min` or `limit_max` is
    set, and ``overload`` otherwise."""
    queue_timeout: Duration = 0.25
    """How long a request over the limit waits for a slot before it is shed. Priorities 6 to 9 do not wait."""
    limit_min: Positive = 100
    limit_max: Positive = 4096
    window: Duration = 0.5
    """How often the limit is set anew."""
    rtt_window: Duration = 60.0
    """How long the shortest latency is believed before it is measured again."""
    tolerance: float = 2.0
    """Latency over the shortest that is still taken as no queueing."""
    slack: Duration = 0.05
    """Added to `tolerance` times the shortest: waiting of this length is the scheduler's and the agent's own, not an overloaded service."""
    priority_header: str = "X-Priority"
    """0 (first to be kept) to 9 (first to be shed); 5 where absent. The last tenths of the limit are kept for the low numbers."""


class Retries(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """When a failed try may be repeated. Only idempotent methods, or any method when no byte had been sent."""

    attempts: Count = 2
    """Tries after the first."""
    on: tuple[Literal["connect-failure", "reset", "timeout", "gateway-error", "5xx", "retriable-4xx", "429", "grpc-unavailable"], ...] = (
        "connect-failure",
        "reset",
        "gateway-error",
    )
    """``grpc-unavailable`` resends gRPC calls that fail with UNAVAILABLE before any response headers, although they are POSTs."""
    backoff_base: Duration = 0.025
    """Full jitter between 0 and base × 2ⁿ."""
    backoff_max: Duration = 0.25
    budget: Share = 0.2
    """Retries and hedges under way may be this share of the requests under way…"""
    budget_min: Count = 3
    """…but always this many."""
    body_bytes_max: Size = 65_536
    """A request body larger than this is not kept, and so not sent again."""


class Hedge(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A second try beside a slow first one, for GET and HEAD, inside the retry budget."""

    enabled: bool = False
    percentile: Share = 0.95
    """Sent when the first has taken longer than this percentile of recent requests."""
    delay_min: Duration = 0.005


class Timeouts(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Time limits towards the upstream. 0 is none. All end in 504."""

    connect: Duration = 5.0
    """For one connection attempt. Routes share connections, so the destination service's value applies."""
    first_byte: Duration = 0.0
    """From the request being sent to the response's head."""
    idle: Duration = 0.0
    """Between two reads of a response body."""
    attempt: Duration = 0.0
    """One try, from the request being sent whole to the response's head (Envoy's per-try timeout): a client that takes its time over
    a body does not use it up. Retried where `retries.on` has ``timeout``."""
    request: Duration = 0.0
    """From the request's head to the response's head, over all tries. A shorter deadline from the client wins
    (``X-Request-Timeout-Ms``, ``grpc-timeout``)."""


class RateLimit(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A token bucket; more is answered 429 with Retry-After."""

    requests: Positive
    """Tokens that come each `per`."""
    per: Duration = 1.0
    burst: Count = 0
    """Tokens that the bucket holds; 0 means `requests`."""
    key: str = ""
    """One bucket for all where empty; else one for each ``header:NAME``, ``client`` or ``path``."""
    keys_max: Positive = 10_000
    """Buckets kept; the least recently used goes."""


class Fault(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Faults made on purpose, for tests of the application."""

    delay: Duration = 0.0
    delay_share: Share = 0.0
    abort_status: Count = 0
    abort_share: Share = 0.0
    header: str = ""
    """Only requests that carry this field are touched, where set."""


class Match(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What a request must be for a route to be its own; all that is set must hold."""

    hosts: tuple[str, ...] = ()
    """As the service's `hosts`, further narrowed."""
    path: str = ""
    """The whole path."""
    prefix: str = ""
    """The path's beginning, at a segment border: ``/api`` matches ``/api`` and ``/api/x`` and not ``/apis``."""
    regex: str = ""
    """The whole path against a regular expression (Python's)."""
    methods: tuple[str, ...] = ()
    headers: dict[str, str] = {}
    """Field name to value; ``*`` is any value, ``~…`` a regular expression."""


class Split(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A service's share of a route."""

    service: str
    weight: Count


class Rewrite(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How the target is changed before it goes to the upstream."""

    prefix: str = ""
    """In place of the matched `prefix`."""
    regex: str = ""
    substitution: str = ""
    """In place of what `regex` matched in the path."""
    host: str = ""


class HeaderRules(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Fields set, added or removed."""

    set: dict[str, str] = {}
    add: dict[str, str] = {}
    remove: tuple[str, ...] = ()


class Redirect(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Answer with a Location instead of forwarding."""

    status: Literal[301, 302, 303, 307, 308] = 302
    host: str = ""
    path: str = ""
    """In place of the path; the query is kept."""
    scheme: str = ""


class DirectResponse(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Answer from the configuration."""

    status: Positive = 200
    body: str = ""
    content_type: str = "text/plain; charset=utf-8"


class Route(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One rule of a service. The first that matches wins. Each field that a route leaves out is inherited from the service."""

    name: str = ""
    match: Match = Match()
    split: tuple[Split, ...] = ()
    """Where the request goes; the route's own service where empty."""
    split_on: str = ""
    """Who is always sent to the same part of `split`, as long as the weights stay: ``header:NAME``, ``cookie:NAME``, ``path`` or
    ``client``, as with `hash_on`. A request without it, and every one where this is empty, is drawn by weight."""
    rewrite: Rewrite | None = None
    request_headers: HeaderRules | None = None
    response_headers: HeaderRules | None = None
    redirect: Redirect | None = None
    respond: DirectResponse | None = None
    timeouts: Timeouts | None = None
    retries: Retries | None = None
    cache: CachePolicy | None = None
    breaker: Breaker | None = None
    """A breaker for this route alone. The route's responses then do not count toward the service's and endpoints' breakers."""
    rate_limits: tuple[RateLimit, ...] = ()
    fault: Fault | None = None


class ShardRouting(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Requests with one key go to one instance: to the owner of the key's shard, which the coordinator names."""

    set: str
    """Name of the shard set: the same where requests are sent (`services`) and where they are answered (`application`)."""
    key: tuple[str, ...]
    """What of a request is its key: ``header:NAME``, ``cookie:NAME``, ``query:NAME``, ``path:/carts/{key}`` (one part of the path, ``*`` is
    any other) or ``client``. The first that a request has counts. One without a key may go to any owner."""
    advertise: str = ""
    """For `application`: where other agents reach this agent's `listen.ingress`, ``host`` or ``host:port``; where empty, as it is bound."""
    weight: Positive = 1
    """For `application`: how much the instance can carry beside the others."""


class Dns(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How endpoints given by name are resolved."""

    refresh: Duration = 5.0
    """How often a name is resolved again. The last good answer is kept while resolving fails."""


class TrafficPolicy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of a service that also apply to passthrough traffic, separately for each destination."""

    timeouts: Timeouts = Timeouts()
    retries: Retries = Retries()
    breaker: Breaker = Breaker()
    limits: ServiceLimits = ServiceLimits()
    concurrency: Concurrency = Concurrency()


class Service(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An upstream service as the application knows it."""

    hosts: tuple[str, ...] = ()
    """Host or authority of the requests that are for it: ``*``, exact, or ``*.suffix``. The most exact wins. Empty: only
    reachable by another service's `split`."""
    endpoints: tuple[str | EndpointConfig, ...] = ()
    """Where its requests go: ``host:port``, ``[v6]:port`` or ``unix:/path``. May be left out where every route answers by itself
    or splits to other services; a request that no route matches is then answered 404."""
    protocol: Literal["auto", "http1", "http2", "tcp"] = "auto"
    """What the endpoints speak. ``auto`` uses the client's HTTP version; if an endpoint rejects HTTP/2, requests other than gRPC fall
    back to HTTP/1.1. ``tcp`` relays connections without parsing them."""
    tls: UpstreamTls | None = None
    """Connect with TLS. Implied by ``https://host[:port]`` endpoints."""
    identity: str = ""
    """The endpoints are sidecars: connect with mTLS and expect this SPIFFE ID or path (``/ns/shop/sa/web``, ``/ns/shop/*``)."""
    discovered: bool = False
    """Whether what members of the cluster announce under this service's name joins `endpoints`, which may then be empty."""
    shards: ShardRouting | None = None
    """Which instance is asked is decided by key. The owners' addresses come with the shard map, so that `endpoints` may be empty; those
    that are there are asked while there is no map. For `application`: this agent's instance can own shards of that set."""
    routes: tuple[Route, ...] = ()
    balance: Balance = Balance()
    cache: CachePolicy = CachePolicy()
    timeouts: Timeouts = Timeouts()
    retries: Retries = Retries()
    hedge: Hedge = Hedge()
    health: HealthCheck = HealthCheck()
    outlier: Outlier = Outlier()
    breaker: Breaker = Breaker()
    limits: ServiceLimits = ServiceLimits()
    concurrency: Concurrency = Concurrency()
    rate_limits: tuple[RateLimit, ...] = ()
    fault: Fault | None = None
    request_headers: HeaderRules | None = None
    response_headers: HeaderRules | None = None
    dns: Dns = Dns()
