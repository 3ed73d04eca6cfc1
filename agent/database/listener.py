"""Accepts clients: TLS, startup messages and cancel requests."""

import asyncio
import os
import ssl
from collections.abc import Callable
from functools import lru_cache
from ipaddress import ip_address
from time import monotonic
from typing import Final, NamedTuple, cast
from weakref import WeakValueDictionary

from agent.database.addresses import configured_password, configured_url, shard_address
from agent.database.backends import Account, Backends, Lease, OutdatedShards
from agent.database.client import ClientConnection
from agent.database.commit_gate import CommitGate
from agent.database.config import DatabaseTls
from agent.database.notifications import Notifications
from agent.database.postgres import wire
from agent.database.postgres.connect import connect
from agent.database.postgres.scram import MECHANISM, ScramServer
from agent.database.session import Session
from agent.database.session_settings import SessionSettings
from agent.database.sql.errors import CANNOT_CONNECT, INVALID_PASSWORD, TOO_MANY_CONNECTIONS, SqlError, unsupported
from agent.runtime.log import Logger
from agent.runtime.shielding import shielded
from agent.runtime.task_set import TaskSet
from agent.runtime.tls.handshake_room import room_for_handshake
from agent.runtime.trust import server_context

_LOGIN_TIMEOUT_S: Final = 60.0
LOGIN_BYTES_MAX: Final = 10_000
_VERIFIED_FOR_S: Final = 10.0
"""How long the shards' verdict on a password is used for further logins."""
_MIGRATION_WAIT_S: Final = 20.0
_MIGRATION_POLL_S: Final = 0.2


class _Verdict(NamedTuple):
    accepted: bool
    expires_at: float


def authentication_message(code: int, data: bytes = b"") -> bytes:
    return wire.message(b"R", wire.int32(code) + data)


async def _challenge(client: ClientConnection, code: int, data: bytes = b"") -> bytes:
    """Send an authentication request, and return the client's response."""
    client.send(authentication_message(code, data))
    kind, body = await client.read_message(LOGIN_BYTES_MAX)
    if kind != b"p":
        raise wire.malformed("expected a password")
    return body


class Authenticator:
    """Obtains a client's password, and has a shard check it. The router logs in to every shard as the client."""

    def __init__(self, backends: Backends) -> None:
        self._backends = backends
        self._trusted_users: dict[str, _Verdict] = {}
        self._rejected_password = ""
        self._rejected_until = 0.0

    async def read_password(self, client: ClientConnection, user: str) -> str:
        """The client's password. SCRAM does not reveal it, so the router offers SCRAM only if it already has the password."""
        if await self._needs_no_password(client, user):
            return ""
        known = await self._known_account(user)
        try:
            if known is None:
                password, _ = wire.read_string(await _challenge(client, wire.AUTH_CLEARTEXT), 0)
                return password.decode()
            first = await _challenge(client, wire.AUTH_SASL, MECHANISM + b"\0\0")
            scram = ScramServer(known.password, first[len(MECHANISM) + 5 :])
        except ValueError:
            raise wire.malformed("unreadable password or SCRAM message") from None
        final = scram.finish(await _challenge(client, wire.AUTH_SASL_CONTINUE, scram.challenge))
        if final is None:
            known.verified_at = -1e9  # the client may have a newer password, which its next attempt can then send
            raise SqlError(INVALID_PASSWORD, f'password authentication failed for user "{user}"')
        client.send(authentication_message(wire.AUTH_SASL_FINAL, final))
        return known.password

    async def _known_account(self, user: str) -> Account | None:
        """The configured user's account, unless its password has been rotated. A file may have a token that differs from the client's."""
        config = self._backends.config
        if user != configured_url(config).user or config.password_file:
            return None
        password = configured_password(config)
        if not password or (password == self._rejected_password and monotonic() < self._rejected_until):
            return None
        account = self._backends.accounts.setdefault((user, password), Account(user, password))
        try:
            async with account.login_lock:
                await self._check_password(account)
        except SqlError as error:  # the login reports any other error later
            if error.sqlstate == INVALID_PASSWORD:
                self._rejected_password = password
                self._rejected_until = monotonic() + _VERIFIED_FOR_S
                return None
        return account

    async def _needs_no_password(self, client: ClientConnection, user: str) -> bool:
        """Whether every shard trusts this user from the router's address. That says nothing about a client on another host."""
        if not ip_address(client.transport.get_extra_info("peername")[0]).is_loopback:
            return False
        verdict = self._trusted_users.get(user)
        if verdict is None or monotonic() > verdict.expires_at:
            verdict = _Verdict(await self._is_trusted(user), monotonic() + _VERIFIED_FOR_S)
            self._trusted_users = {name: old for name, old in self._trusted_users.items() if monotonic() < old.expires_at}
            self._trusted_users[user] = verdict
        return verdict.accepted

    async def _is_trusted(self, user: str) -> bool:
        """Whether some shard is reachable, and none that is asks for a password."""
        backends = self._backends
        reached_any = False
        for shard in backends.shard_names():
            url = shard_address(backends.config, backends.table.map, shard)._replace(user=user, password="")
            try:
                (await connect(shard, url, backends.config.connect_timeout)).close()
            except SqlError as error:
                if error.sqlstate == CANNOT_CONNECT:
                    continue
                if error.sqlstate != "28000":  # for an unknown role, the login gives the reason
                    return False
            reached_any = True
        return reached_any

    async def verify(self, account: Account, settings: bytes) -> dict[bytes, bytes]:
        """Have a shard check the credentials and settings, and return its ParameterStatus values. This never waits for the pool."""
        async with account.login_lock:
            await self._check_password(account)
            if settings not in account.parameters:
                lease = await self._first_lease(account, settings)
                account.parameters[settings] = dict(lease.server.parameters)
                lease.release()
            return account.parameters[settings]

    async def _first_lease(self, account: Account, settings: bytes) -> Lease:
        """Waits for a migration of the shards, which the supervisor begins when it starts."""
        backends = self._backends
        deadline = monotonic() + _MIGRATION_WAIT_S
        while True:
            try:
                return await backends.on_any_shard(account, lambda shard: backends.acquire(account, shard, settings, urgent=True))
            except OutdatedShards:
                if monotonic() > deadline:
                    raise
                await asyncio.sleep(_MIGRATION_POLL_S)

    async def _check_password(self, account: Account) -> None:
        """The caller holds the account's login lock."""
        if monotonic() <= account.verified_at + _VERIFIED_FOR_S:
            return
        backends = self._backends
        server = await backends.on_any_shard(account, lambda shard: backends.pool(account, shard).connect(checks_password=True))
        server.close()
        account.verified_at = monotonic()
        account.parameters.clear()
        account.isolation.clear()
        if account.user == configured_url(backends.config).user and server.used_password:
            is_configured = bool(backends.config.password_file) or account.password == configured_password(backends.config)
            account.follows_configured_password |= is_configured


