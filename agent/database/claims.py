"""Runs a statement that claims rows from several shards, following the plans of `agent.database.sql.job_queue`."""

import sys
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from agent.database import requests
from agent.database.cursors import Cursor, JoinedPortal
from agent.database.plan_cache import parsing
from agent.database.postgres import wire
from agent.database.requests import Request
from agent.database.sql.errors import ONE_KEY, SqlError, unsupported
from agent.database.sql.job_queue import Claim, plan_claim
from agent.database.sql.plan import StatementPlan
from agent.database.transaction import Transaction

_SPARE_CANDIDATES: Final = 16
_UNKNOWN_NAME: Final = ("42703", "42P01")
Identity = tuple[bytes, ...]


class ClaimRows:
    """One execution. `read` runs a statement wherever its rows are."""

    def __init__(
        self, transaction: Transaction, plan: StatementPlan, request: Request, read: Callable[[Request], Awaitable[JoinedPortal]]
    ) -> None:
        self._transaction = transaction
        self._plan = plan
        self._request = request
        self._read = read

    async def run(self) -> list[Cursor]:
        claim = await self._claim()
        try:
            locked = await self._lock(claim, await self._limit(claim))
        except SqlError as error:
            if error.sqlstate not in _UNKNOWN_NAME:  # the whole statement has passed that check
                raise
            raise unsupported("across shards, a subquery that locks rows cannot refer to the outer query", ONE_KEY) from None
        final = self._derive(claim.final_sql, _arrays(claim, locked), keeps_formats=True)
        return await (await self._read(final)).cursors()

    async def _claim(self) -> Claim:
        """The statement's queries, from the cache if it has run before."""
        transaction = self._transaction
        request = self._request
        plans = transaction.plans
        key = b"claim%a%s" % (request.declared_types, request.sql)
        found: tuple[Claim, tuple[int, ...]] | None = plans.rewrites.get(key)
        if found is None:
            server = await transaction.any_server(self._plan.needs_home)
            types, _ = await requests.describe(transaction, server, request.sql, request.declared_types)
            found = await parsing(request.sql, lambda: plan_claim(request.sql, plans.table.map.schema, len(types))), types
            plans.store(plans.rewrites, key, found)
        claim, request.parameters.types = found
        request.check_parameter_count()
        request.reused = True
        return claim

    async def _limit(self, claim: Claim) -> int:
        if isinstance(claim.limit, int):
            return claim.limit
        [(value,)] = await self._rows(self._derive(claim.limit, []), 1)
        return int(value) if value else sys.maxsize

    async def _lock(self, claim: Claim, limit: int) -> list[Identity]:
        """Try the candidates in their order, never more at once than are still needed."""
        locked: list[Identity] = []
        tried: set[Identity] = set()
        window = limit + _SPARE_CANDIDATES
        while len(locked) < limit:
            listing = self._derive(claim.candidates_sql, [b"%d" % min(window, sys.maxsize)])
            found = await self._rows(listing, claim.identity_columns)
            untried = [row for row in dict.fromkeys(found) if row not in tried]
            tried.update(untried)
            while untried and len(locked) < limit:
                needed = limit - len(locked)
                locking = self._derive(claim.lock_sql, _arrays(claim, untried[:needed]))
                locked += set(await self._rows(locking, claim.identity_columns))
                del untried[:needed]
            if len(found) < window:
                break
            window *= 4
        return locked

    def _derive(self, sql: bytes, values: Sequence[bytes], keeps_formats: bool = False) -> Request:
        """With further parameters in text format, whose types the server infers."""
        request = self._request.derive(sql, keeps_formats=keeps_formats)
        request.parameters.values += values
        request.parameters.formats += bytes(2 * len(values))
        request.declared_types = request.parameters.types = (*request.declared_types, *[0] * len(values))
        return request

    async def _rows(self, request: Request, columns: int) -> list[Identity]:
        """The last columns of each row."""
        portal = await self._read(request)
        found = []
        while rows := await portal.take():
            for row in rows:
                values: list[bytes | None] = []
                wire.read_values(row, 0, values)
                found.append(tuple(value or b"" for value in values[-columns:]))
        return found


def _arrays(claim: Claim, rows: Sequence[Identity]) -> list[bytes]:
    """An array literal per column."""
    return [_array_literal(row[column] for row in rows) for column in range(claim.identity_columns)]


def _array_literal(values: Iterable[bytes]) -> bytes:
    escaped = [value.replace(b"\\", b"\\\\").replace(b'"', b'\\"') for value in values]
    return b"{%s}" % b",".join(b'"%s"' % value for value in escaped)
