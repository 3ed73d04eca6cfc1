"""Opens upstream connections: plain, TLS, sidecar mTLS, or TLS inside mTLS."""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable
from functools import partial
from time import monotonic
from typing import Any, Final, NamedTuple

from agent.core.identity.policy import identity_matches
from agent.proxy.batched_socket import batched
from agent.proxy.mux.pool import MuxPool
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import UpstreamTls
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.tls_contexts import MUX_ALPN, ClientTls, WorkloadTls
from agent.runtime.log import Logger
from agent.runtime.sockets import enable_keepalive
from agent.runtime.tls.transport import TlsTransport

REFRESH_S: Final = 1.0
HANDSHAKES_MAX: Final = 48
"""Concurrent handshakes with one endpoint. In a larger burst they would share the CPU and all time out together."""
BUSY_TIMEOUTS_MAX: Final = 6
HANDSHAKES_PER_TIMEOUT: Final = 8
"""While an endpoint completes handshakes, this many in progress earn another connect timeout, up to `BUSY_TIMEOUTS_MAX`."""
PROBE_S: Final = 2.0
"""How long a peer that may have no sidecar gets to complete the handshake."""
SHAREABLE: Final = "http/1.1"
"""The `alpn` of connections that may be multiplexed. HTTP/2 already is, and in relayed TCP the server may speak first."""
DISCOVERED: Final = ("kubernetes", "cluster-ip")
"""Origins of endpoints whose identity service discovery has already supplied."""


class Destination(NamedTuple):
    """What service discovery knows about an address."""

    service: str = ""
    """The service over whose endpoints TCP connections to it are balanced."""
    identity: str = ""
    """The identity to expect when dialling the address itself; empty if it has no sidecar."""


class Route(NamedTuple):
    """How to reach an address."""

    host: str
    identity: str = ""
    """Empty: without mTLS."""
    on_plaintext: Callable[[str], None] | None = None
    """Set if discovery cannot confirm that the peer has a sidecar. Receives the reason before the dialer connects without mTLS."""


class HandshakeFailed(OSError):
    """The peer accepted the connection, but did not complete the handshake with a certificate that we trust."""


class WrongIdentity(OSError):
    """The peer has a trusted certificate for another identity."""


class Connector:
    """The certificates and discovery hooks that all dialers share."""

    def __init__(self) -> None:
        self.log = Logger()
        self.workload: WorkloadTls | None = None
        self.resolve: Callable[[str, int], Awaitable[Destination]] | None = None
        """Must bound its own wait, and never raise."""
        self.route: Callable[[str, int, str], Awaitable[Route]] | None = None
        """Decides on mTLS for a host and port, given the identity that discovery last reported for it, if any."""
        self.hairpin: Callable[[str, int], Awaitable[socket.socket | None]] | None = None
        """Connects to our own ingress if the address is this pod's: such connections bypass the inbound redirect."""
        self.shared: MuxPool | None = None
        self._contexts: dict[tuple[UpstreamTls, str], tuple[ClientTls, float]] = {}
        self._loading = asyncio.Lock()

    def dialer(self, cluster: Cluster, endpoint: Endpoint) -> Dialer:
        identity = endpoint.identity or cluster.service.identity
        name = endpoint.name or (endpoint.host if endpoint.port else "")
        if endpoint.origin in DISCOVERED:
            return Dialer(self, cluster.service.tls, name, None if identity else "", identity)
        return Dialer(self, cluster.service.tls, name, identity if identity or cluster.name == "application" else None)

    async def client_context(self, config: UpstreamTls, alpn: str) -> ssl.SSLContext:
        """Reads files in a thread, because parsing the system's CAs takes tens of milliseconds."""
        async with self._loading:
            files, checked = self._contexts.get((config, alpn), (None, 0.0))
            if files is not None and monotonic() - checked < REFRESH_S:
                return files.context
            try:
                if files is None:
                    files = await asyncio.to_thread(ClientTls, config, alpn)
                else:
                    await asyncio.to_thread(files.refresh)
            except OSError as error:
                self.log.warning("certificates_unreadable", certificate=config.certificate or config.authorities, text=str(error))
                if files is None:
                    raise OSError(f"cannot read the TLS files: {error}") from error
            self._contexts[config, alpn] = files, monotonic()
            return files.context


