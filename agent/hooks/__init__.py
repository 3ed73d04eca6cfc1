"""The plugin API: the hooks, their arguments and their return types.

A plugin subclasses `Plugin` and overrides the hooks it needs; the others cost nothing. Hooks must not block. Only `on_request`
and `on_prompt` may be `async`; pass other slow work to `Context.background`. See docs/guides/writing-plugins.md.
"""

import re
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, ClassVar, Final, Protocol

from msgspec import Struct
from msgspec.structs import replace

from agent.core.http import fields as _f
from agent.core.http.fields import Field
from agent.core.http.head import RequestHead
from agent.core.http.parameters import cookie_value, query_value
from agent.core.units import Count, Duration, Positive, Share, Size
from agent.hooks.events import Event
from agent.hooks.metrics import DEFAULT_BUCKETS, Counter, Gauge, Histogram
from agent.hooks.prompt_text import PromptText, Refusal
from agent.proxy.http.spellings import Spellings
from agent.proxy.routing.match import plain_path
from agent.proxy.routing.path_patterns import covers_path, matches_path, resolved_path
from agent.proxy.routing.table import RouteTarget

__all__ = [
    "HOOKS",
    "REQUEST_RESERVED",
    "RESPONSE_RESERVED",
    "Answer",
    "CacheStoreView",
    "Context",
    "Count",
    "Counter",
    "Duration",
    "Event",
    "Gauge",
    "Headers",
    "Histogram",
    "NoConfig",
    "Outcome",
    "Plugin",
    "Positive",
    "PromptText",
    "Refusal",
    "RequestChanges",
    "RequestView",
    "ResponseChanges",
    "ResponseFilter",
    "ResponseView",
    "Scope",
    "ServiceResponse",
    "Share",
    "Size",
    "UpstreamResult",
    "any_path",
    "covers_path",
    "header_pairs",
    "resolved_path",
]

_FRAMING = _f.CONTENT_LENGTH | _f.TRANSFER_ENCODING | _f.CONNECTION | _f.HOP | _f.TRAILER
_REQUEST = _FRAMING | _f.HOST | _f.EXPECT | _f.RANGE | _f.CONDITIONAL | _f.FORWARDED | _f.VIA | _f.DEADLINE | _f.WHY
_RESPONSE = _FRAMING | _f.VIA | _f.CACHE_STATUS | _f.AGE | _f.DATE
_METHOD_OVERRIDES = ("x-http-method-override", "x-http-method", "x-method-override")
_LAST_WORD = re.compile(r"[!-~]{0,256}")

REQUEST_RESERVED: Final = frozenset(name.decode("ascii") for name, flag in _f.FLAGS.items() if flag & _REQUEST)
"""Lower-case request headers that plugins may not set, because framing, routing, conditional requests or forwarding depend on them."""
RESPONSE_RESERVED: Final = frozenset(name.decode("ascii") for name, flag in _f.FLAGS.items() if flag & _RESPONSE)
"""Lower-case response headers that plugins may not set."""

Headers = Mapping[str, str] | Sequence[tuple[str, str]]
"""Headers to write. In a list of pairs, a name may repeat, as ``Set-Cookie`` must."""


def header_pairs(headers: Headers) -> Iterable[tuple[str, str]]:
    """Return the names and values of either kind of `Headers`."""
    return headers.items() if hasattr(headers, "items") else headers


class Answer(Struct, frozen=True):
    """Return this from `on_request` to respond directly, without the cache or the upstream."""

    status: int
    """200 to 599."""
    headers: Headers = {}
    body: bytes = b""
    reason: str = ""
    """Shown in the access log and in request diagnostics."""


