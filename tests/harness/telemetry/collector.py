"""A minimal OpenTelemetry trace collector that validates requests against the schema."""

import gzip
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from google.protobuf.unknown_fields import UnknownFieldSet
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTracePartialSuccess, ExportTraceServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceResponse as Taken
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from tests.harness.proxy.upstream import Answer, Received, Upstream, response
from tests.harness.wait import wait_until


@dataclass
class CollectedSpan:
    """A span, in plain values."""

    name: str
    trace: str
    id: str
    parent: str
    kind: int
    begun: int
    ended: int
    tags: dict[str, Any]
    failed: bool
    message: str
    flags: int
    events: dict[str, dict[str, Any]]
    resource: dict[str, Any] = field(default_factory=dict)


def read(data: bytes) -> list[CollectedSpan]:
    """The spans of an ExportTraceServiceRequest. Raises on malformed input or unknown fields."""
    request = ExportTraceServiceRequest.FromString(data)
    _known(request)
    found = []
    for about in request.resource_spans:
        resource = _tags(about.resource.attributes)
        for scope in about.scope_spans:
            assert scope.scope.name and scope.schema_url.startswith("https://")
            found.extend(_seen(span, resource) for span in scope.spans)
    return found


def _seen(span: Span, resource: dict[str, Any]) -> CollectedSpan:
    assert len(span.trace_id) == 16 and any(span.trace_id)
    assert len(span.span_id) == 8 and any(span.span_id)
    assert len(span.parent_span_id) in (0, 8)
    assert span.name and span.kind
    assert 1_500_000_000 * 10**9 < span.start_time_unix_nano <= span.end_time_unix_nano
    return CollectedSpan(
        span.name,
        span.trace_id.hex(),
        span.span_id.hex(),
        span.parent_span_id.hex(),
        span.kind,
        span.start_time_unix_nano,
        span.end_time_unix_nano,
        _tags(span.attributes),
        span.status.code == 2,
        span.status.message,
        span.flags,
        {event.name: _tags(event.attributes) for event in span.events},
        resource,
    )


def _tags(pairs: Any) -> dict[str, Any]:
    found = {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in pairs}
    assert len(found) == len(pairs), "an attribute is there twice"
    return found


def _known(message: Any) -> None:
    assert not len(UnknownFieldSet(message)), message
    for kind, value in message.ListFields():
        if kind.message_type is not None:
            for one in value if kind.is_repeated else [value]:
                _known(one)


class Collector(Upstream):
    """Stores accepted spans. While `answer` is set, it sends that response instead."""

    def __init__(self) -> None:
        super().__init__(self._take)
        self.spans: list[CollectedSpan] = []
        self.answer: Callable[[Received], Answer] | None = None
        self.rejected = 0

    @property
    def url(self) -> str:
        return f"http://{self.address}"

    def _take(self, request: Received) -> Answer:
        if self.answer is not None:
            return self.answer(request)
        assert (request.method, request.target) == ("POST", "/v1/traces")
        assert request.header("content-type") == "application/x-protobuf"
        zipped = request.header("content-encoding") == "gzip"
        self.spans.extend(read(gzip.decompress(request.body) if zipped else request.body))
        said = Taken()
        if self.rejected:
            said.partial_success.CopyFrom(ExportTracePartialSuccess(rejected_spans=self.rejected, error_message="no room"))
        return response(said.SerializeToString(), headers=[("Content-Type", "application/x-protobuf")])

    def wait(self, count: int) -> list[CollectedSpan]:
        """Wait for this many spans and return them."""
        return wait_until(lambda: self.spans if len(self.spans) >= count else [], f"{count} spans")
