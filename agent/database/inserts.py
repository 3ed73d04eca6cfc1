"""Runs an INSERT whose rows belong to several shards."""

from collections.abc import Awaitable, Callable
from itertools import groupby
from typing import Final

from agent.database import requests
from agent.database.cursors import Cursor, JoinedPortal
from agent.database.plan_cache import parsing
from agent.database.postgres import wire
from agent.database.requests import Request, text_array
from agent.database.sql.plan import StatementPlan
from agent.database.sql.quoting import render
from agent.database.sql.split_insert import SplitInsert, source_query, split_insert
from agent.database.transaction import Transaction

_BATCH_BYTES: Final = 4 * 1024 * 1024


class Insert:
    """One execution. `read` runs a query wherever its rows are."""

    def __init__(
        self, transaction: Transaction, plan: StatementPlan, request: Request, read: Callable[[Request], Awaitable[JoinedPortal]]
    ) -> None:
        self._transaction = transaction
        self._plan = plan
        self._request = request
        self._read = read
        self._returned: list[bytes] = []
        self._count = 0
        self._floors = b"{}"

    async def run(self) -> list[Cursor]:
        split = await self._split()
        source = await self._read(self._request.derive(split.rows_sql))
        owners = self._transaction.plans.table.owners
        batch: list[tuple[str, bytes]] = []
        size = 0
        while rows := await source.take():
            for row in rows:
                bucket_end = 6 + wire.read_int32(row, 2)  # the rest is one element of a binary array
                bucket = int(row[6:bucket_end])
                batch.append((owners[bucket], row[bucket_end:]))
                size += len(row)
            if size > _BATCH_BYTES:
                await self._insert(split, batch)
                batch, size = [], 0
        await self._insert(split, batch)
        result = Cursor(self._returned, b"INSERT 0 %d" % self._count)
        result.description = split.description
        return [result]

    async def _split(self) -> SplitInsert:
        """The statement's two halves, from the cache if it has run before."""
        request = self._request
        plans = self._transaction.plans
        key = b"insert%a%s" % (request.declared_types, request.sql)
        found: tuple[SplitInsert, tuple[int, ...]] | None = plans.rewrites.get(key)
        request.reused = found is not None
        if found is None:
            found = await self._plan_split()
            plans.store(plans.rewrites, key, found)
        split, request.parameters.types = found
        return split

    async def _plan_split(self) -> tuple[SplitInsert, tuple[int, ...]]:
        """Also returns the parameters' types. A server checks the whole statement first."""
        transaction = self._transaction
        sql = self._request.sql
        server = await transaction.any_server(self._plan.needs_home)
        types, description = await requests.describe(transaction, server, sql, self._request.declared_types)
        source_width = 0
        if query := await parsing(sql, lambda: source_query(sql)):
            _, source_description = await requests.describe(transaction, server, query, types)
            source_width = wire.read_int16(source_description, 0)
        split = await parsing(sql, lambda: split_insert(sql, transaction.plans.table.map, len(types), source_width))
        split.description = description
        return split, types

    async def _insert(self, split: SplitInsert, batch: list[tuple[str, bytes]]) -> None:
        if split.ids_must_rise and len({shard for shard, _ in batch}) > 1:
            for shard, run in groupby(batch, key=lambda entry: entry[0]):
                await self._align_sequences(split, shard)
                self._returned += await self._insert_on(split, shard, [row for _, row in run])
                await self._align_sequences(split, shard)
            return
        home = self._transaction.plans.table.home
        shards = sorted({shard for shard, _ in batch}, key=lambda name: (name != home, name))  # the order of all writers
        rows: dict[str, list[bytes]] = {shard: [] for shard in shards}
        for shard, row in batch:
            rows[shard].append(row)
        returned = {shard: await self._insert_on(split, shard, own) for shard, own in rows.items()}
        if all(len(returned[shard]) == len(own) for shard, own in rows.items()):
            # Clients match RETURNING rows to VALUES rows by position.
            results = {shard: iter(own) for shard, own in returned.items()}
            self._returned += [next(results[shard]) for shard, _ in batch]
        else:
            self._returned += [row for own in returned.values() for row in own]

    async def _insert_on(self, split: SplitInsert, shard: str, rows: list[bytes]) -> list[bytes]:
        server = await self._transaction.join(shard)
        await self._transaction.see_earlier_commits([server])
        await self._transaction.admit([server], self._plan)
        request = self._request.derive(split.insert_sql, [text_array(len(rows), b"".join(rows))], keeps_formats=True)
        cursor = await Cursor.open(self._transaction, server, request)
        returned = []
        while more := await cursor.take():
            returned += more
        self._count += cursor.row_count
        return returned

    async def _align_sequences(self, split: SplitInsert, shard: str) -> None:
        sql = render(t"SELECT pilotfish.align_sequences({split.table}, {self._floors.decode()})")
        self._floors = await (await self._transaction.join(shard)).execute(sql.encode()) or b"{}"