class RequestChanges(Struct, frozen=True):
    """Return this from `on_request` to modify the request.

    Later plugins, the cache (Vary, Authorization) and the upstream see the changes. The route has already been matched.
    """

    set_headers: Headers = {}
    """Headers to set, replacing any with the same name."""
    remove_headers: tuple[str, ...] = ()
    service: str = ""
    """Send the request to this service instead of the route's."""
    cache_key: str = ""
    """An extra cache key component. Requests with different values never share a cached response."""
    body_bytes_max: int = 0
    """Reject larger bodies with 413; 0 keeps the agent's limit. The smallest limit from any plugin applies."""
    copy_body_bytes: int = -1
    """If 0 or more, pass the complete body to `on_request_body`, provided it has at most this many bytes."""
    client_headers: Mapping[str, str | None] = {}
    """Replaces the client's own headers, or removes them with None. Unlike the above, this leaves those that a route sets."""
    general_headers: Mapping[str, str] = {}
    """In `on_reroute`: the headers that `on_request` sets whatever the service. A service with its own key still gets these."""
    preflight_only: bool = False
    """For OPTIONS: send the client only the response's status and CORS headers."""
    body: bytes | None = None
    """Replaces the body, after `RequestView.body` has read it. It is sent uncompressed."""
    response_filter: "ResponseFilter | None" = None
    """Filters this request's response. The request then asks for no range, and only for encodings that the agent can decode."""
    body_check: Callable[[bytes], Answer | None] | None = None
    """Gets each piece of the body, decompressed, before it goes on. After an `Answer`, the upstream never gets the complete request."""


class ResponseChanges(Struct, frozen=True):
    """Return this from `on_response` to modify the client's response. The cached copy is unchanged."""

    set_headers: Headers = {}
    """Headers to set, replacing all with the same name. Setting ``Set-Cookie`` here drops the application's cookies."""
    remove_headers: tuple[str, ...] = ()
    add_headers: Headers = {}
    """Headers to append, such as an additional ``Set-Cookie`` or ``Vary``."""