class Dialer:
    """How to connect to one endpoint. With an `identity` of None, `Connector.route` decides for each connection."""

    def __init__(
        self, connector: Connector, tls: UpstreamTls | None = None, name: str = "", identity: str | None = "", discovered: str = ""
    ) -> None:
        self._connector = connector
        self._tls = tls
        self._name = name
        self._identity = identity
        self._discovered = discovered
        self._source = ""
        self._handshakes = asyncio.Semaphore(HANDSHAKES_MAX)
        self._limits: dict[asyncio.Timeout, float] = {}
        """The timeouts of handshakes in progress, and how far each may be extended."""
        self._succeeded_at = self._timed_out_at = 0.0
        self.host = tls.host if tls is not None else ""
        """The configured Host header."""

    def from_source(self, source: str) -> Dialer:
        """Return a dialer that connects to IPv4 hosts from this local address."""
        dialer = Dialer(self._connector, self._tls, self._name, self._identity, self._discovered)
        dialer._source = source
        return dialer

    def without_tls(self) -> Dialer:
        """For a CONNECT tunnel, whose client brings its own TLS."""
        return self if self._tls is None else Dialer(self._connector, None, "", self._identity, self._discovered)

    async def connect(self, protocol: Any, host: str, port: int, alpn: str = "", timeout_s: float = 0.0) -> None:
        """Connect an asyncio protocol, which sees nothing before the peer is verified. Port 0 means a Unix socket. Raises OSError."""
        identity = self._identity
        if identity is None and port and self._connector.route is not None:
            route = await self._connector.route(host, port, self._discovered)
            host, identity = route.host, route.identity
            if route.on_plaintext is not None:
                try:
                    await self._connect(protocol, host, port, alpn, timeout_s, identity, min(PROBE_S, timeout_s / 2 or PROBE_S))
                    return
                except HandshakeFailed as error:
                    route.on_plaintext(str(error))
                    identity = ""
        await self._connect(protocol, host, port, alpn, timeout_s, identity or "", 0.0)

    async def _connect(self, protocol: Any, host: str, port: int, alpn: str, timeout_s: float, identity: str, probe_s: float) -> None:
        if self._tls is None and not identity:
            async with asyncio.timeout(timeout_s or None):
                await _open(protocol, host, port, None, self._source)
            return
        may_share = identity and port and alpn == SHAREABLE and self._tls is None
        if may_share and await self._share(protocol, host, port, timeout_s, identity, probe_s):
            return
        queued_at = monotonic()
        async with self._handshakes:
            if self._timed_out_at > max(queued_at, self._succeeded_at + timeout_s):
                raise TimeoutError  # the endpoint is unresponsive: fail the whole queue now, not one batch per timeout
            is_working = monotonic() - self._succeeded_at < timeout_s
            limit = asyncio.timeout((self._patience_s(timeout_s) if is_working else timeout_s) or None)
            try:
                async with limit:
                    self._limits[limit] = asyncio.get_running_loop().time() + BUSY_TIMEOUTS_MAX * timeout_s
                    await self._connect_securely(protocol, host, port, alpn, identity, probe_s)
            except TimeoutError:
                self._timed_out_at = monotonic()
                raise
            finally:
                del self._limits[limit]
            self._succeeded_at = monotonic()
            self._extend_handshakes(timeout_s)

    def _patience_s(self, timeout_s: float) -> float:
        """Our own handshakes in progress delay each other at the endpoint."""
        return timeout_s * min(1 + len(self._limits) // HANDSHAKES_PER_TIMEOUT, BUSY_TIMEOUTS_MAX)

    def _extend_handshakes(self, timeout_s: float) -> None:
        """The endpoint is working through its backlog. Abandoning handshakes would waste its work and open the breaker."""
        now = asyncio.get_running_loop().time()
        for limit, latest in self._limits.items():
            when = limit.when()
            if when is not None and not limit.expired():
                limit.reschedule(max(when, min(now + self._patience_s(timeout_s), latest)))

    async def _share(self, protocol: Any, host: str, port: int, timeout_s: float, identity: str, probe_s: float) -> bool:
        """Open a stream on a multiplexed connection. Returns False if the peer cannot share connections."""
        shared, workload = self._connector.shared, self._connector.workload
        if shared is None or workload is None or not shared.may_share((host, port, identity)):
            return False
        dial = partial(self._connect_securely, host=host, port=port, alpn=MUX_ALPN, identity=identity, probe_s=probe_s)
        async with asyncio.timeout(timeout_s or None):
            return await shared.connect(protocol, (host, port, identity), workload.client_context(), dial)

    async def _connect_securely(self, protocol: Any, host: str, port: int, alpn: str, identity: str, probe_s: float) -> None:
        connector = self._connector
        handshake = _Handshake(protocol)
        sock = None
        if self._tls is not None:
            name = self._tls.server_name or self._name or "localhost"  # a Unix socket has no name
            handshake.wrap(await connector.client_context(self._tls, alpn), name.removesuffix("."))
        if identity:
            workload = connector.workload
            if workload is None:
                raise OSError("the endpoint requires mTLS, and this agent has no certificate")
            handshake.wrap(workload.offering(alpn == MUX_ALPN), "pilotfish", lambda tls: _verify(tls, workload, identity))
            sock = await connector.hairpin(host, port) if connector.hairpin is not None else None
        transport = await _open(handshake.protocol, host, port, sock, self._source)
        try:
            async with asyncio.timeout(probe_s or None):
                await handshake.finished.wait()
        except TimeoutError:
            transport.abort()
            raise HandshakeFailed("TLS handshake failed: no response") from None
        except asyncio.CancelledError:
            transport.abort()
            raise
        if handshake.error is not None:
            kind = WrongIdentity if isinstance(handshake.error, WrongIdentity) else HandshakeFailed
            raise kind(f"TLS handshake failed: {handshake.error}")

    async def open_stream(self, host: str, port: int, alpn: str = "") -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Like `asyncio.open_connection`."""
        streams: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        protocol = asyncio.StreamReaderProtocol(asyncio.StreamReader(), lambda reader, writer: streams.append((reader, writer)))
        await self.connect(protocol, host, port, alpn)
        return streams[0]


PLAIN: Final = Dialer(Connector())


class _Handshake:
    """Stacks TLS layers under a protocol, innermost first."""

    def __init__(self, protocol: Any) -> None:
        self.protocol = protocol
        self.finished = asyncio.Event()
        self.error: OSError | None = None

    def wrap(self, context: ssl.SSLContext, name: str, verify: Callable[[TlsTransport], None] | None = None) -> None:
        inner = self.protocol

        def established(tls: TlsTransport) -> None:
            if verify is not None:
                verify(tls)
            tls.set_protocol(inner)
            inner.connection_made(tls)
            if not isinstance(inner, TlsTransport):
                self.finished.set()

        self.protocol = TlsTransport(context, name, established, self._failed)

    def _failed(self, error: OSError) -> None:
        self.error = error
        self.finished.set()


def _verify(tls: TlsTransport, workload: WorkloadTls, expected: str) -> None:
    found = workload.check(tls.ssl_object.getpeercert())
    if not identity_matches(expected, found, workload.trust_domain):
        raise WrongIdentity(f"the peer is {found}, expected {expected}")
    tls.is_tunnel = True


async def _open(protocol: Any, host: str, port: int, sock: socket.socket | None, source: str) -> asyncio.Transport:
    """Returns the event loop's transport, which is only for aborting the connection."""
    loop = asyncio.get_running_loop()
    factory = partial(batched, protocol)
    if sock is not None:
        return (await loop.create_unix_connection(factory, sock=sock))[0]
    if port == 0:
        return (await loop.create_unix_connection(factory, host))[0]
    local = (source, 0) if source and ":" not in host else None
    transport, _ = await loop.create_connection(factory, host, port, local_addr=local)
    if not transport.is_closing():
        enable_keepalive(transport.get_extra_info("socket"))
    return transport
