"""Makes REPEATABLE READ and SERIALIZABLE hold for a transaction that uses several copies of the reference tables.

Each shard has its own snapshot. The one that counts is that of the shard whose sharded or unsharded rows the transaction uses. Whatever
it reads from another copy is read there again, and must be equal. That also gives the shard the predicate locks that SERIALIZABLE needs.

Only the writers of reference tables connect the histories of two shards. At SERIALIZABLE, each of them updates one row, the ticket, on
every shard before it commits. All shards then order those writers alike, so a cycle across shards would also be a cycle within one, which
PostgreSQL prevents. This is the optimistic ticket method of multidatabase systems.
"""

from dataclasses import dataclass
from typing import Final

from agent.database import requests
from agent.database.cursors import Cursor
from agent.database.plan_cache import parsing
from agent.database.postgres.connection import ServerConnection
from agent.database.requests import Request
from agent.database.sql.errors import SqlError
from agent.database.sql.plan import StatementPlan
from agent.database.sql.reference_reads import narrow_query, whole_table_query
from agent.database.transaction import Transaction

_REQUESTS_MAX: Final = 100
"""Beyond this, a transaction remembers only the tables that it has read."""


@dataclass(slots=True)
class _Read:
    server: ServerConnection
    tables: list[str]
    request: Request | None
    holds_on: set[ServerConnection]

    async def __call__(self, transaction: Transaction, other: ServerConnection) -> None:
        """Raise 40001 unless the read has the same result on another server."""
        if other in self.holds_on:
            return
        # A result can also differ by now() or the order of rows, so only the tables prove a conflict.
        if not await self._has_same_result(transaction, other):
            for table in self.tables:
                query = whole_table_query(table)
                if await self.server.execute(query) != await other.execute(query):
                    message = f'could not serialize access due to a concurrent update of the reference table "{table}"'
                    raise SqlError("40001", message, "Retry the transaction.")
        self.holds_on.add(other)

    async def _has_same_result(self, transaction: Transaction, other: ServerConnection) -> bool:
        request = self.request
        if request is None:
            return False
        sql = await parsing(request.sql, lambda: narrow_query(request.sql, transaction.plans.table.map.schema))
        if not sql:
            return sql is not None
        if request.parameters.values:  # the query may not use them all
            request.parameters.types, _ = await requests.describe(transaction, self.server, request.sql, request.declared_types)
        first, second = await Cursor.open_all(transaction, [(server, request.derive(sql)) for server in (self.server, other)])
        return await _sum_of_hashes(first) == await _sum_of_hashes(second)


async def _sum_of_hashes(cursor: Cursor) -> int:
    total = 0
    while rows := await cursor.take():
        total += sum(map(hash, rows))
    return total


async def remember(transaction: Transaction, plan: StatementPlan, server: ServerConnection, request: Request) -> None:
    """Note the reference tables that a statement reads on a server, if the isolation level needs that."""
    if not plan.reference_tables or transaction.has_snapshot or (await transaction.isolation(server)).startswith(b"read "):
        return
    reads = transaction.reference_reads
    keeps_request = not plan.uses_rows and len(reads) < _REQUESTS_MAX
    read = _Read(server, plan.reference_tables, request if keeps_request else None, {server})
    if keeps_request or read not in reads:
        reads.append(read)
    if not plan.writes_references:  # those are confirmed once the copies have their changes
        await transaction.confirm_reference_reads()