class RequestView(Struct, frozen=True, eq=False):
    """A cheap, read-only view of a request, including changes by earlier plugins."""

    _head: RequestHead
    client: str
    """The client's address; empty on a Unix socket."""
    service: str
    """The matched service, or an empty string."""
    route: str
    listener: str = "egress"
    """``egress``, ``ingress`` or ``transparent``."""
    outbound: bool = False
    """In request hooks: whether the application behind ``listen.ingress`` makes this call itself."""
    named_path: str = ""
    """In `on_rewrite`: the ``/exact`` or ``/prefix*`` that the route spells out for the new path, if any."""
    other_backends: tuple[str, ...] = ()
    """In `on_rewrite`: the route's destinations, if none of them would get a client's own request for the new path."""
    internal: bool = False
    """In request hooks: whether the agent makes this call itself, as for a chat completion."""
    _plugin_fields: Sequence[Field] = ()
    state: dict[str, Any] = {}
    """Values that last for this request. All hooks and plugins share the dictionary."""
    _read_body: Callable[[int], Awaitable[bytes]] | None = None
    _route: RouteTarget | None = None

    @property
    def method(self) -> str:
        return self._head.method.decode("latin-1")

    @property
    def authority(self) -> str:
        """Host and port, lower-case."""
        return self._head.authority.decode("latin-1")

    @property
    def target(self) -> str:
        """Path and query."""
        return self._head.target.decode("latin-1")

    @property
    def path(self) -> str:
        """The raw path, without percent-decoding or dot-segment removal."""
        return self._head.path.decode("latin-1")

    @property
    def normalized_path(self) -> str:
        """The path without needless escapes, dot segments and repeated slashes."""
        return plain_path(self._head.path).decode("latin-1")

    @property
    def relayed(self) -> bool:
        """Whether a proxy seems to have passed the request on. By default, nginx shows that only by HTTP/1.0."""
        names = ("forwarded", "x-forwarded-for", "x-forwarded-proto", "x-real-ip", "via")
        return self._head.minor == 0 or any(self.header(name) is not None for name in names)

    @property
    def is_tunnel(self) -> bool:
        """Whether the method is CONNECT."""
        return self._head.method == b"CONNECT"

    @property
    def has_body(self) -> bool:
        return self._head.has_body

    @property
    def content_length(self) -> int:
        """The body size in bytes: -1 if chunked, 0 if there is no body."""
        if self._head.chunked:
            return -1
        return max(self._head.content_length, 0)

    def header(self, name: str) -> str | None:
        """Return a header's value, or None. Repeated headers are joined with ", "."""
        value = self._head.get(name.lower().encode("latin-1"))
        return value.decode("latin-1") if value is not None else None

    def header_values(self, name: str) -> list[str]:
        """Return the value of each header with this name, in order."""
        return _values_of(self._head.fields, name)

    def headers(self) -> list[tuple[str, str]]:
        """Return all headers in order, with lower-case names."""
        return [(field.name.decode("latin-1"), field.value.decode("latin-1")) for field in self._head.fields]

    async def body(self, bytes_max: int) -> bytes:
        """In an async `on_request`: return the whole body, decompressed, before any of it goes on.

        If it exceeds `bytes_max` or cannot be decoded, the agent refuses the request and cancels the hook.
        """
        if self._read_body is None:
            raise RuntimeError("request.body() works only while an async on_request runs")
        return await self._read_body(bytes_max)

    def client_header_names(self) -> list[str]:
        """Return the lower-case names of the headers that neither the agent nor an earlier plugin has set."""
        if self.internal:
            return []
        from_plugins = {field.name for field in self._plugin_fields}
        return [field.name.decode("latin-1") for field in self._head.fields if field.name not in from_plugins]

    def client_headers_like(self, names: frozenset[str]) -> list[str]:
        """Return those of `client_header_names` that a server may take for one of these, as CGI does ``X_User`` for ``X-User``."""
        spellings = Spellings(frozenset(name.lower().encode("latin-1") for name in names))
        if not spellings.is_among(self._head.fields):
            return []
        return [name for name in self.client_header_names() if spellings.includes(name.encode("latin-1"))]

    def path_matches(self, patterns: tuple[str, ...]) -> bool:
        """Return whether the normalized path matches any of these patterns of `Scope.paths`."""
        return matches_path(patterns, self.normalized_path)

    def path_is_covered(self, patterns: tuple[str, ...]) -> bool:
        """Return whether a server may take the path for one that matches."""
        return covers_path(patterns, self.path)

    def may_move_to(self, services: tuple[str, ...], patterns: tuple[str, ...]) -> bool:
        """In `on_request`: return whether the route may give the request another service or path, among these. Empty means any.

        It looks one move ahead, and does not foresee a plugin's.
        """
        if self._route is None:
            return False
        hops = self._route.next_hops(self._head)
        paths = [path.decode("latin-1") for service, path in hops if not services or service in services]
        return any(not patterns or covers_path(patterns, path) for path in paths)

    def expire_result(self, at: float) -> None:
        """In one of `Plugin.memoized_hooks`: do not reuse this call's result from this Unix time on. 0 means never to reuse it."""

    def with_headers_of(self, other: "RequestView", names: Collection[str]) -> "RequestView":
        """Return this request with the other one's headers of these lower-case names."""
        wanted = {name.encode("latin-1") for name in names}
        fields = [field for field in self._head.fields if field.name not in wanted]
        fields += [field for field in other._head.fields if field.name in wanted]
        return replace(self, _head=self._head.with_fields(fields))

    def cookie(self, name: str) -> str | None:
        """Return the first cookie with this name, or None."""
        value = cookie_value(self._head, name.encode("latin-1", "replace"))
        return None if value is None else value.decode("latin-1")

    def query(self, name: str) -> str | None:
        """Return the first query parameter with this name, decoded, or None."""
        value = query_value(self._head.target, name.encode())
        return None if value is None else value.decode(errors="replace")


class ResponseView(Struct, frozen=True, eq=False):
    """A read-only view of a response's status and headers."""

    _fields: list[Field]
    status: int
    cached: bool
    """Whether the response came from the cache."""

    def header(self, name: str) -> str | None:
        """Return a header's value, or None. Repeated headers are joined with ", "."""
        found = self.header_values(name)
        return ", ".join(found) if found else None

    def header_values(self, name: str) -> list[str]:
        """Return the value of each header with this name, in order. Use this for ``Set-Cookie``, which cannot be joined."""
        return _values_of(self._fields, name)

    def headers(self) -> list[tuple[str, str]]:
        """Return all headers in order, with lower-case names."""
        return [(field.name.decode("latin-1"), field.value.decode("latin-1")) for field in self._fields]


