"""Service settings: endpoints, routes, load balancing and resilience."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.cache.http.config import CachePolicy
from agent.core.breaker_config import Breaker
from agent.core.layered import Layered
from agent.core.units import Address, Count, Duration, Positive, Share, Size


class EndpointConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One address of a service. A name with several addresses becomes several endpoints."""

    address: Address
    """``host:port``. A DNS name is resolved again periodically."""
    weight: Positive = 1
    """The endpoint's share of the traffic, relative to the others."""
    zone: str = ""
    """The endpoint's availability zone, for `balance.zone_preference`."""
    region: str = ""
    """Defaults to the agent's region."""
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
    """Load balancing."""

    policy: Literal["p2c_ewma", "round_robin", "least_request", "random", "ring_hash", "maglev", "ml_optimized"] = "p2c_ewma"
    """How an endpoint is chosen. ``p2c_ewma`` takes the better of two random endpoints, by latency and requests in flight."""
    hash_on: str = ""
    """Hash key for ring_hash and maglev: ``header:NAME``, ``cookie:NAME``, ``path`` or ``client`` (its address; local callers share one key
    per agent). Requests without the key are balanced randomly. Optional for ml_optimized, which then keeps a key on one endpoint unless
    that endpoint is overloaded."""
    ewma_initial: Duration = 0.030
    """Latency assumed while an endpoint's first request is in flight. An idle, unmeasured endpoint has zero cost, so it gets tried."""
    zone_preference: bool = True
    """Prefer the agent's zone. Traffic spills over proportionally when fewer than 1/1.4 of local endpoints are usable, or when one costs
    more than both ``ewma_initial`` and three times a remote one. It goes first to the agent's region, then to other regions, nearest
    first."""
    slow_start: Duration = 0.0
    """Time for a new or recovered endpoint to ramp from 10 % to full weight. 0 disables slow start. Hashing policies ignore it."""
    panic_threshold: Share = 0.5
    """Below this fraction of healthy endpoints, health is ignored and all receive traffic. Each region is judged by itself, and only if
    the others cannot take over. 0 disables panic mode."""


