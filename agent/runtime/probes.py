"""Runs a pod's declared Kubernetes probes against the application, without plugins, limits or the cache.

Anyone who can reach the pod can reach this listener, so it never forwards a request. It looks up the matching declaration and builds a new
request from that. The injector rewrites TCP, gRPC and HTTPS probes to HTTP probes of reserved paths.
"""

import asyncio
import hmac
from contextlib import closing
from typing import Final
from urllib.parse import unquote

from aiohttp import ClientError, ClientSession, ClientTimeout, web
from yarl import URL

from agent.core.probes import GRPC_PATH, HTTPS_PATH, TCP_PATH, Probe, ProbeConfig
from agent.runtime.runner import make_runner

BODY_BYTES_MAX: Final = 10 * 1024
REQUESTS_MAX: Final = 10
"""Length of a redirect chain."""
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _GOAWAY = 0, 1, 3, 4, 7
_END_STREAM = _ACK = 1
_END_HEADERS: Final = 4
_SERVING: Final = b"\0\0\0\0\2\x08\1"
"""A length-prefixed HealthCheckResponse with status SERVING."""


class ProbeServer:
    """The listener to which the injector points the application's probes."""

    def __init__(self, config: ProbeConfig) -> None:
        self._config = config
        self._probes = sorted(config.probes, key=lambda probe: -len(probe.headers))  # most specific first
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", self._handle)
        self._runner = make_runner(app, handle_signals=False)

    async def start(self) -> int:
        """Listen, and return the port. Raises OSError."""
        await self._runner.setup()
        for host in self._config.hosts:
            await web.TCPSite(self._runner, host, self._config.port).start()
        return int(self._runner.addresses[0][1])

    async def stop(self) -> None:
        await self._runner.cleanup()

    async def _handle(self, request: web.Request) -> web.Response:
        probe = next((probe for probe in self._probes if _matches(probe, request)), None)
        if probe is None or request.transport is None:
            return web.Response(status=403, text="this port serves only the pod's declared probes\n")
        host, port = request.transport.get_extra_info("sockname")[0], self._config.application_port
        try:
            async with asyncio.timeout(probe.timeout_s):
                if probe.path != TCP_PATH and not probe.path.startswith(GRPC_PATH):
                    return await _http(probe, host, port, request.headers.get("User-Agent", "kube-probe"))
                reader, writer = await asyncio.open_connection(host, port)
                with closing(writer):
                    healthy = probe.path == TCP_PATH or await _grpc(reader, writer, unquote(probe.path.removeprefix(GRPC_PATH)))
                return web.Response(status=200 if healthy else 503)
        except (OSError, EOFError, ClientError, ValueError) as error:
            return web.Response(status=503, text=f"probe failed: {type(error).__name__}\n")


def _matches(probe: Probe, request: web.Request) -> bool:
    """The caller must send the declared headers too: they may be credentials."""
    if request.method != "GET" or unquote(request.raw_path) != unquote(probe.path):
        return False
    return all(
        any(hmac.compare_digest(sent.encode(errors="replace"), value.encode()) for sent in request.headers.getall(name, ()))
        for name, value in probe.headers
        if value
    )


async def _http(probe: Probe, host: str, port: int, user_agent: str) -> web.Response:
    """Like the kubelet: skip certificate verification, follow local redirects, and count other redirects as success."""
    origin = URL.build(scheme="https" if probe.path.startswith(HTTPS_PATH) else "http", host=host, port=port)
    url = URL(f"{origin}{probe.path.removeprefix(HTTPS_PATH)}")
    async with ClientSession(headers={"User-Agent": user_agent}, timeout=ClientTimeout()) as session:
        for redirects in range(REQUESTS_MAX):
            async with session.get(url, headers=probe.headers, allow_redirects=False, ssl=False) as response:
                location = response.headers.get("Location") if response.status in (301, 302, 303, 307, 308) else None
                if location is None:  # a redirect's target was not declared, so its body is withheld
                    return web.Response(status=response.status, body=b"" if redirects else await response.content.read(BODY_BYTES_MAX))
                url = url.join(URL(location))
                if url.host != origin.host:
                    return web.Response()
    return web.Response(status=503, text="probe failed: too many redirects\n")


async def _grpc(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, service: str) -> bool:
    """One grpc.health.v1.Health/Check call over cleartext HTTP/2. Response headers need no decoding: only the message matters."""
    fields = (
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":path", b"/grpc.health.v1.Health/Check"),
        (b":authority", b"localhost"),
        (b"content-type", b"application/grpc"),
        (b"te", b"trailers"),
    )
    headers = b"".join(b"\0%c%b%c%b" % (len(name), name, len(value), value) for name, value in fields)
    size = len(service.encode())
    message = b"\n" + bytes([size] if size < 128 else [size & 127 | 128, size >> 7]) + service.encode()
    writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + _frame(_SETTINGS, 0, 0) + _frame(_HEADERS, _END_HEADERS, 1, headers))
    writer.write(_frame(_DATA, _END_STREAM, 1, len(message).to_bytes(5, "big") + message))
    body = b""
    while True:
        head = await reader.readexactly(9)
        length, kind, flags = int.from_bytes(head[:3], "big"), head[3], head[4]
        if kind in (_RST_STREAM, _GOAWAY) or len(body) + length > BODY_BYTES_MAX:
            return False
        payload = await reader.readexactly(length)
        if kind == _SETTINGS and not flags & _ACK:
            writer.write(_frame(_SETTINGS, _ACK, 0))
        if kind == _DATA:
            body += payload
        if kind in (_DATA, _HEADERS) and flags & _END_STREAM:
            return body == _SERVING


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream.to_bytes(4, "big") + payload