def _values_of(fields: list[Field], name: str) -> list[str]:
    wanted = name.lower().encode("latin-1")
    return [field.value.decode("latin-1") for field in fields if field.name == wanted]


class ServiceResponse(ResponseView, frozen=True, eq=False):
    """The result of `Context.call`."""

    body: bytes = b""


class ResponseFilter:
    """Changes the body of one response, from upstream or from the cache. Return a new one in `RequestChanges.response_filter`."""

    bytes_max: int = 8 * 1024 * 1024
    """A larger body or event fails the response."""

    def selects(self, response: ResponseView) -> bool:
        """Return False to let this response pass as it is."""
        return True

    def on_body(self, body: bytes) -> bytes:
        """Return the body to send. Called with the whole, decompressed body of a response that is not a stream of events."""
        return body

    def on_event(self, event: Event) -> list[Event]:
        """Return the events to send in place of this one, as soon as it has arrived. By default, its data goes through `on_body`."""
        data = self.on_body(event.data.encode("utf-8", "surrogateescape"))
        return [replace(event, data=data.decode("utf-8", "surrogateescape"))]

    def flush(self) -> list[Event]:
        """Return the events that were held back. Called when a stream is complete."""
        return []


class Outcome(Struct, frozen=True, kw_only=True):
    """How a request ended."""

    status: int = 200
    """0 if the client left before there was a response."""
    flag: str = ""
    """The access log's reason flag, such as ``DC`` for a disconnect or ``PL`` for a plugin's answer. Empty if all went well."""
    service: str = ""
    """The service that the request ended at."""
    cached: bool = False
    duration_s: float = 0.0
    request_bytes: int = 0
    """The size of the body. As in `response_bytes`, the messages of a WebSocket do not count."""
    response_bytes: int = 0


class UpstreamResult(Struct, frozen=True):
    """The result of one attempt at an upstream endpoint."""

    service: str
    endpoint: str
    outcome: str
    """``ok``, ``server-error``, ``gateway-error``, ``connect-failure``, ``reset``, ``timeout`` or ``overloaded``."""
    latency_s: float
    """Seconds until the response headers arrived or the attempt failed."""
    attempt: int
    """The attempt number, starting at 1."""


class CacheStoreView(Struct, frozen=True):
    """A response that is about to be cached."""

    service: str
    host: str
    target: str
    status: int
    ttl_s: float


