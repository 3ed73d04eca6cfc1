"""Runs a pod's declared Kubernetes probes against the application, without plugins, limits or the cache.

Anyone who can reach the pod can reach this listener, so it never forwards a request. It looks up the matching declaration and builds a new
request from that. The injector rewrites TCP, gRPC and HTTPS probes to HTTP probes of reserved paths.

Lifecycle hooks have side effects, so they need more: the token that the injector has added, and the kubelet's source address.
"""

import asyncio
import hmac
import re
from contextlib import closing
from time import monotonic
from typing import Final
from urllib.parse import unquote

from aiohttp import ClientError, ClientTimeout, web
from aiohttp.typedefs import Handler
from yarl import URL

from agent.fleet.kubernetes.declared_probes import GRPC_PATH, HOOK_HEADER, HTTPS_PATH, METRICS_PATH, PORT_PATH, TCP_PATH, Probe, ProbeConfig
from agent.proxy.routing.config import HealthCheck
from agent.runtime.http_client import client_session
from agent.runtime.runner import make_runner

BODY_BYTES_MAX: Final = 10 * 1024
SCRAPE_S: Final = 60.0
SCRAPE_HEADERS: Final = ("Accept", "Accept-Encoding", "Authorization")
REQUESTS_MAX: Final = 10
"""Length of a redirect chain."""
KUBELET_SILENCE_S: Final = 60.0
"""The kubelet probes the agent every two seconds. After this long without a probe, its address may have changed."""


class KubeletAddress:
    """The kubelet's source address, which depends on the network plugin: the node's, a bridge's or a management port's.

    It is taken from the first probe of the agent's container, which precedes the application's start, and held while probes keep coming.
    """

    def __init__(self) -> None:
        self._address: str | None = None
        self._seen_at = 0.0

    @web.middleware
    async def observe(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """A middleware for the agent's health listener."""
        now = monotonic()
        is_probe = request.headers.get("User-Agent", "").startswith("kube-probe/")
        if is_probe and (self.may_be(request.remote) or now - self._seen_at > KUBELET_SILENCE_S):
            self._address, self._seen_at = request.remote, now
        return await handler(request)

    def may_be(self, address: str | None) -> bool:
        """Beside a classic sidecar, a postStart hook can arrive before any probe. Its token alone then decides."""
        return self._address in (None, address)


class ProbeServer:
    """The listener to which the injector points the application's probes."""

    def __init__(self, config: ProbeConfig) -> None:
        self._config = config
        self.kubelet = KubeletAddress()
        self._probes = sorted(config.probes, key=lambda probe: -len(probe.headers))  # most specific first
        app = web.Application()
        if config.metrics:
            app.router.add_get(METRICS_PATH, self._scrape, allow_head=False)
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

    async def _scrape(self, request: web.Request) -> web.StreamResponse:
        """Stream the application's metrics. Only content negotiation and credentials are passed on."""
        assert request.transport is not None
        host = request.transport.get_extra_info("sockname")[0]
        url = f"http://{f'[{host}]' if ':' in host else host}:{self._config.metrics}"
        headers = {"Accept-Encoding": "identity"} | {name: request.headers[name] for name in SCRAPE_HEADERS if name in request.headers}
        response = web.StreamResponse()
        try:
            async with (
                client_session(ClientTimeout(SCRAPE_S), auto_decompress=False) as session,
                session.get(url, headers=headers, allow_redirects=False) as scraped,
            ):
                response.set_status(scraped.status)
                response.headers.update(
                    {name: scraped.headers[name] for name in ("Content-Type", "Content-Encoding") if name in scraped.headers}
                )
                await response.prepare(request)
                async for chunk in scraped.content.iter_any():
                    await response.write(chunk)
        except (OSError, ClientError, ValueError) as error:
            if not response.prepared:
                return web.Response(status=503, text=f"scrape failed: {type(error).__name__}\n")
            if request.transport is not None:
                request.transport.abort()  # a truncated scrape must not look complete
        return response

    async def _handle(self, request: web.Request) -> web.Response:
        probe = next((probe for probe in self._probes if _matches(probe, request)), None)
        if probe is None or request.transport is None:
            return web.Response(status=403, text="this port serves only the pod's declared probes\n")
        headers = tuple(header for header in probe.headers if header[0] != HOOK_HEADER)
        is_hook = headers != probe.headers
        if is_hook and not self.kubelet.may_be(request.remote):
            return web.Response(status=403, text="only the kubelet may run the pod's lifecycle hooks\n")
        probe = Probe(probe.path, headers, probe.timeout_s)
        host, port = request.transport.get_extra_info("sockname")[0], self._config.application_port
        if explicit := re.fullmatch(re.escape(PORT_PATH) + "([0-9]{1,5})(/.*)", probe.path):
            port, probe = int(explicit[1]), Probe(explicit[2], probe.headers, probe.timeout_s)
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
    async with client_session(ClientTimeout(), headers={"User-Agent": user_agent}) as session:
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
    from agent.proxy.http2.health import is_healthy

    return await is_healthy(reader, writer, HealthCheck(grpc=True, grpc_service=service), "localhost")