class HealthCheck(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Active checks. Off unless `path`, `tcp` or `grpc` is set."""

    path: str = ""
    """Path to GET. A 2xx response is healthy."""
    tcp: bool = False
    """Check only that a TCP connection succeeds."""
    grpc: bool = False
    """Call ``grpc.health.v1.Health/Check``; SERVING is healthy."""
    grpc_service: str = ""
    """The service name in that call. Empty checks the server as a whole."""
    host: str = ""
    """Host header of the check. Defaults to the endpoint's address."""
    interval: Duration = 5.0
    """The time between checks of an endpoint."""
    timeout: Duration = 1.0
    """A check that takes longer fails."""
    healthy: Positive = 2
    """Consecutive successes that mark an endpoint healthy."""
    unhealthy: Positive = 3
    """Consecutive failures that mark an endpoint unhealthy."""


class Outlier(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Outlier detection, as in Envoy: ejects endpoints that fail or are slow on real requests."""

    enabled: bool = True
    """If false, no endpoint or region is ejected."""
    consecutive_5xx: Count = 5
    """Consecutive 5xx responses that eject an endpoint. 0 disables the rule."""
    consecutive_gateway: Count = 5
    """Consecutive 502, 503 or 504 responses, connection failures or timeouts that eject an endpoint. 0 disables the rule."""
    interval: Duration = 10.0
    """How often success rate and latency are compared, among at least five endpoints."""
    success_rate_requests_min: Count = 100
    """The requests that an endpoint needs in an ``interval`` for its success rate to count."""
    latency_factor: float = 0.0
    """An endpoint whose mean latency is this many times the median of all is ejected. 0 is off."""
    ejection_base: Duration = 30.0
    """Ejection lasts this long times the number of ejections so far, up to five minutes. If no ``outlier`` key is set, only failures
    that the other endpoints do not share cause one, and it ends early after refused connections, or when the others fail or slow
    down."""
    ejected_share_max: Share = 0.1
    """Maximum fraction of endpoints ejected at once. One endpoint can always be ejected."""


class ServiceLimits(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Concurrency limits for a service. Excess requests get 503 and do not count as endpoint failures."""

    requests_max: Positive = 1_048_576
    """Maximum upstream requests in flight."""
    pending_max: Count = 1_048_576
    """Maximum requests waiting for a connection."""
    connections_max: Positive = 1_048_576
    """Maximum connections per endpoint. Each HTTP/1 request holds one for as long as its stream or WebSocket lasts."""
    idle_timeout: Duration = 30.0
    """How long an idle connection is kept."""
    connection_age_max: Duration = 30.0
    """A pooled connection is not reused after 75-100% (jittered) of this age, so traffic follows changes behind a load balancer or
    ClusterIP. Requests in flight are never cut. 0 is unlimited."""


class Concurrency(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Adaptive limit on requests awaiting response headers."""

    enabled: bool = True
    """If false, requests are not limited."""
    enforce: Literal["auto", "overload", "always"] = "auto"
    """When the limit applies: ``always``, or during ``overload``, when latency is high and the backlog grows or most calls time out.
    ``auto`` is ``always`` if `limit_min` or `limit_max` is set, and ``overload`` if `tolerance` or `slack` is. Otherwise it waits until
    every call times out."""
    queue_timeout: Duration = 0.25
    """How long a request over the limit waits for a slot before it is shed. Priorities 6 to 9 do not wait."""
    limit_min: Positive = 100
    """The limit never falls below this."""
    limit_max: Positive = 4096
    """The limit never rises above this."""
    tolerance: float = 2.0
    """Multiple of the minimum latency that does not count as queueing."""
    slack: Duration = 0.05
    """Allowance for scheduler and agent delay, added to ``tolerance`` times the minimum latency."""
    priority_header: str = "X-Priority"
    """Header with the request's priority, from 0 (shed last) to 9 (shed first); 5 if absent. The last tenths of the limit are reserved for
    lower numbers."""


class Retries(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Retry policy. Non-idempotent requests are retried only if no bytes were sent."""

    attempts: Count = 2
    """Maximum retries after the first attempt. If no ``retries`` key is set, a request that cannot connect also tries further endpoints:
    up to ten attempts within 4 s. That includes one address again, if a second connection to it has recently helped."""
    on: tuple[Literal["connect-failure", "reset", "timeout", "gateway-error", "5xx", "retriable-4xx", "429", "grpc-unavailable"], ...] = (
        "connect-failure",
        "reset",
        "gateway-error",
    )
    """``grpc-unavailable`` resends gRPC calls that fail with UNAVAILABLE before any response headers, although they are POSTs."""
    statuses: tuple[Annotated[int, Meta(ge=400, le=599)], ...] = ()
    """Further status codes to retry."""
    backoff_base: Duration = 0.025
    """Full jitter between 0 and base × 2ⁿ."""
    backoff_max: Duration = 0.25
    """The longest delay before a retry."""
    budget: Share = 0.2
    """Maximum in-flight retries and hedges, as a fraction of in-flight requests."""
    budget_min: Count = 3
    """In-flight retries and hedges that are always allowed, regardless of ``budget``."""
    body_bytes_max: Size = 65_536
    """Requests with larger bodies are not buffered and cannot be resent."""


class Hedge(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Hedging: sends a second attempt when a GET or HEAD is slow, within the retry budget."""

    enabled: bool = False
    """Whether slow requests are hedged."""
    percentile: Share = 0.95
    """Percentile of recent latency after which the hedge is sent, but no sooner than 5 ms."""


class Timeouts(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Upstream timeouts, reported as 504. 0 disables a timeout."""

    connect: Duration = 5.0
    """For one connection attempt. Routes share connections, so the destination service's value applies."""
    first_byte: Duration = 0.0
    """Time from sending the request to receiving the response headers."""
    idle: Duration = 0.0
    """Maximum pause between reads of a response body."""
    attempt: Duration = 0.0
    """Per-attempt timeout (Envoy's per-try timeout), from the end of the request to the response headers, so slow uploads do not count.
    Retried if ``retries.on`` includes ``timeout``."""
    request: Duration = 0.0
    """Time from the request headers to the response headers, across all attempts. A shorter client deadline (``X-Request-Timeout-Ms``,
    ``grpc-timeout``) takes precedence."""


class RateLimit(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Token-bucket rate limit. Excess requests get 429 with Retry-After."""

    requests: Count = 0
    """Requests allowed in each ``per`` interval."""
    tokens: Count = 0
    """Instead of ``requests``: model tokens, input and output, allowed in each ``per`` interval. Needs ``model_api``."""
    per: Duration = 1.0
    """The interval for ``requests`` or ``tokens``."""
    burst: Count = 0
    """Bucket capacity. 0 means ``requests`` or ``tokens``."""
    key: str = ""
    """Use a separate bucket per ``header:NAME``, ``client`` or ``path``. If empty, all requests share one."""
    keys_max: Positive = 1_000_000
    """Maximum number of buckets that are not full. Beyond it, or when they run out of memory, the fullest are reset first."""
    shared: str = ""
    """A name for a ``tokens`` limit that holds across agents: all limits of that name share their buckets in the nearest Redis tier. While
    Redis is unreachable, each agent applies the limit alone."""


class Fault(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Fault injection, for testing applications."""

    delay: Duration = 0.0
    """How long a delayed request waits before it is forwarded."""
    delay_share: Share = 0.0
    """The fraction of requests that are delayed."""
    abort_status: Count = 0
    """The HTTP status that an aborted request receives."""
    abort_share: Share = 0.0
    """The fraction of requests that are aborted instead of forwarded."""
    header: str = ""
    """If set, only requests with this header are affected."""


class Match(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Request match conditions. All that are set must match."""

    hosts: tuple[str, ...] = ()
    """Narrows the service's ``hosts``, using the same syntax."""
    path: str = ""
    """Exact path."""
    prefix: str = ""
    """Path prefix, on a segment boundary: ``/api`` matches ``/api`` and ``/api/x`` but not ``/apis``."""
    regex: str = ""
    """Python regular expression that must match the whole path."""
    methods: tuple[str, ...] = ()
    """HTTP methods, of which the request must have one."""
    headers: dict[str, str] = {}
    """Required header values. ``*`` matches any value, and ``~…`` is a regular expression."""
    query: dict[str, str] = {}
    """Required query parameters, compared after decoding. Of a repeated parameter, the first counts."""
    query_regex: dict[str, str] = {}
    """The same, with regular expressions that must match the whole value."""


class Rewrite(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Rewrites the request target before forwarding."""

    prefix: str = ""
    """Replacement for the matched ``prefix``."""
    regex: str = ""
    """Python regular expression that selects the part of the path to replace."""
    substitution: str = ""
    """Replacement for the part of the path that ``regex`` matches."""
    host: str = ""
    """Replacement for the ``Host`` header."""


class HeaderRules(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Headers to set, add or remove."""

    set: dict[str, str] = {}
    """Values by header name. Each replaces any header of that name."""
    add: dict[str, str] = {}
    """Values by header name. Each is added beside any header of that name."""
    remove: tuple[str, ...] = ()
    """The names of headers to remove."""


class Redirect(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Returns a redirect instead of forwarding."""

    status: Literal[301, 302, 303, 307, 308] = 302
    """The HTTP status code."""
    host: str = ""
    """Replacement host. Defaults to the request's."""
    path: str = ""
    """Replacement path. The query is preserved."""
    prefix: str = ""
    """Replacement for the matched ``prefix``, in place of `path`."""
    scheme: str = ""
    """Replacement scheme, such as ``https``. Defaults to the request's."""
    port: Annotated[int, Meta(ge=0, le=65535)] = 0
    """Replaces the port, which is left out if it is the scheme's default."""


class DirectResponse(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Returns a fixed response."""

    status: Positive = 200
    """The HTTP status code."""
    body: str = ""
    """The response body, as text."""
    content_type: str = "text/plain; charset=utf-8"
    """The value of ``Content-Type``."""


class Split(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A service's share of a route."""

    service: str
    """The name of the service that receives this share."""
    weight: Count
    """The size of this share, relative to the route's other weights."""
    request_headers: HeaderRules | None = None
    """Applied after the route's, to this share only."""
    response_headers: HeaderRules | None = None
    respond: DirectResponse | None = None
    """Answers this share instead of the service."""


class RouteMirror(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Sends copies of requests to another service, and discards its responses. Bodies over 1 MiB and upgrades are not copied."""

    service: str
    """The name of the service that receives the copies."""
    share: Share = 1.0
    """The fraction of requests that are copied."""


class Route(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One rule of a service. The first that matches wins. Each field that a route leaves out is inherited from the service."""

    name: str = ""
    """Identifies the route in diagnostics, such as ``pilotfish why``, and gives it metrics of its own."""
    match: Match = Match()
    split: tuple[Split, ...] = ()
    """Weighted destinations. Defaults to the route's own service."""
    split_on: str = ""
    """Key that makes ``split`` sticky while the weights are unchanged: ``header:NAME``, ``cookie:NAME``, ``path`` or ``client``, as in
    ``hash_on``. Requests without a key are assigned randomly by weight."""
    mirror: tuple[RouteMirror, ...] = ()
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
    """Routes each key to the instance that owns its shard, as assigned by the coordinator."""

    set: str
    """Shard set name. Must match between callers (``services``) and owners (``application``)."""
    key: tuple[str, ...]
    """Shard key sources: ``header:NAME``, ``cookie:NAME``, ``query:NAME``, ``path:/carts/{key}`` (one path segment; ``*`` matches any
    other) or ``client``. The first one present is used. Requests without a key may go to any owner."""
    mode: Literal["affinity", "slices", "exclusive"] | None = None
    """For ``application``: the set's mode, which overrides ``pilotfish shards policy``. If owners differ, the strongest applies."""
    advertise: str = ""
    """For ``application``: the ``host`` or ``host:port`` at which other agents reach ``listen.ingress``. Defaults to the bound address."""
    weight: Positive = 1
    """For ``application``: this instance's relative capacity."""


class ModelApi(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Marks a service as an OpenAI-style, Anthropic-style or Gemini API (docs/guides/model-traffic.md)."""

    models: dict[str, str] = {}
    """Sends requests to other services by their ``model``: a name, or a pattern such as ``claude-*``. Other models stay here."""
    fallback: str = ""
    """The service to try after a 429, a 5xx or another failure before the first token."""
    model: str = ""
    """Replaces the ``model`` of requests that arrive through another service's ``models`` or ``fallback``."""
    client_credentials: Literal["auto", "pass", "drop"] = "auto"
    """Whether requests that arrive through another service keep the client's keys, cookies and custom headers. ``auto`` drops them if
    this service sets credentials of its own, or has other TLS hosts than the service that the client addressed."""
    body_bytes_max: Size = 32 * 1024 * 1024
    """Larger requests get no affinity or fallback, and are routed by model only if their first 64 KiB name it."""
    metrics_path: Annotated[str, Meta(pattern=r"^(/[!-~]*)?$")] = "/metrics"
    """Where vLLM, SGLang or llama.cpp report their load. Empty disables polling."""
    metrics_interval: Duration = 1.0
    """How often each endpoint is polled while the service is in use."""


class Dns(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How endpoints given by name are resolved."""

    refresh: Duration = 5.0
    """DNS refresh interval. The last successful result is kept while resolution fails."""


class TrafficPolicy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of a service that also apply to passthrough traffic, separately for each destination."""

    timeouts: Timeouts = Timeouts()
    retries: Retries = Retries()
    breaker: Breaker = Breaker()
    limits: ServiceLimits = ServiceLimits()
    concurrency: Concurrency = Concurrency()


class Service(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An upstream service."""

    hosts: tuple[str, ...] = ()
    """Hosts routed to this service: ``*``, an exact name or ``*.suffix``. The most specific match wins. If empty, the service is reachable
    only through another service's ``split``."""
    endpoints: tuple[str | EndpointConfig, ...] = ()
    """Upstream addresses: ``host:port``, ``[v6]:port`` or ``unix:/path``. Optional if every route responds directly or splits to other
    services; unmatched requests then get 404."""
    protocol: Literal["auto", "http1", "http2", "tcp"] = "auto"
    """What the endpoints speak. ``auto`` uses the client's HTTP version; if an endpoint rejects HTTP/2, requests other than gRPC fall
    back to HTTP/1.1. ``tcp`` relays connections without parsing them."""
    tls: UpstreamTls | None = None
    """Connect with TLS. Implied by ``https://host[:port]`` endpoints."""
    identity: str = ""
    """The endpoints are sidecars: connect with mTLS and expect this SPIFFE ID or path (``/ns/shop/sa/web``, ``/ns/shop/*``)."""
    discovered: bool = False
    """Add the endpoints that cluster members announce under this service's name. ``endpoints`` may then be empty.
    Those of another Kubernetes namespace need the name ``NAME.NAMESPACE``."""
    shards: ShardRouting | None = None
    """Route by shard key. The shard map supplies owner addresses, so ``endpoints`` is an optional fallback until a map arrives. For
    ``application``, this lets the instance own shards in the set."""
    routes: tuple[Route, ...] = ()
    balance: Balance = Balance()
    model_api: ModelApi | None = None
    """Enables prefix affinity, token metrics and the other features for model servers. The default policy becomes ``ml_optimized``."""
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


BY_SHARD = "shard,"
"""Starts a `split_on` that only shifts use: the request's slot. The rest applies to requests without a shard key."""


def takes_requests(service: Service) -> bool:
    """Return whether the service has its own endpoints or can discover some."""
    return bool(service.endpoints) or service.discovered or service.shards is not None


def balancing_key(service: Service) -> str:
    """Return the key by which the service keeps requests on one endpoint, and which must then keep them on one version."""
    return service.balance.hash_on if service.balance.policy in ("ring_hash", "maglev", "ml_optimized") else ""
