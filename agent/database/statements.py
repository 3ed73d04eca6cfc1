"""Runs one planned statement for a session: on one server, on several, or in the router."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from time import monotonic
from typing import Final, NamedTuple

from agent.database import computed_settings, copying, reference_reads, routes, schema_statements
from agent.database.claims import ClaimRows
from agent.database.copy_out import copy_out
from agent.database.cross_shard import CrossShard
from agent.database.cursors import Cursor, JoinedPortal
from agent.database.inserts import Insert
from agent.database.notifications import Notifications, Subscriber
from agent.database.plan_cache import parsing
from agent.database.postgres import wire
from agent.database.postgres.connection import ServerConnection
from agent.database.requests import Request
from agent.database.snapshot import take_dump_snapshots
from agent.database.sql import plan as kinds
from agent.database.sql.create_as import split_create_as
from agent.database.sql.errors import TOO_MANY_CONNECTIONS, SqlError
from agent.database.sql.id_columns import duplicate_id_query, may_have_gained_duplicates
from agent.database.sql.parameters import with_parameters
from agent.database.sql.plan import QUERY, Arguments, StatementPlan
from agent.database.sql.reference_locks import plan_listing
from agent.database.sql.shard_map import Schema
from agent.database.transaction import ServerFull, Transaction

_POLL_S: Final = 0.1
_LOCKS: Final = StatementPlan(QUERY)
_LOCKS.writes = True
_KEYS_PER_STATEMENT: Final = 500
Key = tuple[bytes, ...]


async def lock_on_home(transaction: Transaction, server: ServerConnection, request: Request) -> None:
    """Take a query's locks on reference rows on the home shard, following the plans of `agent.database.sql.reference_locks`.

    Lock the reference rows that the request will lock on `server`. After a wait it may join other rows, so they are listed again.
    """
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


class Local(NamedTuple):
    """A statement that the router executes, and that returns no rows."""

    plan: StatementPlan
    sql: bytes


class OnServer(NamedTuple):
    server: ServerConnection
    request: Request


Placed = OnServer | JoinedPortal | Local
"""A statement that is ready to run."""


class Executor:
    def __init__(self, transaction: Transaction, notifications: Notifications, subscriber: Subscriber) -> None:
        self._transaction = transaction
        self._notifications = notifications
        self._subscriber = subscriber

    async def with_current_map[T](self, attempt: Callable[[], Awaitable[T]], has_turn: bool = False) -> T:
        """Plan and route again if the map changed meanwhile. A transaction that has done nothing yet also waits for an operation.

        It waits for that, and for room on a full server, without holding connections.
        """
        transaction = self._transaction
        unused = not transaction.servers
        deadline = monotonic() + transaction.backends.config.queue_timeout
        while True:
            try:
                return await attempt()
            except routes.Outdated:
                continue
            except ServerFull:
                if monotonic() > deadline:
                    raise
                if unused:
                    await transaction.leave()
                if unused and not has_turn:
                    async with self._turn(deadline):
                        return await self.with_current_map(attempt, has_turn=True)
                async with transaction.interruptible():
                    await asyncio.sleep(random.uniform(0.0, _POLL_S))
            except routes.Blocked:
                if not unused or monotonic() > deadline:
                    raise
                await transaction.leave()
                await asyncio.sleep(_POLL_S)
                (await transaction.borrow(refresh=True)).release()

    @asynccontextmanager
    async def _turn(self, deadline: float) -> AsyncIterator[None]:
        """Statements that all retried at once would fill the server again."""
        lock = self._transaction.account.full_server_lock
        try:
            async with self._transaction.interruptible(), asyncio.timeout(deadline - monotonic()):
                await lock.acquire()
        except TimeoutError:
            raise SqlError(TOO_MANY_CONNECTIONS, "timed out waiting for a second connection to a shard") from None
        try:
            yield
        finally:
            lock.release()

    async def refresh_if_unknown(self, plan: StatementPlan) -> None:
        """Another router may have just created a table. Otherwise it is temporary or missing, which the home shard knows."""
        transaction = self._transaction
        table = transaction.plans.table
        if plan.unknown and transaction.pending.plans is None and transaction.client.status != wire.FAILED:
            version = table.schema_version
            (await transaction.borrow(refresh=True)).release()
            if version != table.schema_version:
                raise routes.Outdated

    async def place(self, plan: StatementPlan, arguments: Arguments, request: Request, standalone: bool = False) -> Placed:
        """Decide where a statement runs, and prepare that."""
        transaction = self._transaction
        if plan.kind == kinds.FETCH:
            transaction.may_unpin |= plan.may_unpin
            transaction.commit_order.note_activity()  # a cursor locks its rows as it returns them
            server = await self.cursor_server(plan.name.encode()) or await transaction.any_server()
            if plan.tag == "CLOSE CURSOR":
                transaction.portals.pop(plan.name.encode(), None)
                transaction.pins.cursors.pop(plan.name.encode(), None)
            return OnServer(server, request)
        await self.refresh_if_unknown(plan)
        original_sql = request.sql
        request.sql = plan.replacement or original_sql
        if plan.kind > kinds.FETCH:
            return Local(plan, request.sql)
        target = await routes.route(transaction, plan, arguments, standalone)
        if isinstance(target, ServerConnection):
            placed = OnServer(target, request)
            if plan.locks_references and target.shard != transaction.plans.table.home:
                await lock_on_home(transaction, target, request)
            is_whole_transaction = standalone and transaction.client.status == wire.IDLE and len(transaction.servers) == 1
            if plan.writes_references or not is_whole_transaction:
                await reference_reads.remember(transaction, plan, target, request)
        else:
            if plan.inserts and plan.generates_key:
                request.sql = original_sql  # the rows go wherever their default keys belong
            spread = await self._place_across(plan, arguments, request, target)
            if isinstance(spread, JoinedPortal) and spread.server is not None:
                await routes.before(transaction, plan, spread.server)
                await computed_settings.remember(transaction, plan, arguments, spread.server)
            elif isinstance(spread, JoinedPortal):
                await routes.before_spread(transaction, plan, arguments)
            if not isinstance(spread, OnServer):
                return spread
            placed = spread
        await routes.before(transaction, plan, placed.server)
        await computed_settings.remember(transaction, plan, arguments, placed.server)
        if plan.kind == kinds.DECLARE:
            transaction.portals[plan.name.encode()] = placed.server
            if plan.pin:
                transaction.pins.cursors[plan.name.encode()] = placed.server.shard
        return placed

    async def _place_across(self, plan: StatementPlan, arguments: Arguments, request: Request, shards: list[str]) -> Placed:
        """Choose the strategy for a statement that needs the rows of several shards."""
        transaction = self._transaction
        if plan.inserts:
            return JoinedPortal(Insert(transaction, plan, request, self._read).run)
        if plan.copies and plan.scatters:
            return Local(plan, request.sql)
        if plan.replaceable and not plan.replacement:
            sql, parameters = with_parameters(request.sql, plan.replaceable)
            request = Request(sql, parameters, declared_types=parameters.types)
        if plan.claims:
            return JoinedPortal(ClaimRows(transaction, plan, request, self._read).run)
        prepared = await CrossShard(transaction, plan, arguments, request, shards).prepare()
        return prepared if isinstance(prepared, JoinedPortal) else OnServer(*prepared)

    async def cursor_server(self, name: bytes) -> ServerConnection | None:
        """The server that has a cursor or portal of this name, if one does."""
        transaction = self._transaction
        portal = transaction.portals.get(name)
        server = getattr(portal, "target", portal)
        if isinstance(server, ServerConnection):
            return server
        if name in transaction.pins.cursors:
            return await transaction.join(transaction.pins.cursors[name])
        return None

    async def _read(self, request: Request) -> JoinedPortal:
        """Run a query that the router has written."""

        async def attempt() -> Placed:
            return await self.place(await self._transaction.plans.plan(request.sql), request.parameters, request)

        placed = await self.with_current_map(attempt)
        assert not isinstance(placed, Local)
        return placed if isinstance(placed, JoinedPortal) else self.buffered(placed)

    def buffered(self, placed: OnServer) -> JoinedPortal:
        async def start() -> list[Cursor]:
            return [await Cursor.open(self._transaction, *placed)]

        return JoinedPortal(start)

    async def run_locally(self, plan: StatementPlan, sql: bytes) -> None:
        transaction, client = self._transaction, self._transaction.client
        tag = plan.tag.encode()
        match plan.kind:
            case kinds.EMPTY:
                client.send(wire.message(b"I"))
                return
            case kinds.QUERY:
                await copy_out(transaction, plan, sql, sorted(set(transaction.plans.table.owners)))
                return
            case kinds.COPY_IN:
                tag = await self.with_current_map(partial(self._copy_in, sql))
            case kinds.SCHEMA_CHANGE:
                tag = await self._change_schema(sql)
                await self._after_code(plan)
            case kinds.MAINTENANCE:
                tag = await schema_statements.maintain(transaction, sql)
            case kinds.LOCK:
                await schema_statements.lock_tables(transaction, sql)
            case kinds.LISTEN | kinds.UNLISTEN:
                transaction.pending = transaction.pending._replace(actions=(*transaction.pending.actions, partial(self._listen, plan)))
            case kinds.DISCARD:
                await self._discard()
            case kinds.DEALLOCATE:
                await self._deallocate(plan, sql)
            case _:
                tag = await self._control(plan, sql)
        client.send(wire.message(b"C", tag + b"\0"))

    async def _change_schema(self, sql: bytes) -> bytes:
        """Returns the command tag."""
        transaction = self._transaction
        before = transaction.plans.table.map.schema
        parts = split_create_as(sql, before)
        if parts is None:
            tag = await schema_statements.change_schema(transaction, sql)
            await self._check_new_primary_keys(before)
            return tag
        await schema_statements.change_schema(transaction, parts.create)
        portal = await self._read(Request(parts.fill))
        rows = sum(cursor.row_count for cursor in await portal.cursors())
        home = await transaction.join(transaction.backends.table.home)
        await routes.after(transaction, await transaction.plans.plan(parts.fill), Arguments(), home)
        return b"SELECT %d" % rows

    async def _check_new_primary_keys(self, before: Schema) -> None:
        """A shard's index compares ids only within a shard key, so look for other duplicates among the existing rows."""
        for name, table in self._transaction.plans.table.map.schema.tables.items():
            old = before.tables.get(name)
            if old is not None and may_have_gained_duplicates(old, table):
                duplicates = await self._read(Request(duplicate_id_query(name, table)))
                if await duplicates.take():
                    raise SqlError("23505", f'could not create the primary key of "{name}": {table.primary_key[0]} has duplicate values')

    async def _copy_in(self, sql: bytes) -> bytes:
        return await copying.copy_in(self._transaction, await self._transaction.plans.plan(sql), sql)

    async def _after_code(self, plan: StatementPlan) -> None:
        """A DO block that changes the schema can also leave state in the session."""
        transaction = self._transaction
        if not (plan.pin or plan.settings):
            return
        for server in transaction.servers:
            if server.shard == transaction.backends.table.home:
                await routes.before(transaction, plan, server)
                await routes.after(transaction, plan, Arguments(), server)
            else:
                server.reusable = False

    async def _control(self, plan: StatementPlan, sql: bytes) -> bytes:
        transaction = self._transaction
        transaction.may_unpin |= plan.may_unpin
        tag = await transaction.control(plan, sql)
        dumps = transaction.settings.application == "pg_dump" and plan.name == "transaction" and b"READ ONLY" in sql
        if dumps and transaction.plans.table.map.schema.distributed:
            await take_dump_snapshots(transaction)
        return tag.encode()

    async def _listen(self, plan: StatementPlan) -> None:
        if plan.kind == kinds.LISTEN:
            await self._notifications.listen(plan.name, self._subscriber)
        else:
            self._notifications.unlisten(plan.name, self._subscriber)

    async def _discard(self) -> None:
        transaction, client = self._transaction, self._transaction.client
        if client.status != wire.IDLE or transaction.servers:
            raise SqlError("25001", "DISCARD ALL cannot run inside a transaction block")
        for server in await transaction.join_all(list(transaction.pins.pools)):
            await server.query(b"DISCARD ALL")  # closing it would release its locks only later
        transaction.pins.close()
        transaction.release()
        self._notifications.unlisten("", self._subscriber)
        transaction.settings.discard()
        client.settings = transaction.settings.sql()
        client.last_values.clear()
        client.statements.clear()
        transaction.report((await transaction.any_server()).parameters)

    async def _deallocate(self, plan: StatementPlan, sql: bytes) -> None:
        """The name may also be that of a statement from SQL's PREPARE, which is on the pinned home connection."""
        transaction, statements = self._transaction, self._transaction.client.statements
        home = transaction.backends.table.home
        if not plan.name:
            statements.clear()
        elif statements.pop(plan.name.encode(), None) is not None:
            return
        if home in transaction.pins.pools:
            server = await transaction.join(home)
            server.prepared.clear()
            await server.execute(sql)
        elif plan.name:
            raise SqlError("26000", f'prepared statement "{plan.name}" does not exist')
