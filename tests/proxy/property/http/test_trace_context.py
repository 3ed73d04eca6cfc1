"""For any client trace context, the upstream gets one valid traceparent and the collector gets valid spans."""

import re
from time import perf_counter
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from agent.core.http.head import parse_request_head
from agent.proxy.http.config import HeaderPolicy
from agent.proxy.http.trace import new_ids, trace_of
from agent.proxy.otlp import wire
from agent.proxy.routing.table import RouteTable
from agent.proxy.telemetry.request_record import RequestRecord, wire_of_try
from agent.proxy.telemetry.spans import SpanMaker
from agent.proxy.telemetry.tracer import Tracer
from tests.harness.telemetry.collector import read

GOOD = re.compile(rb"00-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-0[13]")
PRINTABLE = st.binary(max_size=70).map(lambda data: bytes(octet for octet in data if 32 <= octet < 127).strip())
HEX = st.text("0123456789abcdefABCDEF-", max_size=60).map(str.encode)
NEARLY = st.builds(
    lambda version, trace, parent, flags, rest: b"%02x-%032x-%016x-%02x%b" % (version, trace, parent, flags, rest),
    st.integers(0, 255),
    st.integers(0, 2**128 - 1),
    st.integers(0, 2**64 - 1),
    st.integers(0, 255),
    st.sampled_from([b"", b"-", b"-later", b"0", b" "]),
)
VALUES = st.lists(st.one_of(PRINTABLE, HEX, NEARLY), max_size=2)


def story_of(values: list[bytes], sample: float = 0.5) -> tuple[RequestRecord, list[Any]]:
    lines = b"".join(b"TraceParent: %b\r\n" % value for value in values)
    head = parse_request_head(b"GET /a?b HTTP/1.1\r\nHost: web\r\n" + lines + b"\r\n")
    record = RequestRecord(head, RouteTable({}), perf_counter())
    offered: list[Any] = []
    tracer = Tracer(sample, True, offered.append)
    tracer.begin(record)
    record.status, record.failure = 500, "5xx"
    tracer.end(record, b"::1", 0, "web", 3, is_https=False, headers=HeaderPolicy())
    return record, offered


@given(VALUES)
def test_the_upstream_gets_one_good_traceparent(values: list[bytes]) -> None:
    record, offered = story_of(values)
    trace = record.trace
    assert trace is not None
    assert offered == [record]
    passed = b"".join(b"%b\r\n" % field.line for field in record.head.fields if trace.incoming or field.name != b"traceparent")
    sent = trace.into(b"GET /a?b HTTP/1.1\r\n" + passed)
    again = wire_of_try(sent, record, 2, 0.0)
    assert trace.sampled or sent == again == b"GET /a?b HTTP/1.1\r\n" + passed
    for one in (sent, again) if trace.sampled else ():
        (value,) = re.findall(rb"(?im)^traceparent: *([^\r]*)\r", one)
        assert GOOD.fullmatch(value), value
        if trace.incoming:
            assert value[3:35] == values[0][3:35]
            assert int(value[53:55], 16) == int(values[0][53:55], 16) & 3
    assert (sent != again) == trace.sampled
    (span,) = read(wire.request([], "pilotfish", "1", "https://schema", SpanMaker(lambda: 1.7e9, True).spans(record)))
    assert span.trace.encode() == trace.trace_id


@given(st.integers(0, 2**192 - 1))
def test_ids_are_never_zero(number: int) -> None:
    ids = new_ids(number)
    assert len(ids) == 48 and int(ids[:32], 16) and int(ids[32:], 16)


def test_invalid_trace_is_not_continued() -> None:
    head = parse_request_head(b"GET / HTTP/1.1\r\nHost: web\r\ntracestate: a=1\r\n\r\n")
    assert trace_of(head) is None


@given(
    st.binary(max_size=3000),
    st.text(max_size=30),
    st.one_of(st.text(max_size=300), st.binary(max_size=3000), st.booleans(), st.integers(0, 2**63 - 1)),
    st.integers(0, 2**63 - 1),
)
def test_any_value_round_trips(name: bytes, key: str, value: Any, when: int) -> None:
    attributes = [wire.attribute("k" + key, value)]
    begun = 1_600_000_000 * 10**9 + when % 10**9
    span = wire.span(
        b"1" * 32,
        b"2" * 16,
        b"",
        b"",
        1,
        b"n" + name,
        wire.CLIENT,
        begun,
        begun + when,
        attributes,
        [wire.event(begun, "e", attributes)],
        None,
    )
    (seen,) = read(wire.request([wire.attribute("service.name", "a")], "pilotfish", "1", "https://schema", [span]))
    assert (seen.begun, seen.ended, seen.resource, seen.failed) == (begun, begun + when, {"service.name": "a"}, False)
    ((_, got),) = seen.tags.items()
    assert seen.events == {"e": seen.tags}
    if isinstance(value, bytes):
        assert got == value[: wire.TEXT_BYTES_MAX].decode("utf-8", "replace")
    else:
        assert got == value


@given(st.binary(max_size=60))
def test_any_collector_response_is_handled(answer: bytes) -> None:
    count, why = wire.rejected(answer)
    assert count >= 0 and isinstance(why, str)