@lru_cache(maxsize=1)
def _load_tls(files: DatabaseTls, modified: tuple[float, float]) -> ssl.SSLContext:
    return server_context(files.certificate, files.key)


def _tls_context(files: DatabaseTls) -> ssl.SSLContext:
    return _load_tls(files, (os.path.getmtime(files.certificate), os.path.getmtime(files.key)))


class Listener:
    def __init__(self, backends: Backends, log: Logger) -> None:
        self.sessions: dict[bytes, Session] = {}
        """By cancel key."""
        self._backends = backends
        self._gate = CommitGate(backends)
        self._log = log
        self._tasks = TaskSet()
        self._notifications: WeakValueDictionary[Account, Notifications] = WeakValueDictionary()
        self._authenticator = Authenticator(backends)
        self._server: asyncio.Server | None = None

    async def start(self, host: str, port: int) -> int:
        """Returns the bound port. Raises OSError."""
        if self._backends.config.tls is not None:
            _tls_context(self._backends.config.tls)
        factory = cast(Callable[[], asyncio.Protocol], lambda: ClientConnection(self._backends.table, self._accept))
        self._server = await asyncio.get_running_loop().create_server(factory, host, port, backlog=1024)
        return int(self._server.sockets[0].getsockname()[1])

    async def drain(self, deadline: float) -> None:
        """Stop accepting, and close each client once it is between transactions."""
        if self._server is not None:
            self._server.close()
        while self.sessions and asyncio.get_running_loop().time() < deadline:
            for session in list(self.sessions.values()):
                if session.is_idle():
                    session.client.write(wire.error_response(SqlError("57P01", "the shard router is shutting down"), "FATAL"))
                    session.client.close()
            await asyncio.sleep(0.01)

    async def stop(self) -> None:
        await self.drain(0)
        await self._tasks.stop()

    def _accept(self, client: ClientConnection) -> asyncio.Task[None]:
        return self._tasks.start(self._serve(client))

    async def _serve(self, client: ClientConnection) -> None:
        try:
            self._check_capacity(len(self._tasks) // 4)  # leaves room for logins and cancel requests
            async with asyncio.timeout(_LOGIN_TIMEOUT_S):
                startup = await self._read_startup(client)
                if startup is None:
                    return
                password = await self._authenticator.read_password(client, startup["user"])
            await self._run_session(client, startup, password)
        except SqlError as error:
            if error.sqlstate == CANNOT_CONNECT:
                self._backends.table.stats.unavailable += 1
            client.write(wire.error_response(error, "FATAL"))
        except OSError as error:
            self._log.info("database_login_failed", error=str(error) or "timed out")
        except Exception as error:
            self._log.error("database_session_failed", error=repr(error))
            client.write(wire.error_response(SqlError("XX000", "internal error in the shard router"), "FATAL"))
        finally:
            client.close()

    def _check_capacity(self, clients: int) -> None:
        if clients >= self._backends.config.clients_max:
            raise SqlError(TOO_MANY_CONNECTIONS, "too many clients", "Raise database.clients_max.")

    async def _read_startup(self, client: ClientConnection) -> dict[str, str] | None:
        """The startup parameters, or None after a cancel request."""
        tls = self._backends.config.tls
        requests = {wire.SSL_REQUEST, wire.GSS_REQUEST}
        while True:
            size = wire.read_int32(await client.read(4), 0)
            if not 8 <= size <= LOGIN_BYTES_MAX:
                raise wire.malformed("the startup packet has an invalid length")
            body = await client.read(size - 4)
            code = wire.read_int32(body, 0)
            if code not in requests:
                break
            requests.remove(code)
            if code == wire.GSS_REQUEST or tls is None:
                client.write(b"N")
            else:
                await _start_tls(client, tls)
        if code == wire.CANCEL_REQUEST:
            if body[4:] in self.sessions:
                await shielded(self.sessions[body[4:]].cancel())
            return None
        if tls is not None and wire.SSL_REQUEST in requests:
            raise SqlError("28000", "the shard router requires TLS", "Connect with sslmode=require.")
        return _startup_parameters(client, code, body[4:])

    async def _run_session(self, client: ClientConnection, startup: dict[str, str], password: str) -> None:
        self._check_capacity(len(self.sessions))
        settings = SessionSettings(startup)
        account = self._backends.accounts.setdefault((startup["user"], password), Account(startup["user"], password))
        key = b"\x7f" + os.urandom(7)  # the first half looks like a positive process id that no server has
        notifications = self._notifications.setdefault(account, Notifications(self._backends, account))
        session = self.sessions[key] = Session(client, self._backends, self._gate, account, settings, notifications)
        account.clients += 1
        try:
            parameters = await self._authenticator.verify(account, client.settings)
            self._check_database(startup.get("database") or startup["user"])
            client.send(authentication_message(wire.AUTH_OK))
            session.transaction.report(parameters)
            client.send(wire.message(b"K", key))
            await session.run()
        finally:
            session.close()
            account.clients -= 1
            del self.sessions[key]

    def _check_database(self, name: str) -> None:
        config = self._backends.config
        if name not in (configured_url(config, shard).database for shard in config.shards):
            raise SqlError("3D000", f'database "{name}" does not exist', f'This router serves "{configured_url(config).database}".')


async def _start_tls(client: ClientConnection, tls: DatabaseTls) -> None:
    peer = client.transport.get_extra_info("peername")
    async with room_for_handshake(peer[0] if peer else "", _LOGIN_TIMEOUT_S):
        if client.buffer:  # checked after the wait, or it would pass for encrypted data
            raise wire.malformed("unencrypted data follows the TLS request")
        if client.transport.is_closing():
            raise ConnectionResetError("the client has left")
        client.write(b"S")
        loop, protocol = asyncio.get_running_loop(), cast(asyncio.Protocol, client)
        client.use_transport(await loop.start_tls(client.transport, protocol, _tls_context(tls), server_side=True))


def _startup_parameters(client: ClientConnection, version: int, body: bytes) -> dict[str, str]:
    if version >> 16 != 3:
        raise unsupported(f"protocol version {version >> 16} is not supported", "Use version 3.")
    words = body.decode("utf-8", "replace").split("\0")
    if len(words) % 2 or words[-2:] != ["", ""] or "user" not in words[::2]:
        raise wire.malformed("the startup packet needs name-value pairs that include a user")
    parameters = dict(zip(words[:-2:2], words[1:-2:2], strict=True))
    if "replication" in parameters:
        raise unsupported("replication connections are not supported", "Connect to a shard directly.")
    extensions = [name for name in parameters if name.startswith("_pq_.")]
    if extensions or version != wire.VERSION:
        declined = "".join(f"{name}\0" for name in extensions).encode()
        client.send(wire.message(b"v", wire.int32(wire.VERSION) + wire.int32(len(extensions)) + declined))
    return {name: value for name, value in parameters.items() if name not in extensions}
