"""Handles a client's messages one at a time. `ClientConnection` bypasses this for the statements that it can relay."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from agent.database import admission, requests, routes
from agent.database.backends import Account, Backends
from agent.database.client import ClientConnection, parse_key
from agent.database.commit import together
from agent.database.commit_gate import CommitGate
from agent.database.cursors import JoinedPortal
from agent.database.notifications import Notifications
from agent.database.pins import Pins
from agent.database.plan_cache import split_statements
from agent.database.postgres import wire
from agent.database.postgres.connect import cancel
from agent.database.postgres.connection import ServerConnection
from agent.database.requests import Request
from agent.database.routing import Statement
from agent.database.session_settings import SessionSettings
from agent.database.sql import errors
from agent.database.sql import plan as kinds
from agent.database.sql.errors import SqlError
from agent.database.sql.plan import Arguments, StatementPlan
from agent.database.sql.type_oids import FIRST_USER_OID
from agent.database.sql.user_names import with_user_names
from agent.database.statements import Executor, Local, OnServer, Placed
from agent.database.transaction import Transaction

_NAMES_MAX: Final = 10_000
_NOTIFICATION_BYTES_MAX: Final = 16 * 1024 * 1024
_LENGTH_MAX: Final = 1 << 30
"""Of a message, as in PostgreSQL. One that is too large only for the router fails its statement, and not the connection."""
_MESSAGES_PER_TURN: Final = 64
# Replies to messages that the router adds to a request.
_PREPARE_REPLIES: Final = b"13"
_EXTENDED_REPLIES: Final = b"123n"
_CLOSE_OWN_PORTAL: Final = wire.message(b"C", b"Ppilotfish\0")
_RUN_OWN_PORTAL: Final = wire.message(b"D", b"Ppilotfish\0") + wire.message(b"E", b"pilotfish" + bytes(5))
_ALLOWED_AFTER_FAILURE: Final = (kinds.COMMIT, kinds.ROLLBACK, kinds.ROLLBACK_TO, kinds.EMPTY)
_ROW_LIMIT_BYTES: Final = 4


@dataclass(slots=True)
class _Portal:
    target: ServerConnection | JoinedPortal
    plan: StatementPlan
    arguments: Arguments
    executed: bool = False


class Session:
    """The server side of PostgreSQL's protocol for one client.

    `run` reads a message and calls its handler. A simple query, or a Bind, gets a plan and has the `Executor` place it: on one server,
    whose replies are streamed to the client; on several, behind a `JoinedPortal`; or in the router itself. An error goes to the client and
    fails the `Transaction`. Each request ends in `_ready`, which commits an implicit transaction and decides whether `ClientConnection` may
    relay the next one without the session.
    """

    def __init__(
        self,
        client: ClientConnection,
        backends: Backends,
        gate: CommitGate,
        account: Account,
        settings: SessionSettings,
        notifications: Notifications,
    ) -> None:
        self.client = client
        self.transaction = Transaction(client, backends, gate, account, settings, Pins(backends, account, self.disconnect))
        self._executor = Executor(self.transaction, notifications, self)
        self._notifications = notifications
        self._undelivered = bytearray()
        self._backends = backends
        self._table = backends.table
        self._settings = settings
        self._canceled = False
        self._in_request = True
        self._handlers: dict[bytes, Callable[[bytes], Awaitable[None]]] = {
            b"Q": self._query,
            b"P": self._parse,
            b"B": self._bind,
            b"D": self._describe,
            b"E": self._execute,
            b"C": self._close,
            b"F": self._function_call,
        }
        client.pools = account.pools
        client.settings = settings.sql()

    async def run(self) -> None:
        """Serve until the client leaves. Raises SqlError on a protocol violation."""
        client = self.client
        skipping = False  # after an error, the extended protocol discards messages until Sync
        await self._ready()
        while True:
            for _ in range(_MESSAGES_PER_TURN):
                kind, size = await client.read_header(_LENGTH_MAX)
                is_handled = kind in self._handlers and not skipping
                is_large = size > admission.UNCOUNTED_BYTES_MAX
                body = b"" if is_large else await client.read(size)
                self._canceled = False
                self._in_request = True
                self.transaction.take_over()
                if kind == b"X":
                    return
                if kind not in self._handlers and kind not in b"SHdcf":
                    raise wire.malformed(f"unknown type {kind[0]}")
                if is_handled:
                    skipping = not await self._attempt(self._handle_large(kind, size) if is_large else self._handlers[kind](body))
                elif is_large:
                    await client.discard(size)
                if kind in self._handlers and not is_handled:
                    continue
                if kind in b"SQF":
                    skipping = False
                    await self._ready()
            await asyncio.sleep(0)

    async def _handle_large(self, kind: bytes, size: int) -> None:
        body, claim = await admission.read_large(self.client, kind, size, self._backends.config.queue_timeout)
        try:
            await self._handlers[kind](body)
        finally:
            claim.release()

    def is_idle(self) -> bool:
        return not self._in_request and self.client.active is None and self.client.status == wire.IDLE

    async def cancel(self) -> None:
        servers = (self.client.active, *self.transaction.servers)
        busy = {server for server in servers if server is not None and server.is_busy()}
        self._canceled = self.client.active is None
        self.transaction.interrupt_waits()
        await together(cancel(server, self._backends.config.connect_timeout) for server in busy)

    def close(self) -> None:
        if self.client.active is not None:
            self.client.active.close()
        self._notifications.unlisten("", self)
        self.transaction.pins.close()
        self.transaction.take_over()
        self.transaction.release()

    def notify(self, message: bytes) -> None:
        """As PostgreSQL does, deliver notifications only between transactions."""
        self._undelivered += message
        if len(self._undelivered) + self.client.transport.get_write_buffer_size() > _NOTIFICATION_BYTES_MAX:
            self.client.transport.abort()
        elif self.is_idle():
            self._deliver_notifications()

    def _deliver_notifications(self) -> None:
        self.client.write(bytes(self._undelivered))
        self._undelivered.clear()

    def disconnect(self, reason: str) -> None:
        if self.client.active is None:  # otherwise it could split a row
            self.client.write(wire.error_response(SqlError(errors.CONNECTION_FAILURE, reason), "FATAL"))
        self.client.close()

    async def _attempt(self, work: Awaitable[None]) -> bool:
        """Run a message's handler, and return whether it succeeded. An error goes to the client and fails the transaction."""
        try:
            await work
        except SqlError as error:
            if error.sqlstate == errors.PROTOCOL_VIOLATION and not error.fields:
                raise
            if error.sqlstate == errors.INVALID_PASSWORD and error.fields.get("V") != "ERROR":
                self.transaction.account.verified_at = -1e9
                # Closing the connection makes the application's pool log in again, with its new password.
                raise SqlError(errors.CONNECTION_FAILURE, f"the session's password is no longer valid: {error.message}") from None
            if error.sqlstate == errors.UNSUPPORTED:
                self._table.stats.refused += 1
            elif error.sqlstate in (errors.CANNOT_CONNECT, errors.CONNECTION_FAILURE):
                self._table.stats.unavailable += 1
            explained = self.transaction.explain_error(error)
            self.client.send(wire.error_response(with_user_names(explained, self._table.map.schema)))
            await self.transaction.fail()
            return False
        return True

    async def _ready(self) -> None:
        client = self.client
        await self._attempt(self.transaction.sync())
        if self._undelivered and client.status == wire.IDLE:
            self._deliver_notifications()
        client.write(wire.ready(client.status))
        self._in_request = False
        client.may_relay = not (client.buffer or self._settings.max_lag_s or self._notifications.is_listening(self))

    def _check_not_failed(self, plan: StatementPlan | None = None) -> None:
        is_allowed = plan is not None and plan.kind in _ALLOWED_AFTER_FAILURE
        if self.client.status == wire.FAILED and not is_allowed:
            raise SqlError("25P02", "current transaction is aborted, commands ignored until end of transaction block")

    def _check_not_canceled(self) -> None:
        if self._canceled:
            raise SqlError(errors.CANCELED, "canceling statement due to user request")

    async def _stream(self, server: ServerConnection, request: bytes, replies: int, hidden: bytes = _PREPARE_REPLIES) -> None:
        """Send a request and stream its replies to the client. With 0 `replies`, the request ends in ReadyForQuery."""
        self._check_not_canceled()
        self.client.set_active(server)
        try:
            await server.send(request + wire.FLUSH if replies else request, replies, self.client, hidden)
        finally:
            self.client.set_active(None)
        server.result()

    async def _query(self, body: bytes) -> None:
        text, end = wire.read_string(body, 0)
        if end != len(body):
            raise wire.malformed("bytes follow the query")
        statements = await split_statements(text)
        for sql in statements:
            await self._simple_statement(sql, len(statements) == 1)

    async def _simple_statement(self, sql: bytes, standalone: bool) -> None:
        transaction = self.transaction

        async def attempt() -> tuple[StatementPlan, Arguments, Placed]:
            plan, arguments = await transaction.plans.plan_with_literals(sql)
            self._check_not_failed(plan)
            return plan, arguments, await self._executor.place(plan, arguments, Request(sql), standalone)

        plan, arguments, placed = await self._executor.with_current_map(attempt)
        if isinstance(placed, Local):
            await self._executor.run_locally(*placed)
        elif isinstance(placed, JoinedPortal):
            description = (await placed.cursors())[0].description
            self.client.send(wire.message(b"T", description) if description else b"")
            await self._run_portal(_Portal(placed, plan, arguments), b"")
        else:
            await self._run_on_server(placed, may_commit=standalone and self._may_commit(plan))
            await routes.after(transaction, plan, arguments, placed.server)

    async def _run_on_server(self, placed: OnServer, may_commit: bool) -> None:
        """Stream the result of a simple query. It has parameters only if the router has added some."""
        server, request = placed
        await requests.conversions(self.transaction, server)
        if request.parameters.values:
            messages, name = await requests.bind(self.transaction, server, b"pilotfish", request)
            await self._stream(server, _CLOSE_OWN_PORTAL + messages + _RUN_OWN_PORTAL, 3, _EXTENDED_REPLIES)
            server.prepared.add(name)
        elif may_commit:
            await self._stream(server, server.complete_request(request.sql), 0, _EXTENDED_REPLIES)
        else:
            await self._stream(server, wire.execute(request.sql), 3, _EXTENDED_REPLIES)

    def _may_commit(self, plan: StatementPlan) -> bool:
        """Whether the server may end an implicit transaction together with the statement."""
        return self.transaction.is_plain and not (plan.writes_references or plan.sets_sequences or plan.settings)

    async def _parse(self, body: bytes) -> None:
        name, at = wire.read_string(body, 0)
        sql, at = wire.read_string(body, at)
        statements = self.client.statements
        if not name:
            statements.pop(name, None)
        elif name in statements:
            raise SqlError("42P05", f'prepared statement "{name.decode(errors="replace")}" already exists')
        elif len(statements) >= _NAMES_MAX:
            raise SqlError(errors.LIMIT_EXCEEDED, f"the session has {_NAMES_MAX} prepared statements", "Close some.")
        plans, message = self.transaction.plans, wire.message(b"P", body)
        statement = None if name else plans.table.unnamed_statements.get(message)
        if statement is None or statement.schema_version != plans.table.schema_version:
            statement = Statement(sql, wire.read_types(body, at), await plans.plan(sql), plans.table.schema_version)
        self._check_not_failed(statement.plan)
        if statement.plan.infers_types and statement.columns is None:
            await self._executor.with_current_map(partial(self._description, statement))
        statements[name] = statement
        if not name:
            plans.store(plans.table.unnamed_statements, message, statement)
            plans.store(plans.table.unnamed_statements, parse_key(message), statement)
        self.client.send(wire.message(b"1"))

    async def _statement(self, name: bytes) -> Statement:
        """A prepared statement, planned again if the schema has changed."""
        statement, plans = self.client.statements.get(name), self.transaction.plans
        if statement is None:
            raise SqlError("26000", f'prepared statement "{name.decode(errors="replace")}" does not exist')
        self._check_not_failed(statement.plan)
        if statement.schema_version == plans.table.schema_version:
            return statement
        current = Statement(statement.sql, statement.types, await plans.plan(statement.sql), plans.table.schema_version)
        if statement.columns is not None:
            await self._description(current)
            if name and current.columns != statement.columns:
                # Drivers recognize this routine name and prepare the statement again.
                raise SqlError(errors.UNSUPPORTED, "cached plan must not change result type", fields={"R": "RevalidateCachedQuery"})
        self.client.statements[name] = current
        return current

    async def _description(self, statement: Statement) -> bytes:
        """The reply to Describe. Records the parameter and column types."""
        transaction, plan = self.transaction, statement.plan
        if plan.kind > kinds.FETCH:
            return wire.message(b"t", bytes(2)) + wire.message(b"n")
        arguments = (plan.replacement or statement.sql, statement.declared_types)
        if plan.kind == kinds.FETCH or transaction.servers or transaction.pins.pools:
            server = await self._executor.cursor_server(plan.name.encode()) if plan.kind == kinds.FETCH else None
            server = server or await transaction.any_server(plan.needs_home or plan.prefers_home)
            statement.types, columns = await requests.describe(transaction, server, *arguments)
        else:
            lease = await transaction.borrow()
            try:
                if not set(plan.tables).isdisjoint(self._table.map.distributing):
                    raise routes.Blocked  # parsing locks the tables, which could deadlock with the copy
                statement.types, columns = await requests.describe(transaction, lease.server, *arguments)
            finally:
                with suppress(SqlError):
                    await lease.server.exchange(wire.SYNC)
                lease.release()
        statement.columns, statement.row_description = wire.read_columns(columns or bytes(2)), columns
        types = len(statement.types).to_bytes(2, "big") + b"".join(map(wire.int32, statement.types))
        return wire.message(b"t", types) + (wire.message(b"T", columns) if columns else wire.message(b"n"))

    async def _bind(self, body: bytes) -> None:
        client, transaction = self.client, self.transaction
        portal, at = wire.read_string(body, 0)
        name, at = wire.read_string(body, at)
        arguments, formats = wire.read_arguments(body, at), wire.read_result_formats(body, at)
        if len(transaction.portals) >= _NAMES_MAX:
            raise SqlError(errors.LIMIT_EXCEEDED, f"the transaction has {_NAMES_MAX} portals", "Close some.")
        if isinstance(old := transaction.portals.get(portal), _Portal) and isinstance(old.target, JoinedPortal):
            old.target.close()

        # Send the Describe, Execute and Sync that usually follow in the same round trip.
        describe = wire.message(b"D", b"P" + portal + b"\0")
        execute = wire.message(b"E", portal + bytes(5))[:-_ROW_LIMIT_BYTES]
        following = len(describe) if client.buffer.startswith(describe) else 0
        if client.buffer.startswith(execute, following):
            following += len(execute) + _ROW_LIMIT_BYTES
        standalone = client.buffer.startswith(wire.SYNC, following)

        async def attempt() -> tuple[Statement, Placed]:
            statement = await self._statement(name)
            unknown = _has_untyped_binary_key(statement, arguments) or transaction.plans.table.custom_types
            if unknown and statement.columns is None and not statement.plan.unknown:
                await self._description(statement)
            arguments.types = statement.types
            request = Request(statement.sql, arguments, formats, statement.declared_types, reused=bool(name))
            return statement, await self._executor.place(statement.plan, arguments, request, standalone)

        statement, placed = await self._executor.with_current_map(attempt)
        if isinstance(placed, OnServer) and await self._plan_row_translation(statement, placed):
            placed = self._executor.buffered(placed)
        if isinstance(placed, OnServer):
            bound = transaction.portals[portal] = _Portal(placed.server, statement.plan, arguments)
            describe = client.take(describe)
            execute = client.take(execute, _ROW_LIMIT_BYTES)
            pipelined = [message for message in (describe, execute) if message]
            await self._bind_on_server(statement, placed, portal, pipelined, standalone)
            if execute:
                await self._executed(bound)
            return
        transaction.portals[portal] = placed if isinstance(placed, Local) else _Portal(placed, statement.plan, arguments)
        if isinstance(placed, JoinedPortal):
            if statement.columns is None:
                await self._description(statement)
            placed.description = statement.row_description and wire.with_formats(statement.row_description, formats)
        client.send(wire.message(b"2"))

    async def _plan_row_translation(self, statement: Statement, placed: OnServer) -> bool:
        """Return whether the rows have binary values with type OIDs, and record whether the fast path may relay the statement."""
        found = await requests.conversions(self.transaction, placed.server)
        if found is None:
            return False
        in_rows = any(found.from_home.embeds_oids(oid) for _, oid in statement.columns or ())
        in_parameters = any(map(found.from_home.embeds_oids, statement.types)) or any(
            oid >= FIRST_USER_OID for oid in statement.declared_types
        )
        statement.portable = statement.columns is not None and not (in_rows or in_parameters)
        return in_rows and any(placed.request.result_formats)

    async def _bind_on_server(
        self, statement: Statement, placed: OnServer, portal: bytes, following: list[bytes], standalone: bool
    ) -> None:
        """Send Bind together with the client's `following` messages."""
        server, request = placed
        messages, name = await requests.bind(self.transaction, server, portal, request)
        if name and request.sql is (statement.plan.replacement or statement.sql):
            statement.server_name = name
        messages += b"".join(following)
        if standalone and self._may_commit(statement.plan):
            await self._stream(server, messages + wire.SYNC, 0, _PREPARE_REPLIES)
        else:
            await self._stream(server, messages, 1 + len(following), _PREPARE_REPLIES)
        server.prepared.add(name)

    async def _executed(self, portal: _Portal) -> None:
        if not portal.executed:
            portal.executed = True
            server = portal.target if isinstance(portal.target, ServerConnection) else portal.target.server
            await routes.after(self.transaction, portal.plan, portal.arguments, server or await self.transaction.any_server())

    async def _portal(self, name: bytes) -> _Portal | Local:
        portal = self.transaction.portals.get(name)
        self._check_not_failed(portal.plan if isinstance(portal, Local) else None)
        if isinstance(portal, _Portal | Local):
            return portal
        if (server := await self._executor.cursor_server(name)) is None:
            raise SqlError("34000", f'portal "{name.decode(errors="replace")}" does not exist')
        return _Portal(server, StatementPlan(kinds.FETCH), Arguments())

    async def _describe(self, body: bytes) -> None:
        is_statement, name = _target(body)
        if is_statement:

            async def attempt() -> bytes:
                statement = await self._statement(name)
                await self._executor.refresh_if_unknown(statement.plan)
                return await self._description(statement)

            self.client.send(await self._executor.with_current_map(attempt))
        elif isinstance(portal := await self._portal(name), Local):
            self.client.send(wire.message(b"n"))
        elif isinstance(portal.target, JoinedPortal):
            self.client.send(wire.message(b"T", portal.target.description) if portal.target.description else wire.message(b"n"))
        else:
            await self._stream(portal.target, wire.message(b"D", body), 1)

    async def _execute(self, body: bytes) -> None:
        name, _ = wire.read_string(body, 0)
        if isinstance(portal := await self._portal(name), Local):
            del self.transaction.portals[name]
            await self._executor.run_locally(*portal)
        else:
            await self._run_portal(portal, body)

    async def _run_portal(self, portal: _Portal, body: bytes) -> None:
        """`body` is that of the Execute message, if there is one."""
        self.transaction.commit_order.note_activity()  # a portal locks its rows as it returns them
        if isinstance(portal.target, ServerConnection):
            await self._stream(portal.target, wire.message(b"E", body), 1)
            await self._executed(portal)
        else:
            self._check_not_canceled()
            await portal.target.cursors()
            await self._executed(portal)
            row_limit = int.from_bytes(body[-_ROW_LIMIT_BYTES:], "big", signed=True)
            await portal.target.execute(self.transaction, max(row_limit, 0), self._check_not_canceled)

    async def _close(self, body: bytes) -> None:
        is_statement, name = _target(body)
        portal = None if is_statement else self.transaction.portals.pop(name, None)
        target = portal.target if isinstance(portal, _Portal) else portal
        if is_statement:
            self.client.statements.pop(name, None)
        elif isinstance(target, JoinedPortal):
            target.close()
        elif isinstance(target, ServerConnection):
            # Describing an empty statement yields a reply to wait for, even in a failed transaction.
            await target.exchange(wire.message(b"C", body) + wire.parse(b"", b"") + wire.message(b"D", b"S\0") + wire.FLUSH, 1)
        self.client.send(wire.message(b"3"))

    async def _function_call(self, body: bytes) -> None:
        """Drivers use this message for large objects, which are on the home shard."""
        self._check_not_failed()
        server = await self.transaction.join(self._table.home)
        server.has_written = True
        if wire.read_int32(body, 0) >= FIRST_USER_OID:
            raise errors.unsupported("the function call protocol is limited to built-in functions", "Call it with SELECT.")
        await self._stream(server, wire.message(b"F", body), 0)


def _target(body: bytes) -> tuple[bool, bytes]:
    """Whether a Describe or Close message names a statement rather than a portal, and the name."""
    if body[:1] not in (b"S", b"P"):
        raise wire.malformed("expected S or P")
    return body[:1] == b"S", wire.read_string(body, 1)[0]


def _has_untyped_binary_key(statement: Statement, arguments: Arguments) -> bool:
    indexes = (key.index for key in statement.plan.keys if 0 <= key.index < len(arguments.values))
    return any(arguments.is_binary(index) and not any(statement.types[index : index + 1]) for index in indexes)
