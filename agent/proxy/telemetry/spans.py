"""The spans of a request, made of its `RequestRecord` when it is over: one, and one for each try where it was tried more than once.

Names and attributes are those of OpenTelemetry's semantic conventions for HTTP spans; what they have no name for begins with
``pilotfish.``.
"""

from collections.abc import Callable
from typing import Final

from agent.core.http import grpc
from agent.core.http.trace import Trace
from agent.proxy.listener_context import INGRESS
from agent.proxy.telemetry.counters import OUTCOMES
from agent.proxy.telemetry.explain import STEPS
from agent.proxy.telemetry.request_record import RequestRecord
from agent.runtime.otlp.wire import CLIENT, INTERNAL, REMOTE, REMOTE_KNOWN, SERVER, attribute, event, span

SCHEMA: Final = "https://opentelemetry.io/schemas/1.37.0"
METHODS: Final = frozenset({b"GET", b"HEAD", b"POST", b"PUT", b"DELETE", b"CONNECT", b"OPTIONS", b"TRACE", b"PATCH", b"QUERY"})
"""Any other is told as `_OTHER`, so that a client cannot make up names of spans without end."""
CLOCK_S: Final = 1e-7
"""Readings of the clock nearer than that are one and the same."""
_OF_TRIES: Final = frozenset({"try", "try failed", "response discarded", "response"})
"""Steps of a story that are told by spans; the others are events."""


class Try:
    """One try on one endpoint, as far as the story tells."""

    def __init__(self, begun: float, endpoint: str, hedge: bool) -> None:
        self.begun = begun
        self.ended = 0.0
        self.endpoint = endpoint
        self.hedge = hedge
        self.status = 0
        self.error = ""
        """Why it failed; empty where it did not."""
        self.detail = ""


def tries_of(story: RequestRecord) -> dict[int, Try]:
    """The tries by number. One that found its connection closed and was sent again under its number counts as one; one that began when the
    client had its answer (a validation of what was stale) is not the request's."""
    found: dict[int, Try] = {}
    over = story.started + story.elapsed_s - CLOCK_S
    if 0.0 < story.tried_at < over:
        found[1] = Try(story.tried_at, story.tried, False)
    for when, step, *values in sorted(story.more, key=lambda entry: float(entry[0])):
        if step == "try" and when < over:
            found[values[0]] = Try(when, values[1], values[2])
        elif step in ("try failed", "response discarded"):
            open_ones = [one for one in found.values() if one.ended == 0.0 and one.endpoint == values[0]]
            if open_ones:
                one = open_ones[-1]
                one.ended = when
                if step == "try failed":
                    one.error, one.detail = values[1], values[2]
                else:
                    one.status = values[1]
    answered = found.get(story.answered_try)
    if answered is not None and story.answered_at > 0.0:
        answered.status = story.answered_status
    for one in found.values():
        if one.ended == 0.0:
            one.ended = story.started + story.elapsed_s
            if one is not answered and story.answered_at > 0.0:
                one.ended, one.error = story.answered_at, "cancelled"
    return found