class Scope(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request filter for plugin configurations. Every field that is set must match."""

    services: tuple[str, ...] = ()
    """Services to match; empty matches all. Inbound requests belong to ``application``."""
    paths: tuple[str, ...] = ()
    """Paths to match: ``/exact``, ``/prefix*`` or ``/teams/*/billing``; empty matches all. Paths are normalized: ``//a`` and ``/%61``
    match ``/a``."""
    methods: tuple[str, ...] = ()
    """Methods to match; empty matches all."""

    def matches(self, request: RequestView) -> bool:
        """Return whether the request matches as it is written."""
        if not self._has_service(request) or (self.methods and not self._has_method(request.method)):
            return False
        return not self.paths or request.path_matches(self.paths)

    def covers(self, request: RequestView) -> bool:
        """Return whether an application may take the request for one that matches. Use this to restrict.

        Frameworks ignore a path's case, escapes or final slash, and answer HEAD with the code for GET.
        Some let a POST name another method.
        """
        if not self._has_service(request) or (self.paths and not request.path_is_covered(self.paths)):
            return False
        return not self.methods or any(map(self._has_method, _possible_methods(request)))

    def _has_service(self, request: RequestView) -> bool:
        return not self.services or request.service in self.services

    def _has_method(self, method: str) -> bool:
        return any(method in (listed, listed.upper()) for listed in self.methods)


def _possible_methods(request: RequestView) -> set[str]:
    methods = {request.method.upper()}
    if "POST" in methods:
        names = [*_METHOD_OVERRIDES, *request.client_headers_like(frozenset(_METHOD_OVERRIDES))]
        overrides = [request.query("_method"), *map(request.header, names)]
        named = ",".join(filter(None, overrides))
        methods.update(named.upper().replace(",", " ").split())
    if "HEAD" in methods:
        methods.add("GET")
    return methods


def any_path(patterns: tuple[str, ...], path: str) -> bool:
    """Return whether `path` matches any ``/exact`` or ``/prefix*`` pattern."""
    return any(path.startswith(pattern[:-1]) if pattern.endswith("*") else path == pattern for pattern in patterns)


class Context(Protocol):
    """The agent's services for a plugin, passed to `Plugin.start`."""

    agent_id: str

    def background(self, work: Callable[..., Awaitable[None]], *args: Any) -> bool:
        """Run a coroutine function off the request path. If the plugin's queue is full, counts a drop and returns False."""

    def send(self, service: str, method: str, target: str, headers: Headers, body: bytes, *, is_copy: bool = False) -> bool:
        """Send a fire-and-forget request to a service, with that service's header rules and limits.

        In `on_request_body`, `is_copy` sends it on the client's behalf: the service's access rules apply, and it gets no
        credentials that were meant for another.

        Counts a drop and returns False if too many are in flight, the service is unknown or the request is invalid.
        """

    async def call(
        self, service: str, method: str, target: str, headers: Headers | None = None, body: bytes = b"", bytes_max: int = 2**20
    ) -> ServiceResponse:
        """Return a service's response, whatever its status. The service's pool, timeouts, retries, mTLS and header rules apply.

        Raises OSError unless a response of at most `bytes_max` arrives whole, and ValueError for an unknown service or invalid request.
        """

    def counter(self, name: str, description: str, labels: Sequence[str] = ()) -> Counter:
        """Define a metric in `Plugin.start`. It keeps its values across reloads. Raises ValueError."""

    def gauge(self, name: str, description: str, labels: Sequence[str] = ()) -> Gauge:
        """Like `counter`."""

    def histogram(self, name: str, description: str, labels: Sequence[str] = (), buckets: Sequence[float] = DEFAULT_BUCKETS) -> Histogram:
        """Like `counter`. `buckets` are upper bounds."""

    async def download(
        self, url: str, bytes_max: int, *, headers: Mapping[str, str] | None = None, authorities: str = "", proxy: str = ""
    ) -> bytes:
        """In background work: return the body of a GET. Raises OSError unless a 200 arrives whole within 5 s.

        Follows 3 redirects, but none away from https. `authorities` is a PEM file to trust, and `proxy` an HTTP proxy's URL.
        """

    def forget_results(self) -> None:
        """Drop the remembered results of `Plugin.memoized_hooks`, because something that they depend on has changed."""

    def count(self, event: str, amount: int = 1) -> None:
        """Increment ``pilotfish_plugin_events_total{plugin, event}``. A plugin may use up to 32 event names."""

    def log(self, event: str, **details: Any) -> None:
        """Write an event to the agent's log under the plugin's name."""

    def warn(self, event: str, **details: Any) -> None:
        """Like `log`, at the level ``warning``."""


class NoConfig(Struct, frozen=True, forbid_unknown_fields=True):
    """For plugins that have nothing to configure."""


class Plugin:
    """Base class. Override what you need; a hook that is not overridden is never called."""

    Config: ClassVar[type[Struct]] = NoConfig
    """A msgspec struct: the type of the plugin's own configuration. Make it frozen and ``forbid_unknown_fields``."""
    required: ClassVar[bool | None] = None
    """The default of the `required` setting. False lets requests pass when a hook fails. The configuration cannot override True."""
    reloadable: ClassVar[bool] = False
    """Whether a reload may replace the plugin with a new instance when its `config` changes."""
    memoized_hooks: ClassVar[tuple[str, ...]] = ()
    """Those of ``owned_headers``, ``on_request`` and ``on_response`` that have no side effects, and depend only on their arguments.
    The agent reuses a result, other than an `Answer`, when all that the hook read is the same. Subclasses do not inherit this."""
    model_scope: Scope = Scope()
    """The model calls for which `on_prompt` and `on_reply` run."""

    def __init__(self, config: Any) -> None:
        """Raise ValueError to reject a well-typed but invalid configuration. Start the message with the field's path."""
        self.config = config

    def named_services(self) -> Mapping[str, str]:
        """Return the services that the configuration names outside a `Scope`, by field path, for ``pilotfish check``."""
        return {}

    def ineffective_settings(self) -> Iterable[tuple[str, str]]:
        """Return the path and remedy of each setting that can match nothing. They fail ``pilotfish check``, but not a start."""
        return ()

    def owned_headers(self, request: RequestView) -> Iterable[str]:
        """Return the headers that only this plugin may set. No route, limit or other plugin sees the client's copies."""
        return ()

    def start(self, context: Context) -> None:
        """Called before the first request. Raise an exception to fail start-up."""

    def stop(self) -> None:
        """Called after the last request. Queued background work gets a short grace period."""

    def on_request(self, request: RequestView) -> Answer | RequestChanges | Awaitable[Answer | RequestChanges | None] | None:
        """Called after route matching and before the cache lookup or upstream request.

        It may be `async`. It is then cancelled at the plugin's `timeout`, or when the client leaves. A plain function that
        seldom waits may return a coroutine instead, so that other requests need no task.
        """

    def on_prompt(self, request: RequestView, texts: list[PromptText]) -> Refusal | Awaitable[Refusal | None] | None:
        """Called with a model call's distinct texts, after every `on_request`. It may be `async`, as that may.

        Assign a text's `text` to change it, or its `refusal` to refuse it. Return a `Refusal` for a reason that no one text gives.
        """

    def on_reply(self, request: RequestView, text: str) -> str | None:
        """Return what the client gets instead of a model's text or reasoning. A stream's text comes in parts, some more than once."""

    def reply_holdback(self, text: str) -> int:
        """Return how many final characters of a stream's text must wait for the next piece. By default, the last word in ASCII does."""
        word = _LAST_WORD.match(text[::-1])
        return word.end() if word is not None else 0

    def on_request_body(self, request: RequestView, body: bytes | None) -> None:
        """Observes a body that has gone on, if `on_request` set `copy_body_bytes`. `body` is None if it exceeded that limit."""

    def on_route(self, request: RequestView) -> str | None:
        """Return a service name to reroute the request; the first plugin to return one wins.

        Called after `on_request`, unless a plugin already responded or chose a service.
        """

    def on_reroute(self, request: RequestView, original: RequestView) -> Answer | RequestChanges | None:
        """Called when a split, plugin, mirror, model or fallback takes the request to another service.

        `request` names that service, and `original` is what `on_request` saw. The changes apply at that service, and cannot
        choose a further one or copy the body.
        """

    def on_rewrite(self, request: RequestView, original: RequestView) -> Answer | RequestChanges | None:
        """Like `on_reroute`, but called when a route of `request.service` gives the request another path."""

    def on_response(self, request: RequestView, response: ResponseView) -> ResponseChanges | None:
        """Called before a response is sent to the client.

        A response that the agent generates comes here only if the request has ``Origin``, and takes only CORS headers.
        """

    def on_end(self, request: RequestView, outcome: Outcome) -> None:
        """Called once when a request is over, however it ended, and also if an earlier plugin answered it."""

    def on_upstream_result(self, result: UpstreamResult) -> None:
        """Called after each attempt at an upstream endpoint."""

    def on_cache_store(self, store: CacheStoreView) -> bool | None:
        """Called before a response is cached. Return False to prevent caching."""

    def on_tick(self, now: float) -> None:
        """Called about once a second. `now` is monotonic time in seconds."""


HOOKS = (
    "on_request",
    "on_prompt",
    "on_reply",
    "on_request_body",
    "on_route",
    "on_reroute",
    "on_rewrite",
    "on_response",
    "on_end",
    "on_upstream_result",
    "on_cache_store",
    "on_tick",
)
