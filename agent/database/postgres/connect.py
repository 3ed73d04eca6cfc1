"""Opens server connections: TLS, authentication, finding the primary, and cancel requests."""

import asyncio
import os
import socket
import ssl
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, cast

from agent.database.postgres import wire
from agent.database.postgres.connection import ServerConnection
from agent.database.postgres.scram import BINDING_MECHANISM, ScramClient
from agent.database.postgres.url import ServerUrl
from agent.database.sql.errors import CANNOT_CONNECT, INVALID_PASSWORD, SqlError
from agent.runtime import outbound

_STARTUP: Final = {"client_encoding": "UTF8", "standard_conforming_strings": "on"}
_TCP_OPTIONS: Final = {"TCP_KEEPIDLE": 2, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 5, "TCP_USER_TIMEOUT": 10_000}


class _FirstReply(asyncio.Protocol):
    """Waits for a server's first bytes, or for it to close."""

    def __init__(self) -> None:
        self.reply: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport: Any = transport

    def data_received(self, data: bytes) -> None:
        if not self.reply.done():
            self.reply.set_result(data)

    def connection_lost(self, error: Exception | None) -> None:
        self.data_received(b"")


def _tls_context(url: ServerUrl) -> ssl.SSLContext:
    """Renewed files apply to new connections."""
    paths = [path for path in (url.sslrootcert, url.sslcert, url.sslkey) if path not in ("", "system")]
    modified = tuple(map(os.path.getmtime, paths))
    return _load_tls(url.sslmode, url.sslrootcert, url.sslcert, url.sslkey, modified)


@lru_cache(maxsize=64)
def _load_tls(mode: str, authority: str, certificate: str, key: str, modified: tuple[float, ...]) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = mode == "verify-full"
    if authority and authority != "system":
        context.load_verify_locations(authority)
    elif authority or mode.startswith("verify"):
        context.load_default_certs()
    else:
        context.verify_mode = ssl.CERT_NONE
    if certificate:
        context.load_cert_chain(certificate, key or None, password="")  # never prompt for a passphrase
    return context


async def _open(server: ServerConnection, url: ServerUrl) -> None:
    negotiation = _FirstReply()
    await outbound.connect(negotiation, *server.address)
    transport = negotiation.transport
    server.use_transport(transport)
    sock = transport.get_extra_info("socket")
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _TCP_OPTIONS.items():
        if hasattr(socket, name) and sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    reply = b"N"
    if url.sslmode != "disable":
        transport.write(wire.message(b"", wire.int32(wire.SSL_REQUEST)))
        reply = await negotiation.reply
    protocol = cast(asyncio.Protocol, server)
    if transport.is_closing():
        raise OSError("the server closed the connection")
    if reply == b"S":
        context = _tls_context(url)
        server.use_transport(await outbound.start_tls(transport, protocol, context, server.address[0]))
    elif reply == b"N" and url.sslmode in ("disable", "prefer"):
        transport.set_protocol(protocol)
    else:
        raise OSError("the server does not offer TLS")


async def _log_in(server: ServerConnection, url: ServerUrl) -> None:
    options = {"user": url.user, "database": url.database, **_STARTUP}
    startup = "".join(f"{name}\0{value}\0" for name, value in options.items()).encode()
    messages = await server.exchange(wire.message(b"", wire.int32(wire.VERSION) + startup + b"\0"), 1)
    request = dict(messages).get(b"R", b"")
    method = wire.read_int32(request, 0)
    if method != wire.AUTH_OK and not url.password:
        raise SqlError(INVALID_PASSWORD, f'password authentication failed for user "{url.user}": the server needs a password')
    if method == wire.AUTH_OK and url.sslcert:
        hint = "Any client could log in with it. In pg_hba.conf, use scram-sha-256 with clientcert=verify-ca."
        raise SqlError("28000", "the server accepts the router's certificate without a password", hint)
    bound_tls = _bound_tls(server, url, request[4:].split(b"\0") if method == wire.AUTH_SASL else [])
    if method == wire.AUTH_SASL:
        messages = await _exchange_scram(server, ScramClient(url.password, bound_tls))
    elif method == wire.AUTH_CLEARTEXT:
        messages = await server.exchange(wire.message(b"p", url.password.encode() + b"\0"))
    elif method != wire.AUTH_OK:
        raise ValueError("the server's authentication method is not supported; use scram-sha-256")
    elif not server.synced:
        messages += await server.exchange(b"")
    server.used_password = method != wire.AUTH_OK
    server.cancel_key = dict(messages).get(b"K", bytes(8))


def _bound_tls(server: ServerConnection, url: ServerUrl, mechanisms: list[bytes]) -> ssl.SSLObject | None:
    """The TLS connection, if the login is to use channel binding."""
    if url.channel_binding in ("", "disable"):
        return None
    tls: ssl.SSLObject | None = server.transport.get_extra_info("ssl_object")
    if tls is not None and BINDING_MECHANISM in mechanisms:
        return tls
    if url.channel_binding == "require":
        raise ValueError("channel_binding=require needs TLS and SCRAM, which the server does not offer")
    return None


async def _exchange_scram(server: ServerConnection, scram: ScramClient) -> list[tuple[bytes, bytes]]:
    """Returns the messages up to ReadyForQuery."""
    first = scram.mechanism + b"\0" + wire.int32(len(scram.first)) + scram.first
    messages = await server.exchange(wire.message(b"p", first), 1)
    response = await asyncio.to_thread(scram.respond, dict(messages).get(b"R", b"")[4:])
    messages = await server.exchange(wire.message(b"p", response))
    finals = (body[4:] for kind, body in messages if kind == b"R" and body.startswith(wire.int32(wire.AUTH_SASL_FINAL)))
    scram.verify(next(finals, b""))
    return messages


async def connect(shard: str, url: ServerUrl, timeout_s: float, standby: bool = False, first: object = None) -> ServerConnection:
    """Connect to the first host that has the wanted role, trying the address `first` before the others."""
    reasons = []
    for address in sorted(url.hosts, key=lambda address: address != first):
        server = ServerConnection(shard, address)
        accepted = False
        try:
            async with asyncio.timeout(timeout_s):
                await _open(server, url)
                await _log_in(server, url)
            accepted = (server.parameters.get(b"in_hot_standby") == b"on") == standby
            if accepted:
                return server
            reason = "is a primary" if standby else "is a standby"
        except (OSError, ValueError, SqlError) as error:
            if isinstance(error, SqlError) and not error.sqlstate.startswith(("08", "57")):
                raise
            reason = str(error) or "timed out"
        finally:
            if not accepted:
                server.close()
        reasons.append(f"{address[0]}:{address[1]}: {reason}")
    raise SqlError(CANNOT_CONNECT, f'shard "{shard}" is unavailable ({"; ".join(reasons)})', "The statement was not run. Retry it.")


async def cancel(server: ServerConnection, timeout_s: float) -> None:
    """Cancel the running statement. The request could hit a later one, so no other client gets this connection."""
    server.reusable = False
    with suppress(OSError):
        async with asyncio.timeout(timeout_s):
            protocol = _FirstReply()
            await outbound.connect(protocol, *server.address)
            transport = protocol.transport
            try:
                transport.write(wire.message(b"", wire.int32(wire.CANCEL_REQUEST) + server.cancel_key))
                await protocol.reply
            finally:
                transport.close()
