"""The pipeline's response, written to an HTTP/2 stream."""

from typing import Any, Final
from urllib.parse import quote

from agent.core.http import fields as f
from agent.core.http import undelivered
from agent.core.http.fields import Field
from agent.core.http.head import RequestHead, ResponseHead
from agent.proxy import flags
from agent.proxy.exchange import Exchange
from agent.proxy.http import grpc
from agent.proxy.http2.engine import Headers
from agent.proxy.http2.headers import ResponseEncoder, exact_value
from agent.proxy.http2.session import INTERNAL_ERROR, REFUSED_STREAM, Session
from agent.proxy.listener_context import RequestPlan
from agent.proxy.reply import Downstream
from agent.proxy.sink import Failure
from agent.proxy.telemetry import counters

DEADLINE_SLACK_S: Final = 0.005
"""The forwarded timeout is rounded down, so the server may cancel a call slightly before our deadline."""
_NO_TRAILERS: Final[Headers] = []


class StreamTransport:
    """A stream as a transport. It takes whole HTTP/1.1 heads, then the unframed body."""

    def __init__(self, session: Session, stream_id: int, encoder: ResponseEncoder) -> None:
        self.session = session
        self.encoder = encoder
        self.stream_id = stream_id
        self.in_body = False
        self.closed = False
        self.is_grpc = False
        self.truncated = False
        self.trailers = _NO_TRAILERS
        self.held: Headers | None = None
        """Headers wait for the body or a flush, so that an empty response ends on its HEADERS frame, as gRPC requires."""

    def write(self, data: bytes) -> None:
        if not self.in_body:
            if data.startswith(b"HTTP/1.1 1"):
                self.session.send_informational(self.stream_id, self.encoder.encode(data, exact=False))
                return
            end = data.find(b"\r\n\r\n") + 4
            self.write_head(data[:end])
            data = data[end:]
        if len(data) > 0:
            self.flush()
            self.session.send_data(self.stream_id, data)

    def write_head(self, head: bytes) -> None:
        self.held = self.encoder.encode(head, self.is_grpc)
        self.in_body = True

    def writelines(self, pieces: list[bytes]) -> None:
        for piece in pieces:
            self.write(piece)

    def flush(self) -> None:
        held = self.held
        if held is not None:
            self.held = None
            self.session.send_response(self.stream_id, held, end=False)

    def close(self) -> None:
        """End the response."""
        if self.closed:
            return
        self.closed = True
        if self.truncated or not self.in_body:
            self.flush()
            self.session.reset_when_sent(self.stream_id, INTERNAL_ERROR)
        elif self.held is not None and not self.trailers:
            self.session.send_response(self.stream_id, self.held, end=True)
        else:
            self.flush()
            self.session.send_end(self.stream_id, self.trailers)

    def abort(self) -> None:
        self.closed = True
        self.session.reset(self.stream_id, INTERNAL_ERROR)

    def is_closing(self) -> bool:
        return self.closed

    def get_extra_info(self, name: str) -> Any:
        return self.session.transport.get_extra_info(name)