class SpanMaker:
    """Makes spans of stories. offset_s: from the clock of a story to seconds since 1970."""

    def __init__(self, offset_s: Callable[[], float], query: bool) -> None:
        self.offset_s = offset_s
        self.query = query

    def spans(self, story: RequestRecord) -> list[bytes]:
        """OTLP's spans of one request, its own first."""
        trace = story.trace
        if trace is None:
            return []
        offset_s = self.offset_s()
        tries = tries_of(story)
        several = len(tries) > 1
        serves = trace.kind == INGRESS
        kind = SERVER if serves else INTERNAL if several else CLIENT
        name, attributes = self._request(story, trace, serves)
        if len(tries) == 1 and not serves:
            attributes.extend(_peer(next(iter(tries.values())).endpoint))
        error: bytes | None = None
        if story.status >= (500 if serves else 400) or (story.flag and story.status < 400 and story.flag != "PL"):
            attributes.append(attribute("error.type", story.flag or str(story.status)))
            error = story.detail.encode("utf-8", "replace")
        elif story.grpc_status in grpc.SERVER_ERRORS or (story.grpc_status > 0 and not serves):
            attributes.append(attribute("error.type", grpc.NAMES[story.grpc_status]))
            error = b""
        own_id = trace.span_id(0 if several else 1)
        flags = int(trace.sampled) | REMOTE_KNOWN
        begun, ended = _ns(story.started + offset_s), _ns(story.started + story.elapsed_s + offset_s)
        above = flags | REMOTE if trace.parent_id else flags
        events = _events(story, offset_s) if story.more else []
        found = [span(trace.trace_id, own_id, trace.parent_id, trace.state, above, name, kind, begun, ended, attributes, events, error)]
        if several:
            for number, one in tries.items():
                found.append(self._try(story, trace, own_id, flags, name, number, one, offset_s))
        return found

    def _request(self, story: RequestRecord, trace: Trace, serves: bool) -> tuple[bytes, list[bytes]]:
        """The name of the span, and what is told of the request as a whole."""
        head = story.head
        method = head.method if head.method in METHODS else b"_OTHER"
        name = (b"HTTP" if method == b"_OTHER" else method) + (b" " + trace.route.encode("utf-8", "replace") if trace.route else b"")
        found = [attribute("http.request.method", method)]
        if method == b"_OTHER":
            found.append(attribute("http.request.method_original", head.method))
        found.extend(self._url(story, serves))
        if story.status:
            found.append(attribute("http.response.status_code", story.status))
        found.append(attribute("network.protocol.version", "2" if head.http2 else "1.1" if head.minor else "1.0"))
        if story.grpc_status >= 0:
            found.append(attribute("rpc.grpc.status_code", story.grpc_status))
        if trace.client and serves:
            found.append(attribute("client.address", trace.client))
        found.append(attribute("http.response.body.size", trace.bytes_out))
        if story.service:
            found.append(attribute("pilotfish.service", story.service))
        if trace.route:
            found.append(attribute("pilotfish.route", trace.route))
        found.append(attribute("pilotfish.cache", OUTCOMES[story.outcome]))
        if story.flag:
            found.append(attribute("pilotfish.flag", story.flag))
        request_id = story.request_id or head.get(b"x-request-id")
        if request_id:
            found.append(attribute("pilotfish.request_id", request_id))
        return name, found

    def _url(self, story: RequestRecord, serves: bool) -> list[bytes]:
        head = story.head
        path, mark, query = head.target.partition(b"?")
        host, _, port = head.authority.rpartition(b":")
        if not host or not port.isdigit():
            host, port = head.authority, b"80"
        found = [attribute("server.address", host.strip(b"[]"))]
        if len(port) <= 5:
            found.append(attribute("server.port", int(port)))
        if serves:
            found += [attribute("url.scheme", "http"), attribute("url.path", path)]
            if mark and self.query:
                found.append(attribute("url.query", query))
        elif head.method != b"CONNECT":
            found.append(attribute("url.full", b"http://" + head.authority + (head.target if self.query else path)))
        return found

    def _try(
        self, story: RequestRecord, trace: Trace, parent: bytes, flags: int, name: bytes, number: int, one: Try, offset_s: float
    ) -> bytes:
        attributes = [attribute("http.request.method", story.head.method if story.head.method in METHODS else b"_OTHER")]
        attributes.extend(self._url(story, False))
        attributes.extend(_peer(one.endpoint))
        if number > 1:
            attributes.append(attribute("http.request.resend_count", number - 1))
        if one.hedge:
            attributes.append(attribute("pilotfish.hedge", True))
        if one.status:
            attributes.append(attribute("http.response.status_code", one.status))
        error: bytes | None = None
        if one.error or one.status >= 400:
            attributes.append(attribute("error.type", one.error or str(one.status)))
            error = one.detail.encode("utf-8", "replace")
        begun, ended = _ns(one.begun + offset_s), _ns(one.ended + offset_s)
        return span(trace.trace_id, trace.span_id(number), parent, trace.state, flags, name, CLIENT, begun, ended, attributes, [], error)


def _events(story: RequestRecord, offset_s: float) -> list[bytes]:
    """What was decided on the way, as `GET /why` tells it."""
    found = []
    for when, step, *values in story.more:
        if step not in _OF_TRIES:
            told = [
                attribute(f"pilotfish.{name}", value if isinstance(value, (str, int)) else str(value))
                for name, value in zip(STEPS[step], values, strict=False)
                if isinstance(value, (str, int, float)) and value != ""
            ]
            found.append(event(_ns(when + offset_s), step, told))
    return found


def _peer(endpoint: str) -> list[bytes]:
    host, _, port = endpoint.rpartition(":")
    if not port.isdigit():
        return [attribute("network.peer.address", endpoint)]
    return [attribute("network.peer.address", host.strip("[]")), attribute("network.peer.port", int(port))]


def _ns(seconds: float) -> int:
    return int(seconds * 1_000_000_000)
