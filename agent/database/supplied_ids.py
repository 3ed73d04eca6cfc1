"""Keeps a widened primary key unique when the application supplies its id, although each shard's index covers only one shard key.

A trigger inserts each supplied id into the shard's `pilotfish.supplied_ids`. Before the commit, the router has every shard wait for the
open transactions that have inserted the same id there, and then look for a row with that id and another shard key. Each transaction
records its ids before it looks, so of two that supply one id, at least one finds the other. Generated ids need none of this.
"""

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from agent.database.backends import Lease
from agent.database.commit import together
from agent.database.postgres.connection import ServerConnection
from agent.database.sql.errors import LOCK_NOT_AVAILABLE, SqlError
from agent.database.sql.quoting import render

START_RECORDING: Final = b"SELECT pg_catalog.set_config('pilotfish.records_ids', 'on', true)"
_TAKE_BATCH: Final = b"SELECT pilotfish.take_supplied_ids()"


class IdCheck:
    """One transaction's check. `writers` are its connections that may have supplied ids, and `borrow` gives one outside it."""

    def __init__(self, writers: list[ServerConnection], borrow: Callable[[str], Awaitable[Lease]], patience_s: float) -> None:
        self._writers = {server.shard: server for server in writers}
        self._borrow = borrow
        # Each waits a different time, so that one of two transactions that wait for each other survives.
        self._patience_ms = int(patience_s * 1000 * random.uniform(1, 1.5))

    async def run(self, shards: list[str], reads_committed: bool) -> None:
        """Raises SQLSTATE 23505 for a duplicate. Without `reads_committed`, the transaction's own snapshot may be too old to find it."""
        try:
            for writer in self._writers.values():
                while batch := await writer.execute(_TAKE_BATCH):
                    await together(self._check(shard, batch, writer.shard, reads_committed) for shard in shards)
        except SqlError as error:
            if error.sqlstate != LOCK_NOT_AVAILABLE:
                raise
            raise SqlError("40001", "another open transaction has supplied the same primary key", "Retry the transaction.") from None

    async def _check(self, shard: str, batch: bytes, origin: str, reads_committed: bool) -> None:
        waits = shard != origin  # there, the trigger's own insert has waited
        sql = render(t"SELECT pilotfish.check_supplied_ids({batch.decode()}, {waits})")
        server = self._writers.get(shard)
        if server is None or not reads_committed:
            await self._check_outside(shard, sql)
        elif await server.execute(sql.encode()) == b"t":
            server.last_drawer = None

    async def _check_outside(self, shard: str, sql: str) -> None:
        lease = await self._borrow(shard)
        server = lease.server
        begin = f"BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; SET LOCAL lock_timeout = {self._patience_ms}"
        try:
            if await server.query(f"{begin}; {sql}; ROLLBACK".encode()) == b"t":
                server.last_drawer = None
        except SqlError:
            with suppress(SqlError):
                await server.query(b"ROLLBACK")
            raise
        finally:
            lease.release()
