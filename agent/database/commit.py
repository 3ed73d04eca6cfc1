"""Commits a transaction on its shards, with two-phase commit if several have written.

The deciding shard inserts a decision row, the others prepare, and the deciding shard's commit settles the outcome. No shard releases a
lock before every writer has prepared. `agent.database.commit_order` relies on that.

The deciding shard is the one that cannot prepare, after NOTIFY or a temporary table, or else the last to join.
"""

import asyncio
import time
from collections.abc import Awaitable, Collection, Iterable
from contextlib import suppress
from typing import Final

from agent.database.postgres import wire
from agent.database.postgres.connection import ServerConnection
from agent.database.sql import two_phase
from agent.database.sql.errors import CONNECTION_FAILURE, SqlError
from agent.database.sql.quoting import render
from agent.database.sql.shard_map import ShardMap

ROLE_SETTINGS: Final = ("session_authorization", "role")
_RESET_ROLE: Final = "RESET ROLE; RESET SESSION AUTHORIZATION;"
_RESET_ROLE_LOCALLY: Final = "SET LOCAL role TO DEFAULT; SET LOCAL SESSION AUTHORIZATION DEFAULT;"


async def together[T](work: Iterable[Awaitable[T]]) -> list[T]:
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
    """The servers that have changed or locked rows. Queries them only if several may have."""
    candidates = [server for server in servers if server.has_written]
    if len(candidates) <= 1:
        return candidates
    query = b"SELECT pg_catalog.pg_current_xact_id_if_assigned()"
    transaction_ids = await together(server.execute(query) for server in candidates)
    return [server for server, assigned in zip(candidates, transaction_ids, strict=True) if assigned]


async def unable_to_prepare(servers: list[ServerConnection]) -> str:
    """A shard on which max_prepared_transactions is 0, if there is one."""
    for server in servers:
        if server.can_prepare is None:
            server.can_prepare = await server.execute(b"SHOW max_prepared_transactions") != b"0"
        if not server.can_prepare:
            return server.shard
    return ""


class Commit:
    """One commit. `servers` are in the order in which they joined.

    They finish in reverse, so that a client waiting for the transaction's first lock rarely finds another part still prepared.
    With `resets_role`, the session may have changed its role. On `role_changers`, code may have done so.
    """

    def __init__(
        self, servers: list[ServerConnection], shard_map: ShardMap, resets_role: bool, role_changers: Collection[ServerConnection] = ()
    ) -> None:
        self.warnings: list[str] = []
        self.finished: list[tuple[str, str]] = []
        """The shards and the id of a two-phase commit that is complete on all of them."""
        self.roles: dict[tuple[ServerConnection, str], bytes | None] = {}
        """The session's `ROLE_SETTINGS` on those of the `role_changers` where the commit has reset them."""
        self._role_changers = role_changers
        self._servers = servers[::-1]
        self._map = shard_map
        self._resets_role = resets_role
        self._decision = ""
        self._receipt_sql = ""
        self._prepared: list[tuple[ServerConnection, bytes]] = []
        self._notifications: list[bytes] = []
        self._incomplete = False

    async def run(self, decider: str, replayable: bool) -> None:
        """Commit, or raise the error that prevented it.

        The shard `decider` must not prepare. A `replayable` transaction has changed only the schema elsewhere, which its log can repeat.
        """
        writers = await writers_among(self._servers)
        writers.sort(key=lambda server: server.shard != decider)
        readers = [server for server in self._servers if server not in writers]
        if writers:
            await self._commit_writers(writers, replayable)
        try:
            await together(server.query(b"COMMIT") for server in readers)
        except SqlError:
            if not writers:  # otherwise the writes have already committed
                raise

    async def _commit_writers(self, writers: list[ServerConnection], replayable: bool) -> None:
        decider, *others = writers
        if others:
            unable = await unable_to_prepare(writers)
            if not unable:
                await self._decide(decider, others)
                await self._complete(decider, others)
                return
            if not replayable:
                raise two_phase.needs_prepared_transactions(unable)
        await decider.query(b"COMMIT")
        await together(self._after_decision(server, b"COMMIT") for server in others)

    async def _decide(self, decider: ServerConnection, others: list[ServerConnection]) -> None:
        """Prepare the other shards, then commit the deciding one."""
        lock_holders = [server.shard for server in self._servers if server.has_written]
        self._decision = two_phase.new_decision(self._map, lock_holders)
        writers = [server.shard for server in (decider, *others)]
        receipt = two_phase.receipt_call(self._decision, writers, time.time())
        decide_sql = render(t"SELECT pilotfish.decide({self._decision}), {receipt:q}")
        self._receipt_sql = render(t"SELECT {receipt:q};")

        commit_sent = False
        try:
            await decider.execute(decide_sql.encode())
            await together(self._prepare(server, decider.shard) for server in others)
            commit_sent = not decider.closed
            await decider.query(b"COMMIT")
        except SqlError as error:
            # If the reply to COMMIT was lost, only the decision row has the outcome, and recovery reads it.
            outcome_unknown = commit_sent and error.sqlstate == CONNECTION_FAILURE
            if not outcome_unknown:
                with suppress(SqlError):
                    await together(server.query(b"ROLLBACK PREPARED " + name) for server, name in self._prepared)
            raise

    async def _prepare(self, server: ServerConnection, decider: str) -> None:
        if server.status == wire.IDLE or not server.synced:
            await server.query(b"BEGIN")  # turns an implicit transaction into a block
        sql = f"{self._receipt_sql} SELECT pilotfish.take_notifications();"
        reads_role = server in self._role_changers
        if self._resets_role:  # only the role that prepared a transaction can finish it
            sql += "SET CONSTRAINTS ALL IMMEDIATE;" + (_RESET_ROLE_LOCALLY if reads_role else _RESET_ROLE)
            server.settings = None
        name = two_phase.prepared_name(self._map.id, decider, self._decision, server.shard)
        notifications = await server.query((sql + render(t" PREPARE TRANSACTION {name}")).encode())
        self._prepared.append((server, render(t"{name}").encode()))
        if notifications:
            self._notifications.append(notifications)
        if self._resets_role and reads_role:
            for setting in ROLE_SETTINGS:
                self.roles[server, setting] = await server.query(f"SHOW {setting}".encode())
            await server.query(_RESET_ROLE.encode())

    async def _complete(self, decider: ServerConnection, others: list[ServerConnection]) -> None:
        """Commit the prepared parts, then send the notifications that they queued."""
        names = dict(self._prepared)
        for server in others:
            await self._after_decision(server, b"COMMIT PREPARED " + names[server])
        if not self._incomplete:
            self.finished = [(server.shard, self._decision) for server in (decider, *others)]
        for notifications in self._notifications:
            await self._after_decision(decider, notifications)

    async def _after_decision(self, server: ServerConnection, sql: bytes) -> None:
        """Run a step that can no longer fail the transaction."""
        try:
            await server.query(sql)
        except SqlError as error:
            self._incomplete = True
            if error.sqlstate not in two_phase.ALREADY_FINISHED:
                self.warnings.append(f'the transaction has committed, but shard "{server.shard}" will apply it later: {error.message}')
