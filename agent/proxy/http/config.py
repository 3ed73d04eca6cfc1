"""Settings of the HTTP message layer: sizes, times and the headers that the agent adds."""

from typing import Literal

from msgspec import Struct

from agent.core.units import Count, Duration, Positive, Share, Size


class HttpLimits(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Limits on the resources that a client or upstream can consume."""

    connections_max: Positive = 20_000
    """Maximum client connections per listener. At the limit, the longest-idle connections are closed; if none has been idle for a second,
    the new one gets 503. All listeners together are also limited to half of ``ulimit -n``."""
    streams_max: Positive = 4096
    """Concurrent streams on one HTTP/2 client connection. Clients queue further requests or open another connection."""
    sidecar_streams_max: Positive = 1024
    """HTTP/1 connections that share one mTLS connection between two sidecars. With 1 at either end, each has its own."""
    head_bytes_max: Size = 32_768
    """Maximum size of the start line and headers. Larger requests get 431. A head may have 128 fields, and a target 16 KiB (414).
    Above the default, both limits grow in proportion."""
    heads_bytes_max: Size = 33_554_432
    """Maximum total size of incomplete request headers and pipelined requests. Above it, the connection that buffers most gets 408 or is
    closed."""
    responses_bytes_max: Size = 33_554_432
    """Bytes buffered for all slow receivers together: uncached responses, uploads, tunnels and TCP. Beyond it, the agent reads ahead
    less; no client is disconnected. The default shrinks in a small container."""
    body_bytes_max: Size = 0
    """Maximum request body size. Larger bodies get 413. 0 means unlimited (bodies are streamed)."""
    buffer_bytes_max: Size = 65_536
    """Bytes buffered per connection and direction before the agent applies backpressure."""


class ClientTimeouts(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How long the agent waits for a client. 0 is no limit."""

    head: Duration = 10.0
    """Time from a request's first byte to the end of its headers (408)."""
    body_idle: Duration = 0.0
    """Maximum pause while a client sends a request body (408) or reads a response (the connection is closed)."""
    keep_alive: Duration = 75.0
    """Idle time between requests before the connection is closed."""
    http2_idle: Duration = 3600.0
    """An HTTP/2 connection without streams; it is then closed with GOAWAY."""
    tunnel_idle: Duration = 0.0
    """Idle timeout for CONNECT and Upgrade tunnels."""


class HeaderPolicy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Headers that the agent adds to proxied messages (RFC 9110 section 7.6, RFC 7239)."""

    via: str = "pilotfish"
    """Pseudonym in ``Via``. Also used for loop detection when it equals the agent's ID."""
    forwarded: Literal["x-forwarded", "forwarded", "both", "off"] = "x-forwarded"
    """Which of ``X-Forwarded-For/-Proto/-Host`` and RFC 7239 ``Forwarded`` the agent adds its hop to."""
    trust_forwarded: bool = True
    """Keep and append to the client's forwarding headers. If false, they are replaced. A sidecar's client is its own application."""
    trusted_proxies: tuple[str, ...] = ("35.191.0.0/16", "130.211.0.0/22")
    """Networks of your proxies that have public addresses; by default, Google Cloud's load balancers. Private addresses always count as
    proxies. Any other client cannot set the scheme, host or prefix."""
    request_id: bool = True
    """Add ``X-Request-Id`` to upstream requests that lack it."""
    trace_sample: Share = 0.0
    """Fraction of requests without ``traceparent`` that get a new, sampled one (W3C Trace Context). A valid ``traceparent`` is always
    forwarded with its ``tracestate``. Otherwise both are dropped."""
    server: Literal["pass", "off"] = "pass"
    """Forward the upstream's ``Server`` header to the client."""


class Drain(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Graceful shutdown."""

    delay: Duration = 0.0
    """Delay between ``/readyz`` returning 503 and the listeners closing, so that load balancers can react."""
    timeout: Duration = 30.0
    """How long in-flight requests may continue after the listeners close."""
    idle: Duration = 1.0
    """How long idle connections still accept a request after the listeners close. This avoids closing a connection just as the client sends
    on it."""


class WhyConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Per-request diagnostics."""

    header: bool = False
    """Let ``X-Pilotfish-Why: 1`` return the agent's decisions instead of the response."""
    recent: Count = 1024
    """How many of the latest requests ``GET /why?id=`` can explain, besides the last failure of each kind. 0 keeps none."""
