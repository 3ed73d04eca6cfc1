"""Takes a query's locks on reference rows on the home shard, following the plans of `agent.database.sql.reference_locks`."""

from typing import Final

from agent.database.cursors import Cursor
from agent.database.plan_cache import parsing
from agent.database.postgres import wire
from agent.database.postgres.connection import ServerConnection
from agent.database.requests import Request
from agent.database.sql.plan import QUERY, StatementPlan
from agent.database.sql.reference_locks import plan_listing
from agent.database.transaction import Transaction

_LOCKS: Final = StatementPlan(QUERY)
_LOCKS.writes = True
_KEYS_PER_STATEMENT: Final = 500
Key = tuple[bytes, ...]


async def lock_on_home(transaction: Transaction, server: ServerConnection, request: Request) -> None:
    """Lock the reference rows that the request will lock on `server`. After a wait it may join other rows, so they are listed again."""
    table = transaction.plans.table
    listing, locks = await parsing(request.sql, lambda: plan_listing(request.sql, table.map.schema))
    widths = [len(lock.primary_key) for lock in locks]
    held: list[set[Key]] = [set() for _ in locks]
    while True:
        listed = await _list_keys(await Cursor.open(transaction, server, request.derive(listing)), widths)
        needed = [sorted(keys - already) for keys, already in zip(listed, held, strict=True)]
        if not any(needed):
            return
        home = await transaction.join(table.home)
        await transaction.admit([home], _LOCKS)
        transaction.commit_order.note_activity()
        for lock, keys, already in zip(locks, needed, held, strict=True):
            for start in range(0, len(keys), _KEYS_PER_STATEMENT):
                await home.execute(lock.sql(keys[start : start + _KEYS_PER_STATEMENT]))
            already.update(keys)
        await transaction.see_earlier_commits([server])


async def _list_keys(cursor: Cursor, widths: list[int]) -> list[set[Key]]:
    """Split the last columns of each row into keys of these widths."""
    keys: list[set[Key]] = [set() for _ in widths]
    while rows := await cursor.take():
        for row in rows:
            values: list[bytes | None] = []
            wire.read_values(row, 0, values)
            start = len(values) - sum(widths)
            for found, width in zip(keys, widths, strict=True):
                found.add(tuple(value or b"" for value in values[start : start + width]))
                start += width
    return keys
