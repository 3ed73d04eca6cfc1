"""Finishes the prepared transactions that a router left behind, and deletes this router's old decision rows.

It checks only the shards that the router is using, with its clients' logins. The supervisor covers the rest.

It takes those that are older than a second. To learn an outcome, it tries to insert the transaction's decision row: a duplicate means
commit, success means rollback, and a wait means that the deciding transaction is still open. Its server aborts it after 30 s of silence.
The row disappears with it, so a late `COMMIT` fails. A decision is deleted only after its last part has finished. No timeout therefore
decides an outcome.
"""

import asyncio
from contextlib import suppress
from string.templatelib import Template
from typing import Final

from agent.database.backends import Account, Backends
from agent.database.pool import Pool
from agent.database.sql import two_phase
from agent.database.sql.errors import NOT_READY, SqlError
from agent.database.sql.quoting import render
from agent.runtime.log import Logger

_INTERVAL_S: Final = 1.0
_TIMEOUT_S: Final = 15.0


async def recover_transactions(backends: Backends, log: Logger) -> None:
    while await backends.in_use.wait():
        await asyncio.sleep(_INTERVAL_S)
        shard_map = backends.table.map
        if len(shard_map.shards) <= 1:
            continue
        checks = [
            _check(backends, account, pool, log)
            for account in backends.accounts.values()
            for pool in account.pools.values()
            if pool.idle or pool.busy
        ]
        await asyncio.gather(*checks)


async def _check(backends: Backends, account: Account, pool: Pool, log: Logger) -> None:
    with suppress(SqlError, TimeoutError):
        async with asyncio.timeout(_TIMEOUT_S):
            for name in await _in_doubt(backends, account, pool):
                if await _finish(backends, account, pool.shard, name):
                    log.info("database_transaction_recovered", shard=pool.shard, transaction=name)


async def _in_doubt(backends: Backends, account: Account, pool: Pool) -> list[str]:
    """The login's prepared transactions that are older than one interval."""
    settings = pool.idle[-1].settings if pool.idle else None
    server = await pool.take(settings or b"", urgent=True)
    idle_sweeps = server.idle_sweeps
    try:
        if decisions := account.decided.pop(pool.shard, None):
            await server.query(render(t"BEGIN READ WRITE; {two_phase.forget_sql(decisions):q} IS NULL; COMMIT").encode())
        query = two_phase.prepared_sql(backends.table.map.id, _INTERVAL_S, own_only=True)
        return two_phase.decode_names(await server.query(render(query).encode()))
    finally:
        pool.put(server)
        server.idle_sweeps = idle_sweeps


async def _finish(backends: Backends, account: Account, shard: str, name: str) -> bool:
    """Commit or roll back a prepared transaction. Returns False while its outcome is open."""
    committed = await read_outcome(backends, account, name)
    if committed is None:
        return False
    await _query_as_login(backends, account, shard, two_phase.finish_sql(name, committed))
    return True


async def read_outcome(backends: Backends, account: Account, name: str) -> bool | None:
    """Whether the transaction of a prepared part has committed, or None while its deciding transaction is open."""
    decider = two_phase.parse_name(name).decider
    if decider not in backends.shard_names():
        raise SqlError(NOT_READY, f'the deciding shard "{decider}" is not in the shard map')
    outcome = await _query_as_login(backends, account, decider, two_phase.outcome_sql(name))
    return None if outcome is None else outcome == b"t"


async def _query_as_login(backends: Backends, account: Account, shard: str, sql: Template) -> bytes | None:
    """Run a statement on a new connection, which has the login's own role."""
    server = await backends.pool(account, shard).connect()
    try:
        return await server.query(render(sql).encode())
    finally:
        server.close()
