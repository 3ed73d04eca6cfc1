"""Active health checks over HTTP/2: grpc.health.v1, or a GET."""

import asyncio
from typing import Final

from agent.proxy.http.config import HttpLimits
from agent.proxy.http.flow_control import WindowBudget
from agent.proxy.http2.session import Received, Session
from agent.proxy.otlp.wire import part
from agent.proxy.routing.config import HealthCheck

_SERVING: Final = b"\x08\x01"
"""HealthCheckResponse with status = SERVING."""


def _check_request(service: bytes) -> bytes:
    """A length-prefixed HealthCheckRequest."""
    message = part(b"\x0a", service) if service else b""
    return b"\x00" + len(message).to_bytes(4, "big") + message


class HealthProbe(Session):
    """One check. Feed it the server's bytes until it is `finished`, then read `healthy`."""

    def __init__(self, transport: asyncio.BaseTransport, check: HealthCheck, authority: str) -> None:
        super().__init__(asyncio.get_running_loop(), transport, server=False, limits=HttpLimits(), budget=WindowBudget(), shared=False)
        self.healthy = False
        self._grpc = check.grpc
        self._body = b""
        headers = [
            (b":method", b"POST" if check.grpc else b"GET"),
            (b":scheme", b"http" if transport.get_extra_info("ssl_object") is None else b"https"),
            (b":authority", authority.encode("latin-1")),
            (b":path", b"/grpc.health.v1.Health/Check" if check.grpc else check.path.encode("latin-1")),
            (b"user-agent", b"pilotfish-health"),
        ]
        if check.grpc:
            stream_id = self.send_request([*headers, (b"content-type", b"application/grpc"), (b"te", b"trailers")], end=False)
            self.send_data(stream_id, _check_request(check.grpc_service.encode()))
            self.send_end(stream_id, [])
        else:
            self.send_request(headers, end=True)

    def on_headers(self, stream_id: int, headers: Received, ended: bool) -> None:
        status = headers[0][1]
        if not self._grpc and not status.startswith(b"1"):
            self.healthy = status.startswith(b"2")
            self.finish("")

    def on_data(self, stream_id: int, data: bytes, ended: bool) -> None:
        self._body = (self._body + data)[:7]
        self.consume(stream_id, len(data))

    def on_trailers(self, stream_id: int, headers: Received) -> None:
        if self._grpc:
            self.healthy = (b"grpc-status", b"0") in headers and self._body[5:] == _SERVING

    def on_stream_closed(self, stream_id: int, error_code: int) -> None:
        self.finish("")


async def is_healthy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, check: HealthCheck, authority: str) -> bool:
    """Run one check on a new connection. The caller applies the timeout and closes the connection."""
    probe = HealthProbe(writer.transport, check, authority)
    while not probe.finished:
        data = await reader.read(16_384)
        if not data:
            break
        probe.data_received(data)
    return probe.healthy
