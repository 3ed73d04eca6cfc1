"""Opens the agent's own connections to Redis, PostgreSQL and other servers, over mTLS if the server has a sidecar.

The agent's sockets bypass traffic interception, so a feature that calls `loop.create_connection` itself sends plaintext, which a strict
server refuses. Without a workload identity, these functions connect directly.
"""

import asyncio
import ssl
from functools import partial
from typing import Any, Protocol

from agent.runtime.resolver import RESOLVER, is_name
from agent.runtime.tls.transport import TlsTransport


class Mesh(Protocol):
    loop: asyncio.AbstractEventLoop

    async def covers(self, host: str, port: int) -> bool:
        """Whether connections to the address must go through `connect` or `tunnel`."""

    async def connect(self, protocol: Any, host: str, port: int) -> None: ...

    async def tunnel(self, host: str, port: int) -> tuple[str, int]:
        """A loopback address whose connections are relayed to this one."""


_mesh: Mesh | None = None


def use(mesh: Mesh | None) -> None:
    """Set the mesh of this process."""
    global _mesh
    _mesh = mesh


async def connect(protocol: Any, host: str, port: int, context: ssl.SSLContext | None = None, name: str = "") -> None:
    """Connect an `asyncio.Protocol`, optionally with the server's own TLS. Raises OSError."""
    mesh = _mesh
    if mesh is None or not await mesh.covers(host, port):
        await _connect_directly(protocol, host, port, context, name or host)
    elif context is None:
        await mesh.connect(protocol, host, port)
    else:
        tls, established = _layer(protocol, context, name or host, announce=True)
        await mesh.connect(tls, host, port)
        await _finish(tls, established)


async def _connect_directly(protocol: Any, host: str, port: int, context: ssl.SSLContext | None, name: str) -> None:
    """Try each of the host's addresses in turn."""
    server_name = name if context is not None else None
    dial = partial(asyncio.get_running_loop().create_connection, lambda: protocol, port=port, ssl=context, server_hostname=server_name)
    *earlier, last = await RESOLVER.lookup(host, port) if is_name(host) else [host]
    for candidate in earlier:
        try:
            await dial(host=candidate)
        except ssl.SSLError:
            raise
        except OSError:
            continue
        return
    await dial(host=last)


async def start_tls(transport: Any, protocol: Any, context: ssl.SSLContext, name: str) -> Any:
    """`loop.start_tls` for a transport from `connect`."""
    if not isinstance(transport, TlsTransport):
        return await asyncio.get_running_loop().start_tls(transport, protocol, context, server_hostname=name)
    tls, established = _layer(protocol, context, name, announce=False)
    transport.set_protocol(tls)
    tls.connection_made(transport)
    await _finish(tls, established)
    return tls


def _layer(protocol: Any, context: ssl.SSLContext, name: str, announce: bool) -> tuple[TlsTransport, asyncio.Future[OSError | None]]:
    outcome: asyncio.Future[OSError | None] = asyncio.get_running_loop().create_future()

    def finished(error: OSError | None) -> None:
        if not outcome.done():
            outcome.set_result(error)

    def established(tls: TlsTransport) -> None:
        tls.set_protocol(protocol)
        if announce:
            protocol.connection_made(tls)
        finished(None)

    return TlsTransport(context, name, established, finished), outcome


async def _finish(tls: TlsTransport, outcome: asyncio.Future[OSError | None]) -> None:
    try:
        error = await outcome
    except asyncio.CancelledError:
        tls.abort()
        raise
    if error is not None:
        raise error


async def address(host: str, port: int) -> tuple[str, int]:
    """The address to dial, for a library that opens its own sockets, or an `asyncio.BufferedProtocol`."""
    mesh = _mesh
    return await mesh.tunnel(host, port) if mesh is not None and await mesh.covers(host, port) else (host, port)


def address_blocking(host: str, port: int) -> tuple[str, int]:
    """`address`, for a thread other than the event loop's."""
    mesh = _mesh
    return (host, port) if mesh is None else asyncio.run_coroutine_threadsafe(address(host, port), mesh.loop).result(30)
