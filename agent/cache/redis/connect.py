"""Opens a connection to Redis or a Sentinel: TCP or TLS, RESP3 and authentication."""

import asyncio
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from hiredis import ReplyError

from agent.cache.redis.config import TierConfig, TierTls
from agent.cache.redis.connection import Argument, Connection
from agent.cache.redis.interfaces import TierError
from agent.cache.redis.tracking import HELLO, Tracker
from agent.runtime import outbound
from agent.runtime.trust import client_context

CLIENT_NAME: Final = "pilotfish-agent"
OLD_CLIENT_NAME: Final = "pilotfish"
"""The name of release 0.9's connections."""
PASSWORD_BYTES_MAX: Final = 4096
_REFUSALS: Final = ("WRONGPASS", "NOAUTH", "NOPERM", "ERR invalid password", "ERR AUTH", "ERR Client sent AUTH")


async def connect(
    config: TierConfig,
    host: str,
    port: int,
    lost: Callable[[Connection, str], None] | None = None,
    *,
    sentinel: bool = False,
    tracker: Tracker | None = None,
) -> Connection:
    """Open a ready connection within `connect_timeout`. `tracker` receives its invalidations and its closure.

    Raises TierError: gone, refused, loading, protocol.
    """
    loop = asyncio.get_running_loop()

    def ended(connection: Connection, why: str) -> None:
        if tracker is not None:
            tracker.lost(connection)
        if lost is not None:
            lost(connection, why)

    connection = Connection(loop, config.timeout, ended)
    try:
        async with asyncio.timeout(config.connect_timeout):
            context = await asyncio.to_thread(tls_context, config) if config.tls is not None else None
            name = (config.tls.server_name if config.tls is not None else "") or host
            await outbound.connect(connection, host, port, context, name)
            await _handshake(connection, config, sentinel)
            if tracker is not None:
                await _track(connection, tracker, f"{host}:{port}", config.connect_timeout)
    except TimeoutError:
        connection.close("it took too long to connect")
        raise TierError("gone", f"{host}:{port}: not connected in {config.connect_timeout:g} s") from None
    except ssl.SSLError as error:
        connection.close("TLS failed")
        raise TierError("refused", f"{host}:{port}: TLS: {error}") from None
    except (OSError, UnicodeError) as error:  # UnicodeError: invalid host name
        connection.close("not connected")
        raise TierError("gone", f"{host}:{port}: {error}") from None
    except BaseException:
        connection.close("the handshake failed")
        raise
    return connection


async def _handshake(connection: Connection, config: TierConfig, sentinel: bool) -> None:
    try:
        await _log_in(connection, config, credentials(config, sentinel), 0 if sentinel else config.database)
    except TierError as error:
        if not sentinel or config.sentinel_password_file or not error.detail.startswith("NOAUTH"):
            raise
        await _log_in(connection, config, credentials(config), 0)  # Sentinels commonly share the servers' password


async def _log_in(connection: Connection, config: TierConfig, login: tuple[str, str], database: int) -> None:
    username, password = login
    command: list[Argument] = ["HELLO", 3]
    if password:
        command += ["AUTH", username or "default", password]
    command += ["SETNAME", CLIENT_NAME]
    pending = [connection.call(*command, timeout_s=config.connect_timeout)]
    if database:
        pending.append(connection.call("SELECT", database, timeout_s=config.connect_timeout))
    for reply in await asyncio.gather(*pending):
        if isinstance(reply, ReplyError):
            raise _refusal(str(reply))
    connection.login = login


async def renew_logins(config: TierConfig, connections: Sequence[Connection]) -> None:
    """Authenticate open connections again if the credentials' file has changed. Servers close those whose token expires.

    A connection keeps its former login if the server refuses, as it does while it lacks the new password. Raises TierError.
    """
    login = await asyncio.to_thread(credentials, config)
    username, password = login
    for connection in list(connections):
        if password and connection.login != login:
            reply = await connection.call("AUTH", username or "default", password, timeout_s=config.connect_timeout)
            if not isinstance(reply, ReplyError):
                connection.login = login


async def _track(connection: Connection, tracker: Tracker, name: str, timeout_s: float) -> None:
    """Enable client tracking. The connection stays usable if the server refuses.

    Reads ignore the reply to CLIENT CACHING, so it is tried here: if only that were denied, L1 would never hear of a change.
    """
    sent_at = connection.loop.time()
    connection.on_push = tracker.push
    commands = (HELLO, ("CLIENT", "CACHING", "YES"), ("PING",))
    tracking, caching, heartbeat = await asyncio.gather(*(connection.call(*command, timeout_s=timeout_s) for command in commands))
    errors = [reply for reply in (tracking, caching) if isinstance(reply, ReplyError)]
    if str(heartbeat).startswith("NOPERM"):  # other errors, such as LOADING, are temporary
        errors.append(heartbeat)
    if errors:
        tracker.refused(str(errors[0]))
    elif connection.open:
        tracker.up(connection, name, sent_at)


def _refusal(text: str) -> TierError:
    if text.startswith(_REFUSALS):
        return TierError("refused", text)
    if "unknown command" in text or text.startswith("NOPROTO"):
        return TierError("refused", "RESP3 is required (Redis 6 or later)")  # its own text would repeat the password
    return TierError("loading" if text.startswith("LOADING") else "protocol", text)


def credentials(config: TierConfig, sentinel: bool = False) -> tuple[str, str]:
    """User name and password, either of which may be empty. Raises TierError: refused."""
    if sentinel:
        return config.sentinel_username, secret(config.sentinel_password_file)
    if config.url_file:
        return _credentials_in_url(config.url_file)
    return config.username, secret(config.password_file) or config.password


def _credentials_in_url(file: str) -> tuple[str, str]:
    with suppress(ValueError):
        url = urlsplit(secret(file))
        return unquote(url.username or ""), unquote(url.password or "")
    raise TierError("refused", f"{file} holds a malformed URL")


def secret(file: str) -> str:
    """Read a password file, or return an empty string if none is configured. Raises TierError: refused."""
    if not file:
        return ""
    try:
        with Path(file).open(encoding="utf-8") as read:
            return read.read(PASSWORD_BYTES_MAX).strip("\r\n")
    except (OSError, UnicodeDecodeError) as error:
        raise TierError("refused", f"the password in {file} cannot be read: {error}") from None


def tls_context(config: TierConfig) -> ssl.SSLContext | None:
    """Reused until one of its files changes; None for plain TCP. Raises TierError: refused."""
    tls = config.tls
    if tls is None:
        return None
    try:
        files = [Path(name).stat() for name in (tls.authorities, tls.certificate, tls.key) if name]
        return _load_context(tls, tuple((file.st_ino, file.st_mtime_ns, file.st_size) for file in files))
    except OSError as error:  # includes SSLError
        raise TierError("refused", f"TLS files cannot be used: {error}") from None


@lru_cache(maxsize=4)
def _load_context(tls: TierTls, file_versions: tuple[tuple[int, int, int], ...]) -> ssl.SSLContext:
    return client_context(tls.authorities, tls.certificate, tls.key)
