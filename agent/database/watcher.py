"""Follows the shard map and reports this router's load, over one connection that is open while the router has others.

Correctness does not depend on it: a router that misses a change only delays a move until the fence timeout.
"""

import asyncio
from contextlib import suppress
from time import monotonic
from typing import Final

import msgspec

from agent.database.addresses import shard_url
from agent.database.backends import Backends
from agent.database.messages import LoadReport
from agent.database.postgres.connect import connect
from agent.database.postgres.connection import ServerConnection
from agent.database.postgres.url import ServerUrl
from agent.database.sql.errors import SqlError
from agent.database.sql.quoting import render
from agent.runtime.log import Logger

_INTERVAL_S: Final = 2.0
_TIMEOUT_S: Final = 15.0


async def watch_map(backends: Backends, router_id: str, log: Logger) -> None:
    logged: dict[str, str] = {}
    while True:
        delay_s = _INTERVAL_S / 10  # until a client brings a login
        for shard in backends.shard_names():
            try:
                url = _login(backends, shard)
                if url is None:
                    continue
                delay_s = _INTERVAL_S
                server = await connect(shard, url, backends.config.connect_timeout)
                try:
                    await _follow(server, backends, router_id)
                    break
                finally:
                    server.close()
            except (SqlError, TimeoutError) as error:
                if logged.get(shard) != str(error):
                    log.warning("database_watch_failed", shard=shard, error=str(error) or "timed out")
                    logged[shard] = str(error)
        else:
            await asyncio.sleep(delay_s)
            continue
        await backends.in_use.wait()


def _login(backends: Backends, shard: str) -> ServerUrl | None:
    """Without a configured password, use the latest client's. A router without clients holds no locks, so it need not watch."""
    if shard not in backends.shard_names():
        return None  # drained meanwhile
    url = shard_url(backends.config, backends.table.map, shard)
    if url.password:
        return url
    account = max(backends.accounts.values(), key=lambda account: account.verified_at, default=None)
    if account is None or not account.parameters:
        return None
    return url._replace(user=account.user, password=account.password)


async def _follow(server: ServerConnection, backends: Backends, router_id: str) -> None:
    table, changed = backends.table, asyncio.Event()
    server.on_notification = lambda _: changed.set()
    reported_at = monotonic()
    while True:
        changed.clear()
        async with asyncio.timeout(_TIMEOUT_S):
            newer = t"version > {table.map.version} AND {table.map.id} IN ('', id)"
            query = render(t"LISTEN pilotfish_map; SELECT document FROM pilotfish.map WHERE {newer:q}")
            backends.adopt(await server.query(query.encode()))
            if monotonic() >= reported_at + _INTERVAL_S / 2:
                reported_at = monotonic()
                report = LoadReport(table.stats.bucket_rates(len(table.owners)), table.stats.key_rates())
                if any(report.buckets):
                    document = msgspec.json.encode(report).decode()
                    await server.query(render(t"SELECT pilotfish.report_load({router_id}, {document})").encode())
        if not backends.in_use.is_set():
            return  # the next server connection brings the current map
        with suppress(TimeoutError):
            async with asyncio.timeout(_INTERVAL_S):
                await changed.wait()
