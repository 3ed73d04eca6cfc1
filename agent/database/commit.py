"""Commits a transaction on its shards, with two-phase commit if several have written.

The deciding shard inserts a decision row, the others prepare, and the deciding shard's commit settles the outcome.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from typing import TypeVar

from agent.core.sql.errors import CONNECTION_FAILURE, SqlError
from agent.core.sql.quoting import literal
from agent.core.sql.two_phase import ALREADY_FINISHED, needs_prepared_transactions, prepared_name
from agent.runtime.postgres import wire
from agent.runtime.postgres.connection import ServerConnection

T = TypeVar("T")


async def together(work: Iterable[Awaitable[T]]) -> list[T]:
    """Run all to their end, so that no connection is left in mid-exchange, then raise the first error."""
    pending = list(work)
    if len(pending) == 1:
        return [await pending[0]]
    results = await asyncio.gather(*pending, return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result
    return [result for result in results if not isinstance(result, BaseException)]


async def writers_among(servers: list[ServerConnection]) -> list[ServerConnection]:
    """The servers that have changed or locked rows. Asks them only if several may have."""
    writers = [server for server in servers if server.has_written]
    if len(writers) > 1:
        ids = await together(server.execute(b"SELECT pg_catalog.pg_current_xact_id_if_assigned()") for server in writers)
        writers = [server for server, found in zip(writers, ids, strict=True) if found]
    return writers


async def unable_to_prepare(servers: list[ServerConnection]) -> str:
    """A shard on which max_prepared_transactions is 0, if there is one."""
    for server in servers:
        if server.can_prepare is None:
            server.can_prepare = await server.execute(b"SHOW max_prepared_transactions") != b"0"
    return next((server.shard for server in servers if not server.can_prepare), "")


class Commit:
    """`servers` are in the order in which they joined. They finish in reverse, so that the earliest locks are held longest."""

    def __init__(self, servers: list[ServerConnection], database_id: str) -> None:
        self.warnings: list[str] = []
        self.finished: tuple[str, str] | None = None
        """The shard and id of a decision row that is no longer needed."""
        self._servers = servers[::-1]
        self._database_id = database_id
        self._incomplete = False

    async def run(self, decider: str, replayable: bool, resets_role: bool) -> None:
        """`decider` must not prepare. A `replayable` transaction has changed only the schema elsewhere, which its log can repeat."""
        writers = await writers_among(self._servers)
        writers.sort(key=lambda server: server.shard != decider)
        rest = [server for server in self._servers if server not in writers]
        if len(writers) > 1 and not (shard := await unable_to_prepare(writers)):
            await self._two_phase(writers[0], writers[1:], resets_role)
        elif len(writers) > 1 and not replayable:
            raise needs_prepared_transactions(shard)
        elif writers:
            await writers[0].query(b"COMMIT")
            await together(self._after_decision(server, b"COMMIT") for server in writers[1:])
        with suppress(*[SqlError] * bool(writers)):
            await together(server.query(b"COMMIT") for server in rest)

    async def _two_phase(self, decider: ServerConnection, others: list[ServerConnection], resets_role: bool) -> None:
        decision = secrets.token_hex(16)
        names = {server: literal(prepared_name(self._database_id, decider.shard, decision, server.shard)).encode() for server in others}
        prepared: list[ServerConnection] = []

        async def prepare(server: ServerConnection) -> bytes | None:
            # Only the login that prepared a transaction can finish it. BEGIN turns an implicit transaction into a block.
            role = b"SET CONSTRAINTS ALL IMMEDIATE; RESET ROLE; RESET SESSION AUTHORIZATION;" * resets_role
            if server.status == wire.IDLE or not server.synced:
                await server.query(b"BEGIN")
            server.settings = None if resets_role else server.settings
            notifications = await server.query(b"SELECT pilotfish.take_notifications(); %s PREPARE TRANSACTION %s" % (role, names[server]))
            prepared.append(server)
            return notifications

        committing = False
        try:
            await decider.execute(f"SELECT pilotfish.decide({literal(decision)})".encode())
            queued = await together(prepare(server) for server in others)
            committing = not decider.closed
            await decider.query(b"COMMIT")
        except SqlError as error:
            if not (committing and error.sqlstate == CONNECTION_FAILURE):  # otherwise only the decision row knows the outcome
                with suppress(SqlError):
                    await together(server.query(b"ROLLBACK PREPARED " + names[server]) for server in prepared)
            raise
        for server in others:
            await self._after_decision(server, b"COMMIT PREPARED " + names[server])
        self.finished = None if self._incomplete else (decider.shard, decision)
        for notifications in filter(None, queued):
            await self._after_decision(decider, notifications)

    async def _after_decision(self, server: ServerConnection, sql: bytes) -> None:
        try:
            await server.query(sql)
        except SqlError as error:
            self._incomplete = True
            if error.sqlstate not in ALREADY_FINISHED:
                self.warnings.append(f'the transaction has committed, but shard "{server.shard}" will apply it later: {error.message}')
