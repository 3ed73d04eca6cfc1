"""Finishes the prepared transactions that a router left behind, and deletes this router's old decision rows.

It checks only the shards that the router is using, with its clients' logins. The supervisor covers the rest.
"""

import asyncio
from contextlib import suppress
from typing import Final

from agent.core.sql import two_phase
from agent.core.sql.calls import Driver
from agent.core.sql.errors import SqlError
from agent.database.backends import Account, Backends
from agent.database.pool import Pool
from agent.runtime.log import Logger

_INTERVAL_S: Final = 1.0
_TIMEOUT_S: Final = 15.0


async def recover_transactions(backends: Backends, log: Logger) -> None:
    while await backends.in_use.wait():
        await asyncio.sleep(_INTERVAL_S)
        pools = [(account, pool) for account in backends.accounts.values() for pool in account.pools.values() if pool.idle or pool.busy]
        if backends.table.map.schema.revision and len(backends.table.map.shards) > 1:
            await asyncio.gather(*(_check(backends, account, pool, log) for account, pool in pools))


async def _check(backends: Backends, account: Account, pool: Pool, log: Logger) -> None:
    with suppress(SqlError, TimeoutError):
        async with asyncio.timeout(_TIMEOUT_S):
            for name in await _in_doubt(backends, account, pool):
                if await _finish(backends, account, pool.shard, name):
                    log.info("database_transaction_recovered", shard=pool.shard, transaction=name)


async def _in_doubt(backends: Backends, account: Account, pool: Pool) -> list[str]:
    server = await pool.take(pool.idle[-1].settings or b"" if pool.idle else b"", urgent=True)
    idle_sweeps = server.idle_sweeps
    try:
        if decisions := account.decided.pop(pool.shard, None):
            await server.query(f"BEGIN READ WRITE; {two_phase.forget_sql(decisions)} IS NULL; COMMIT".encode())
        return two_phase.decode_names(await server.query(two_phase.in_doubt_sql(backends.table.map.id, _INTERVAL_S).encode()))
    finally:
        pool.put(server)
        server.idle_sweeps = idle_sweeps


async def _finish(backends: Backends, account: Account, shard: str, name: str) -> bool:
    """Uses new connections, which have the login's own role."""
    driver = Driver(two_phase.finish(shard, name))
    for call in driver:
        if call.shard not in backends.shard_names():
            return False
        server = await backends.pool(account, call.shard).connect()
        try:
            driver.value = await server.query(call.sql.encode())
        finally:
            server.close()
    return driver.result
