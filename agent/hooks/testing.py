"""Helpers for testing plugins: request and response builders, and a recording context."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from agent.core.http.head import parse_request_head, parse_response_head
from agent.core.units import with_numbers
from agent.hooks import Headers, Plugin, RequestView, ResponseFilter, ResponseView, ServiceResponse, header_pairs
from agent.hooks.events import Event
from agent.hooks.metrics import DEFAULT_BUCKETS, Counter, Gauge, Histogram, MetricRegistry


class BodyTooLarge(BaseException):
    """Raised by `RequestView.body` where an agent would respond with 413 and cancel the hook."""


def configured[P: Plugin](plugin: type[P], config: Mapping[str, Any] | None = None) -> P:
    """Create a plugin from YAML-style values (``64KiB``, ``10s``, ``20%``). Raises msgspec.ValidationError or the plugin's own error."""
    return plugin(msgspec.convert(with_numbers(dict(config or {}), plugin.Config), plugin.Config))


def request(
    target: str = "/",
    headers: Headers | None = None,
    *,
    method: str = "GET",
    host: str = "test",
    client: str = "127.0.0.1",
    service: str = "web",
    route: str = "",
    listener: str = "egress",
    body: bytes = b"",
) -> RequestView:
    """Build a request. Raises agent.core.http.errors.BadMessage if it is not valid HTTP."""
    lines = [f"{method} {target} HTTP/1.1", f"Host: {host}", *(f"{name}: {value}" for name, value in header_pairs(headers or {}))]
    if body and not any(name.lower() in ("content-length", "transfer-encoding") for name in dict(headers or {})):
        lines.append(f"Content-Length: {len(body)}")
    head = parse_request_head("\r\n".join(lines).encode("latin-1") + b"\r\n\r\n")

    async def read_body(bytes_max: int) -> bytes:
        if len(body) > bytes_max:
            raise BodyTooLarge
        return body

    return RequestView(head, client, service, route, listener, _read_body=read_body)


def response(status: int = 200, headers: Headers | None = None, *, cached: bool = False) -> ResponseView:
    """Build a response to a GET request."""
    lines = [f"HTTP/1.1 {status} OK", *(f"{name}: {value}" for name, value in header_pairs(headers or {}))]
    head = parse_response_head("\r\n".join(lines).encode("latin-1") + b"\r\n\r\n", b"GET")
    return ResponseView(head.fields, status, cached)


def service_response(status: int = 200, headers: Headers | None = None, body: bytes = b"") -> ServiceResponse:
    """Build a result of `Context.call`, for `Recorder.responses`."""
    return ServiceResponse(response(status, headers)._fields, status, cached=False, body=body)


def filtered_events(response_filter: ResponseFilter, events: Iterable[Event | str]) -> list[Event]:
    """Return what a client gets of a complete stream. A string stands for an event with that data."""
    sent: list[Event] = []
    for event in events:
        sent += response_filter.on_event(Event(event) if isinstance(event, str) else event)
    return sent + response_filter.flush()


class Recorder:
    """An `agent.hooks.Context` that records a plugin's calls. `send` and `background` return `taken`."""

    def __init__(self, agent_id: str = "test", taken: bool = True) -> None:
        self.agent_id = agent_id
        self.taken = taken
        self.sent: list[tuple[str, str, str, dict[str, str], bytes]] = []
        self.work: list[Awaitable[None]] = []
        """Coroutines handed to `background`, to be awaited by the test."""
        self.downloads: dict[str, bytes] = {}
        """The bodies that `download` returns, by URL. Any other URL fails."""
        self.responses: dict[str, ServiceResponse] = {}
        """The responses that `call` returns, by service. Any other service is unreachable."""
        self.calls: list[tuple[str, str, str, dict[str, str], bytes]] = []
        self._registry = MetricRegistry()
        self.metrics = self._registry.metrics
        """By name, without a counter's ``_total``. Each has `values` by label values."""
        self.counts: dict[str, int] = {}
        self.events: list[tuple[str, dict[str, Any]]] = []

    def background(self, work: Callable[..., Awaitable[None]], *args: Any) -> bool:
        if self.taken:
            self.work.append(work(*args))
        return self.taken

    def send(self, service: str, method: str, target: str, headers: Headers, body: bytes, *, is_copy: bool = False) -> bool:
        if self.taken:
            self.sent.append((service, method, target, dict(headers), body))
        return self.taken

    async def call(
        self, service: str, method: str, target: str, headers: Headers | None = None, body: bytes = b"", bytes_max: int = 2**20
    ) -> ServiceResponse:
        self.calls.append((service, method, target, dict(headers or {}), body))
        found = self.responses.get(service)
        if found is None or len(found.body) > bytes_max:
            raise OSError(f"the call to {service} failed")
        return found

    def counter(self, name: str, description: str, labels: Sequence[str] = ()) -> Counter:
        return self._registry.define("test", Counter(name, description, labels))

    def gauge(self, name: str, description: str, labels: Sequence[str] = ()) -> Gauge:
        return self._registry.define("test", Gauge(name, description, labels))

    def histogram(self, name: str, description: str, labels: Sequence[str] = (), buckets: Sequence[float] = DEFAULT_BUCKETS) -> Histogram:
        return self._registry.define("test", Histogram(name, description, labels, buckets))

    async def download(
        self, url: str, bytes_max: int, *, headers: Mapping[str, str] | None = None, authorities: str = "", proxy: str = ""
    ) -> bytes:
        body = self.downloads.get(url)
        if body is None or len(body) > bytes_max:
            raise OSError(f"cannot download {url}")
        return body

    def forget_results(self) -> None:
        """Nothing is remembered here."""

    def count(self, event: str, amount: int = 1) -> None:
        self.counts[event] = self.counts.get(event, 0) + amount

    def log(self, event: str, **details: Any) -> None:
        self.events.append((event, details))

    def warn(self, event: str, **details: Any) -> None:
        self.log(event, **details)
