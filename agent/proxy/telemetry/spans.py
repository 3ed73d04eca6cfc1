"""Builds spans from a finished `RequestRecord`: one for the request and, if it had several attempts, one for each.

Names and attributes follow OpenTelemetry's HTTP semantic conventions. Custom attributes start with ``pilotfish.``.
"""

import re
from collections.abc import Callable
from typing import Final

from agent.core.host_port import host_of, port_of
from agent.proxy.flags import DOWNSTREAM_CLOSED
from agent.proxy.http import grpc
from agent.proxy.http.gateways import is_originally_https, original_client
from agent.proxy.http.trace import Trace
from agent.proxy.listener_context import INGRESS
from agent.proxy.otlp.wire import CLIENT, INTERNAL, REMOTE, REMOTE_KNOWN, SERVER, attribute, event, span
from agent.proxy.telemetry.counters import OUTCOMES
from agent.proxy.telemetry.explain import STEPS
from agent.proxy.telemetry.request_record import RequestRecord

SCHEMA: Final = "https://opentelemetry.io/schemas/1.37.0"
METHODS: Final = frozenset({b"GET", b"HEAD", b"POST", b"PUT", b"DELETE", b"CONNECT", b"OPTIONS", b"TRACE", b"PATCH", b"QUERY"})
"""Other methods are reported as `_OTHER`, so that clients cannot create unbounded span names."""
CLOCK_S: Final = 1e-7
"""Clock readings closer than this count as equal."""
_SECRET_NAMES: Final = rb"sig|hmac|key|api[-_]?key|AWSAccessKeyId|[\w.-]{0,40}(?:signature|credential|token|secret|password)"
_SECRET_PARAMETER: Final = re.compile(rb"((?:^|[&;])(?:%b)=)[^&]*" % _SECRET_NAMES, re.IGNORECASE)
"""Signatures and keys, with which a reader of the span could repeat the request."""
_ATTEMPT_STEPS: Final = frozenset({"try", "try failed", "response discarded", "response"})
"""Steps that are reported as spans. All others become span events."""


class AttemptSpan:
    """One attempt, reconstructed from the request record."""

    def __init__(self, begun: float, endpoint: str, hedge: bool) -> None:
        self.begun = begun
        self.ended = 0.0
        self.endpoint = endpoint
        self.hedge = hedge
        self.status = 0
        self.error = ""
        """The failure reason, or empty on success."""
        self.detail = ""


def attempt_spans(record: RequestRecord) -> dict[int, AttemptSpan]:
    """Return the request's attempts by number.

    A resend after a closed connection counts as the same attempt. Background revalidations that began after the response are excluded.
    """
    found: dict[int, AttemptSpan] = {}
    over = record.started + record.elapsed_s - CLOCK_S
    if 0.0 < record.tried_at < over:
        found[1] = AttemptSpan(record.tried_at, record.tried, hedge=False)
    for when, step, *values in sorted(record.more, key=lambda entry: float(entry[0])):
        if step == "try" and when < over:
            found[values[0]] = AttemptSpan(when, values[1], values[2])
        elif step in ("try failed", "response discarded"):
            open_ones = [one for one in found.values() if one.ended == 0.0 and one.endpoint == values[0]]
            if open_ones:
                one = open_ones[-1]
                one.ended = when
                if step == "try failed":
                    one.error, one.detail = values[1], values[2]
                else:
                    one.status = values[1]
    answered = found.get(record.answered_attempt)
    if answered is not None and record.answered_at > 0.0:
        answered.status = record.answered_status
    for one in found.values():
        if one.ended == 0.0:
            one.ended = record.started + record.elapsed_s
            if one is not answered and record.answered_at > 0.0:
                one.ended, one.error = record.answered_at, "cancelled"
    return found


