"""The data path's callback interfaces, as base classes without logic.

A response travels from the upstream connection through an attempt to a `ResponseSink`: a client's exchange or a cache fill.
"""

from typing import Final

from agent.core.http.body import LAST_CHUNK
from agent.core.http.fields import Field
from agent.core.http.head import ResponseHead

COPY_MAX: Final = 16_384
"""A head and body up to this size are concatenated, because transports write one buffer faster than several. Larger chunks are written
without copying.
"""


class Failure:
    """Why a request failed, for the client's response, the log and diagnostics."""

    __slots__ = ("detail", "flag", "retry_after_s", "status", "undelivered", "unprocessed")

    def __init__(self, status: int, flag: str, detail: str, retry_after_s: float = 0.0) -> None:
        self.status = status
        """The response status, unless the cache can serve a stale response instead."""
        self.flag = flag
        """A short upper-case code for the access log and metrics; the list is in docs/operations/troubleshooting.md."""
        self.detail = detail
        self.retry_after_s = retry_after_s
        self.unprocessed = False
        """An HTTP/2 upstream refused the request, and no other attempt can have reached an application."""
        self.undelivered = False
        """No endpoint was reachable, so no application has seen the request."""


class ResponseSink:
    """Receives a response. The call order is informational*, then either response, body* and end or abort, or failed alone.

    By default it ignores 1xx responses, flushes, backpressure and tunnels, as a sink without a client does.
    """

    def on_informational(self, head: ResponseHead) -> None:
        """A 1xx other than 101."""

    def on_response(self, head: ResponseHead) -> None:
        """The final head."""
        raise NotImplementedError

    def on_body(self, piece: bytes) -> None:
        """A chunk of the decoded body."""
        raise NotImplementedError

    def on_flush(self) -> None:
        """No more data is available for now: send any buffered output."""

    def last_request_chunk(self) -> bytes:
        """The end of a chunked request body, including any trailers."""
        return LAST_CHUNK

    def on_end(self, trailers: list[Field]) -> None:
        """The response is complete."""
        raise NotImplementedError

    def on_abort(self, failure: Failure) -> None:
        """The response failed after its head was delivered."""
        raise NotImplementedError

    def on_failed(self, failure: Failure) -> None:
        """The request failed without a response."""
        raise NotImplementedError

    def on_upstream_reset(self, error_code: int) -> None:
        """An HTTP/2 upstream reset an attempt's stream. A retry, `on_failed` or `on_abort` follows."""

    def on_request_writable(self) -> None:
        """The upstream accepts body data again after `Forward.write_body` returned False."""

    def on_connected(self) -> None:
        """A tunnel (CONNECT) to the upstream is open."""

    def on_upstream_eof(self) -> None:
        """The upstream half-closed the tunnel."""

    def on_tunnel_reset(self) -> None:
        """The tunnel's upstream connection failed. `on_end` follows."""
        self.on_upstream_eof()
