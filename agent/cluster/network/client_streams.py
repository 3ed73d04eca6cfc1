"""The client's end of a tunnelled connection, for applications and for replicas."""

import asyncio
from contextlib import suppress
from time import monotonic
from typing import Final

from agent.cluster.network.core.goaway import GoawayInserter
from agent.cluster.network.core.http_tracker import HttpTracker, Phase
from agent.cluster.network.router import Route
from agent.cluster.network.stream import Stream, StreamOwner
from agent.core.http import fields, undelivered
from agent.runtime.peers.redirects import HEADER_BYTES_MAX, parse_header

IDLE_S: Final = 0.2
"""A connection that has only just had its response may be about to carry the next request, which closing it would cut."""
FIRST_BYTES_S: Final = 0.5
"""A connection that is refused before its first request waits this long for one to answer."""
LINGER_S: Final = 2.0
"""Closing a socket with unread data resets it, which could destroy a refusal before the client has read it."""
_REFUSAL_BODY: Final = b"the gateway could not deliver the request to the other region\n"
_EMPTY_SETTINGS: Final = bytes.fromhex("000000 04 00 00000000")
_GOAWAY_BEFORE_ANY_STREAM: Final = bytes.fromhex("000008 07 00 00000000 00000000 00000000")


class ApplicationStream(Stream):
    """Lets an HTTP client move to another gateway without losing a request.

    While the tunnel takes no connections, an idle one is closed. A request that provably never left for its server is refused in a way
    that lets the caller send it again: with `X-Pilotfish-Undelivered` for an agent, or with GOAWAY in HTTP/2. When a gateway stops,
    an established HTTP/2 connection gets GOAWAY too, and its open streams finish.
    """

    def __init__(self, owner: StreamOwner, route: Route, export: str, tunnel: str, closed: dict[str, str]) -> None:
        super().__init__(owner, route, export, tunnel=tunnel)
        self._closed_tunnels = closed
        self._http = HttpTracker()
        self._goaway: GoawayInserter | None = None
        self._request_start = 0
        """The first segment of the request in flight."""
        self._written_at = 0.0
        self._pending_reset: asyncio.TimerHandle | None = None

    def wind_down(self, now: float, reason: str) -> None:
        if self._refusal(is_undelivered=False):
            self.abort(reason)
        elif self._http.phase is Phase.IDLE and now - self._written_at > IDLE_S and self._is_flushed():
            self.abort("")

    def announce_stop(self) -> None:
        transport = self._transport
        if self._goaway is None or transport is None or transport.is_closing() or self._ended or self._eof_delivered:
            return
        if frame := self._goaway.request():
            transport.write(frame)

    def _is_flushed(self) -> bool:
        """A stopping gateway exits after its last stream, and only what the kernel holds is still sent then."""
        return self._transport is None or self._transport.get_write_buffer_size() == 0

    def _consume(self, data: bytes) -> None:
        if self._ended:
            if self._pending_reset is not None:
                self._pending_reset.cancel()
                self._pending_reset = None
                self._http.on_client_data(data)
                self._release_socket(is_undelivered=True)
            return
        if self._http.is_between_requests:
            self._request_start = self._sent
        self._http.on_client_data(data)
        if self.tunnel in self._closed_tunnels and self._refusal(is_undelivered=False):
            self.abort("")
        else:
            super()._consume(data)

    def _write(self, transport: asyncio.Transport, data: bytes) -> None:
        if self._http.phase is Phase.HTTP2:
            self._goaway = GoawayInserter()
        if self._http.phase is not Phase.OPAQUE:
            self._http.on_server_data(data)
            self._written_at = monotonic()
        transport.write(data if self._goaway is None else self._goaway.forward(data))

    def _refusal(self, *, is_undelivered: bool) -> bytes:
        """Return the bytes that let the client repeat its request, or none if that is unsafe or the client would not understand."""
        if self._transport is None or not (is_undelivered or self._transmitted <= self._request_start):
            return b""
        if self._http.phase is Phase.HTTP2:
            return _EMPTY_SETTINGS + _GOAWAY_BEFORE_ANY_STREAM
        request = self._http.request
        if self._http.phase is not Phase.REQUEST or request is None or not request.flags & fields.VIA:
            return b""
        tag = undelivered.connection_tag(self._transport.get_extra_info("peername"))
        lines = (
            b"HTTP/1.1 503 Service Unavailable",
            b"Content-Type: text/plain",
            b"Content-Length: %d" % len(_REFUSAL_BODY),
            b"%b: %b" % (undelivered.HEADER, tag),
            b"Connection: close",
            b"",
            b"" if request.method == b"HEAD" else _REFUSAL_BODY,
        )
        return b"\r\n".join(lines)

    def _release_socket(self, *, is_undelivered: bool) -> None:
        transport = self._transport
        if transport is None or transport.is_closing() or self._eof_delivered:
            super()._release_socket(is_undelivered=is_undelivered)
        elif refusal := self._refusal(is_undelivered=is_undelivered):
            transport.write(refusal)
            with suppress(OSError):
                transport.write_eof()
            if not self._reading:
                transport.resume_reading()
            asyncio.get_running_loop().call_later(LINGER_S, transport.close)
        elif self._http.phase is Phase.UNUSED and not self._eof_sent:
            self._pending_reset = asyncio.get_running_loop().call_later(FIRST_BYTES_S, self._reset_socket)
        elif self._http.phase is Phase.IDLE:
            transport.close()
        else:
            super()._release_socket(is_undelivered=is_undelivered)


class RedirectedStream(Stream):
    """A replica's connection, which opens only once the replica has listed the regions that its data may cross."""

    _header: bytes | None = b""

    def _consume(self, data: bytes) -> None:
        if self._header is not None:
            self._header, complete, data = (self._header + data).partition(b"\n")
            if not complete and len(self._header) <= HEADER_BYTES_MAX:
                return
            try:
                relays = parse_header(self._header)
            except ValueError as error:
                self.abort(f"the tunnel {self.tunnel!r} accepts only agents that list it in `network.redirects`: {error}")
                return
            self._header = None
            self._restrict(self.route.via if relays is None else relays)
            self._open()
        super()._consume(data)

    def _open(self) -> None:
        if self._header is None:
            super()._open()