class SpanMaker:
    """Converts request records to spans. `offset_s` returns the offset from the records' clock to Unix time."""

    def __init__(self, offset_s: Callable[[], float], query: bool) -> None:
        self.offset_s = offset_s
        self.query = query

    def spans(self, record: RequestRecord) -> list[bytes]:
        """Return the encoded OTLP spans, starting with the request's own."""
        trace = record.trace
        if trace is None:
            return []
        offset_s = self.offset_s()
        attempts = attempt_spans(record)
        several = len(attempts) > 1
        is_server = trace.kind == INGRESS
        kind = SERVER if is_server else INTERNAL if several else CLIENT
        name, attributes = self._request(record, trace, is_server)
        if len(attempts) == 1 and not is_server:
            attributes.extend(_peer(next(iter(attempts.values())).endpoint))
        error: bytes | None = None
        if error_type := _error_type(record, is_server):
            attributes.append(attribute("error.type", error_type))
            error = record.detail.encode("utf-8", "replace")
        own_id = trace.span_id(0 if several else 1)
        flags = trace.flags | REMOTE_KNOWN
        begun, ended = _ns(record.started + offset_s), _ns(record.started + record.elapsed_s + offset_s)
        above = flags | REMOTE if trace.parent_id else flags
        events = _events(record, offset_s) if record.more else []
        found = [span(trace.trace_id, own_id, trace.parent_id, trace.state, above, name, kind, begun, ended, attributes, events, error)]
        if several:
            for number, one in attempts.items():
                found.append(self._attempt_span(record, trace, own_id, flags, name, number, one, offset_s))
        return found

    def _request(self, record: RequestRecord, trace: Trace, is_server: bool) -> tuple[bytes, list[bytes]]:
        """Return the request span's name and attributes."""
        head = record.head
        method = head.method if head.method in METHODS else b"_OTHER"
        name = (b"HTTP" if method == b"_OTHER" else method) + (b" " + trace.route.encode("utf-8", "replace") if trace.route else b"")
        found = [attribute("http.request.method", method)]
        if method == b"_OTHER":
            found.append(attribute("http.request.method_original", head.method))
        found.extend(self._url(record, trace, is_server=is_server))
        if record.status:
            found.append(attribute("http.response.status_code", record.status))
        found.append(attribute("network.protocol.version", "2" if head.http2 else "1.1" if head.minor else "1.0"))
        if record.grpc_status >= 0:
            found.append(attribute("rpc.grpc.status_code", record.grpc_status))
            found.append(attribute("rpc.status_code", grpc.NAMES[record.grpc_status]))
        if is_server and trace.headers is not None and (client := original_client(head, trace.client, trace.headers)):
            found.append(attribute("client.address", client))
        user_agent = head.get(b"user-agent")
        if user_agent and is_server:
            found.append(attribute("user_agent.original", user_agent))
        found.append(attribute("http.response.body.size", trace.bytes_out))
        if record.service:
            found.append(attribute("pilotfish.service", record.service))
        if trace.route:
            found.append(attribute("pilotfish.route", trace.route))
        found.append(attribute("pilotfish.cache", OUTCOMES[record.outcome]))
        if record.flag:
            found.append(attribute("pilotfish.flag", record.flag))
        request_id = record.request_id or head.get(b"x-request-id")
        if request_id:
            found.append(attribute("pilotfish.request_id", request_id))
        return name, found

    def _url(self, record: RequestRecord, trace: Trace, *, is_server: bool) -> list[bytes]:
        head = record.head
        path, mark, query = head.target.partition(b"?")
        query = _SECRET_PARAMETER.sub(rb"\1REDACTED", query) if self.query else b""
        is_https = trace.is_https
        if is_server and trace.headers is not None:
            is_https = is_originally_https(head, trace.client, trace.headers, is_https)
        host, _, port = head.authority.rpartition(b":")
        if not host or not port.isdigit():
            host, port = head.authority, b"443" if is_https else b"80"
        scheme = b"https" if is_https else b"http"
        found = [attribute("server.address", host.strip(b"[]"))]
        if len(port) <= 5:
            found.append(attribute("server.port", int(port)))
        if is_server:
            found += [attribute("url.scheme", scheme), attribute("url.path", path)]
            if mark and self.query:
                found.append(attribute("url.query", query))
        elif head.method != b"CONNECT":
            found.append(attribute("url.full", scheme + b"://" + head.authority + (path + mark + query if self.query else path)))
        return found

    def _attempt_span(
        self, record: RequestRecord, trace: Trace, parent: bytes, flags: int, name: bytes, number: int, one: AttemptSpan, offset_s: float
    ) -> bytes:
        attributes = [attribute("http.request.method", record.head.method if record.head.method in METHODS else b"_OTHER")]
        attributes.extend(self._url(record, trace, is_server=False))
        attributes.extend(_peer(one.endpoint))
        if number > 1:
            attributes.append(attribute("http.request.resend_count", number - 1))
        if one.hedge:
            attributes.append(attribute("pilotfish.hedge", value=True))
        if one.status:
            attributes.append(attribute("http.response.status_code", one.status))
        error: bytes | None = None
        if one.error or one.status >= 400:
            attributes.append(attribute("error.type", one.error or str(one.status)))
            error = one.detail.encode("utf-8", "replace")
        begun, ended = _ns(one.begun + offset_s), _ns(one.ended + offset_s)
        return span(trace.trace_id, trace.span_id(number), parent, trace.state, flags, name, CLIENT, begun, ended, attributes, [], error)


def _error_type(record: RequestRecord, is_server: bool) -> str:
    """Empty unless the span has failed. A client span also fails with a 4xx, but no span does because its client cancelled it."""
    is_cancelled = record.flag == DOWNSTREAM_CLOSED
    is_rejected = not is_server and (record.status >= 400 or (record.grpc_status > 0 and not is_cancelled))
    if not record.failure and not is_rejected:
        return ""
    if record.status >= 400:
        return str(record.status)
    return grpc.NAMES[record.grpc_status] if record.grpc_status > 0 else record.failure


def _events(record: RequestRecord, offset_s: float) -> list[bytes]:
    """Return span events for the decisions that `GET /why` reports."""
    found = []
    for when, step, *values in record.more:
        if step not in _ATTEMPT_STEPS:
            attributes = [
                attribute(f"pilotfish.{name}", value if isinstance(value, (str, int)) else str(value))
                for name, value in zip(STEPS[step], values, strict=False)
                if isinstance(value, (str, int, float)) and value != ""
            ]
            found.append(event(_ns(when + offset_s), step, attributes))
    return found


def _peer(endpoint: str) -> list[bytes]:
    port = port_of(endpoint)
    if port is None:
        return [attribute("network.peer.address", endpoint)]
    return [attribute("network.peer.address", host_of(endpoint)), attribute("network.peer.port", port)]


def _ns(seconds: float) -> int:
    return int(seconds * 1_000_000_000)