class StreamExchange(Exchange):
    """An exchange without chunked encoding, which reports failures to gRPC clients as a status."""

    def __init__(self, connection: Downstream, head: RequestHead, plan: RequestPlan, started: float, stream: StreamTransport) -> None:
        super().__init__(connection, head, plan, started)
        self.stream = stream
        stream.is_grpc = head.grpc
        self.upstream_reset = -1
        self._message_sizes: grpc.MessageSizes | None = None

    def limited_size(self, piece: bytes) -> int:
        """A gRPC stream may last for days, so a body limit applies to each of its messages."""
        if not self.head.grpc:
            return self.body_bytes
        if self._message_sizes is None:
            self._message_sizes = grpc.MessageSizes()
        return self._message_sizes.largest_in(piece)

    def answer(self, status: int, fields: list[tuple[bytes, bytes]], body: bytes, flag: str = "") -> None:
        """Send a local response. A gRPC client gets a plugin's refusal as a status with its reason."""
        headers = [(name.lower(), value) for name, value in fields if not name.lower().startswith(b"content-")]
        has_status = any(name == b"grpc-status" for name, _ in headers)
        if not self.head.grpc or not flag or status < 400 or has_status or self.explain_requested:
            super().answer(status, fields, body, flag)
            return
        self.flag = flag
        self._end_call(Failure(status, flag, self.detail or body[:256].decode("utf-8", "replace")))
        if self.stream.held is not None:
            self.stream.held.extend(headers)
        self.finish(keep=True)

    def _write_pending(self) -> None:
        if len(self.pending) > 0 and not self.explain_requested:
            self.stream.write_head(self.pending)
            self.stream.truncated = True  # until `send_end`
        self.pending = b""

    def send_response(self, head: ResponseHead) -> None:
        if self.head.grpc:
            self._read_status(head.fields)
        super().send_response(head)

    def send_piece(self, piece: bytes) -> None:
        if self.body_filter is not None:
            piece = self.body_filter.feed(piece)
            if not piece:
                return
        if not self.bodyless:
            self.note_output()
            self.bytes_out += len(piece)
            self._write_pending()
            if not self.explain_requested:
                self.stream.write(piece)

    def on_flush(self) -> None:
        if not self.over:
            self._write_pending()
            self.stream.flush()

    def send_end(self, trailers: list[Field]) -> None:
        if self.body_filter is not None:
            self.body_filter.end(trailers)
            return
        self._write_pending()
        self.stream.truncated = False
        if trailers and not self.explain_requested:
            exact = self.head.grpc
            self.stream.trailers = [
                (field.name, exact_value(field) if exact else field.value) for field in trailers if not field.flags & f.HOP
            ]
            if self.head.grpc:
                self._read_status(trailers)
        self.finish(keep=True)

    def _read_status(self, fields: list[Field]) -> None:
        for field in fields:
            if field.name == b"grpc-status":
                self.grpc_status = grpc.parse_status(field.value)

    def on_upstream_reset(self, error_code: int) -> None:
        self.upstream_reset = error_code

    def on_abort(self, failure: Failure) -> None:
        if self.head.grpc and not self.over and not self.explain_requested:
            self._end_call(failure)
        super().on_abort(failure)

    def fail(self, failure: Failure) -> None:
        if failure.unprocessed and not self.over and not self.answered and not self.explain_requested:
            self._refuse(failure)
            return
        if not self.head.grpc or self.over or self.explain_requested:
            super().fail(failure)
            return
        self.flag = failure.flag
        self.detail = failure.detail
        self._end_call(failure)
        self.finish(keep=True)

    def _refuse(self, failure: Failure) -> None:
        """Pass the upstream's REFUSED_STREAM on, so that the client resends a request that was too large for the agent to keep."""
        self.flag = failure.flag
        self.detail = failure.detail
        self.outcome = counters.LOCAL
        self.status = failure.status
        self.stream.closed = True
        self.stream.session.reset(self.stream.stream_id, REFUSED_STREAM)
        self.finish(keep=True)

    def _end_call(self, failure: Failure) -> None:
        self.grpc_status = self._status_of(failure)
        status = [
            (b"grpc-status", b"%d" % self.grpc_status),
            (b"grpc-message", quote(f"pilotfish: {failure.detail}".strip(), " /:;,'()", errors="replace").encode()),
            (b"x-pilotfish-reason", failure.flag.encode()),
        ]
        tag = self.undelivered_tag(failure)
        if tag:
            status.append((undelivered.HEADER, tag))
        if self.answered:
            self.on_flush()
            self.stream.truncated = False
            self.stream.trailers = status
        else:
            self.answered = True
            self.outcome = counters.LOCAL
            self.status = failure.status
            self.stream.in_body = True
            self.stream.held = [(b":status", b"200"), (b"content-type", b"application/grpc"), *status]

    def _status_of(self, failure: Failure) -> int:
        if failure.flag == flags.UPSTREAM_TIMEOUT or 0.0 < self.deadline <= self.path.clock() + DEADLINE_SLACK_S:
            return grpc.DEADLINE_EXCEEDED
        if failure.flag == flags.UPSTREAM_RESET and self.upstream_reset >= 0:
            return grpc.status_of_reset(self.upstream_reset)
        return grpc.status_of_failure(failure.status)

    def finish(self, keep: bool) -> None:
        if self.head.grpc and not self.over:
            if self.grpc_status < 0:
                self.grpc_status = self._implied_status()
            calls = (self.policy.counters if self.policy is not None else self.path.none).grpc_calls
            calls[self.grpc_status] = calls.get(self.grpc_status, 0) + 1
            if self.record is not None:
                self.record.grpc_status = self.grpc_status
        super().finish(keep)

    def _implied_status(self) -> int:
        if self.flag != flags.DOWNSTREAM_CLOSED:
            return grpc.status_of_http(self.status)
        return grpc.DEADLINE_EXCEEDED if 0.0 < self.deadline <= self.path.clock() + DEADLINE_SLACK_S else grpc.CANCELLED
