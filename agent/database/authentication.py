"""Obtains a client's password, and has a shard check it. The router logs in to every shard as the client."""

import asyncio
from ipaddress import ip_address
from time import monotonic
from typing import Final, NamedTuple

from agent.database.addresses import configured_password, configured_url, shard_address
from agent.database.backends import Account, Backends, Lease, OutdatedShards
from agent.database.client import ClientConnection
from agent.database.postgres import wire
from agent.database.postgres.connect import connect
from agent.database.postgres.scram import MECHANISM, ScramServer
from agent.database.sql.errors import CANNOT_CONNECT, INVALID_PASSWORD, SqlError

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
