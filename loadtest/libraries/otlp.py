"""One round of encoding a proxied request's span. Both encoders produce a span at a time, as the exporter's queue needs."""

import json
import sys
import time
from collections.abc import Callable

from loadtest.libraries.stats import Stats, cpu_s, resident_mib

SPANS = 20_000
TRACE_ID = b"4bf92f3577b34da6a3ce929d0e0e4736"
SPAN_ID = b"00f067aa0ba902b7"
PARENT_ID = b"b7ad6b7169203331"
NAME = b"GET /users"
BEGUN_NS = 1_700_000_000_000_000_000
ENDED_NS = BEGUN_NS + 2_000_000
FLAGS = 0x301
ATTRIBUTES: dict[str, str | int] = {
    "http.request.method": "GET",
    "server.address": "users",
    "server.port": 80,
    "url.full": "http://users/users/12345/profile",
    "http.response.status_code": 200,
    "network.protocol.version": "1.1",
    "http.response.body.size": 1024,
    "pilotfish.service": "users",
    "pilotfish.route": "/users",
    "pilotfish.cache": "miss",
    "network.peer.address": "10.0.0.7",
    "network.peer.port": 8080,
}


def ours() -> Callable[[], bytes]:
    from agent.proxy.otlp.wire import CLIENT, attribute, span

    def encode() -> bytes:
        attributes = [attribute(key, value) for key, value in ATTRIBUTES.items()]
        return span(TRACE_ID, SPAN_ID, PARENT_ID, b"", FLAGS, NAME, CLIENT, BEGUN_NS, ENDED_NS, attributes, [], None)

    return encode


def library() -> Callable[[], bytes]:
    from opentelemetry.proto.trace.v1.trace_pb2 import Span

    def encode() -> bytes:
        span = Span(
            trace_id=bytes.fromhex(TRACE_ID.decode()),
            span_id=bytes.fromhex(SPAN_ID.decode()),
            parent_span_id=bytes.fromhex(PARENT_ID.decode()),
            flags=FLAGS,
            name=NAME,
            kind=Span.SPAN_KIND_CLIENT,
            start_time_unix_nano=BEGUN_NS,
            end_time_unix_nano=ENDED_NS,
        )
        add = span.attributes.add
        for key, value in ATTRIBUTES.items():  # faster than passing KeyValue messages to the constructor
            attribute = add()
            attribute.key = key
            if isinstance(value, int):
                attribute.value.int_value = value
            else:
                attribute.value.string_value = value
        return span.SerializeToString()

    return encode


def measure(load: Callable[[], Callable[[], bytes]]) -> Stats:
    import agent.proxy.pipeline  # noqa: F401  every agent has loaded this, and with it the compiled modules' shared library

    before_mib, began = resident_mib(), time.process_time()
    encode = load()
    import_s, import_mib = time.process_time() - began, resident_mib() - before_mib

    def encode_all() -> None:
        for _ in range(SPANS):
            encode()

    return {"span, µs": 1e6 * cpu_s(encode_all) / SPANS, "import, ms": 1e3 * import_s, "import, MiB": import_mib}


if __name__ == "__main__":
    print(json.dumps(measure({"ours": ours, "library": library}[sys.argv[1]])))
