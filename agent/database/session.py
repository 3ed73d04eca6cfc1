"""Handles a client's messages one at a time. `ClientConnection` bypasses this for the statements that it can relay."""

import asyncio
from collections.abc import Awaitable, Callable
from hashlib import blake2b
from typing import Final, TypeVar

from agent.core.sql import errors
from agent.core.sql import plan as kinds
from agent.core.sql.copy_in import CopyIn
from agent.core.sql.errors import SqlError
from agent.core.sql.plan import Arguments, Plan
from agent.database.backends import Account, Backends
from agent.database.client import ClientConnection
from agent.database.plan_cache import parsing, split_statements
from agent.database.routing import Statement
from agent.database.session_settings import SessionSettings
from agent.database.transaction import Transaction
from agent.runtime.postgres import wire
from agent.runtime.postgres.connect import cancel
from agent.runtime.postgres.connection import ServerConnection

_NAMES_MAX: Final = 10_000
_COPY_LOOKAHEAD_BYTES: Final = 128 * 1024
_MESSAGES_PER_TURN: Final = 64
# Replies to messages that the router adds to a request.
_PREPARE_REPLIES: Final = b"13"
_EXTENDED_REPLIES: Final = b"123n"
T = TypeVar("T")


class Session:
    def __init__(self, client: ClientConnection, backends: Backends, account: Account, settings: SessionSettings) -> None:
        self.client = client
        self.transaction = Transaction(client, backends, account, settings)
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
                kind, body = await client.read_message()
                self._canceled = False
                self._in_request = True
                self.transaction.take_over()
                if kind == b"X":
                    return
                if kind in self._handlers:
                    if skipping:
                        continue
                    skipping = not await self._attempt(self._handlers[kind](body))
                elif kind not in b"SHdcf":
                    raise wire.malformed(f"unknown type {kind[0]}")
                if kind in b"SQF":
                    skipping = False
                    await self._ready()
            await asyncio.sleep(0)

    def is_idle(self) -> bool:
        return not self._in_request and self.client.active is None and self.client.status == wire.IDLE

    async def cancel(self) -> None:
        if self.client.active is None:
            self._canceled = True
        else:
            await cancel(self.client.active, self._backends.config.connect_timeout)

    async def _attempt(self, work: Awaitable[None]) -> bool:
        try:
            await work
        except SqlError as error:
            if error.sqlstate == errors.PROTOCOL_VIOLATION and not error.fields:
                raise
            self._table.stats.refused += error.sqlstate == errors.UNSUPPORTED
            self._table.stats.unavailable += error.sqlstate in (errors.CANNOT_CONNECT, errors.CONNECTION_FAILURE)
            self.client.send(wire.error_response(error))
            await self.transaction.fail()
            return False
        return True

    async def _ready(self) -> None:
        client = self.client
        await self._attempt(self.transaction.sync())
        client.write(wire.ready(client.status))
        self._in_request = False
        client.may_relay = not client.buffer and not self._settings.max_lag_s

    async def _with_current_schema(self, make: Callable[[], Awaitable[T]]) -> T:
        """Plan again with a fresh map if a name is unknown, because a migration may have just created it."""
        try:
            return await make()
        except SqlError as error:
            if error.sqlstate not in (errors.UNDEFINED_TABLE, errors.UNDEFINED_FUNCTION):
                raise
        (await self.transaction.borrow(refresh=True)).release()
        return await make()

    def _check_not_failed(self, plan: Plan | None = None) -> None:
        if self.client.status == wire.FAILED and not (plan and plan.kind in (kinds.COMMIT, kinds.ROLLBACK, kinds.ROLLBACK_TO, kinds.EMPTY)):
            raise SqlError("25P02", "current transaction is aborted, commands ignored until end of transaction block")

    async def _route(self, plan: Plan, sql: bytes, arguments: Arguments, standalone: bool) -> tuple[ServerConnection, bytes]:
        """The server for a statement, and the SQL to send it."""
        if plan.kind == kinds.FETCH:
            server = await self._cursor_server(plan)
            if plan.tag == "CLOSE CURSOR":
                self.transaction.portals.pop(plan.name.encode(), None)
            return server, sql
        sql = plan.replacement or sql
        server, cross_shard = await self.transaction.route(plan, arguments, standalone)
        if plan.kind == kinds.DECLARE:
            self.transaction.portals[plan.name.encode()] = server
        return server, await self._backends.plans.cross_shard_sql(sql) if cross_shard else sql

    async def _cursor_server(self, plan: Plan) -> ServerConnection:
        server = self.transaction.portals.get(plan.name.encode())
        return server if isinstance(server, ServerConnection) else await self.transaction.any_server()

    async def _stream(self, server: ServerConnection, request: bytes, replies: int, hidden: bytes = b"") -> None:
        """Send a request and stream its replies to the client. With 0 `replies`, the request ends in ReadyForQuery."""
        if self._canceled:
            raise SqlError(errors.CANCELED, "canceling statement due to user request")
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
        plan, arguments = await self._with_current_schema(lambda: self._backends.plans.plan_with_literals(sql))
        self._check_not_failed(plan)
        if plan.kind > kinds.FETCH:
            await self._execute_locally(plan, sql)
            return
        server, sql = await self._route(plan, sql, arguments, standalone)
        if standalone and len(self.transaction.servers) == 1:
            await self._stream(server, server.complete_request(sql), 0, _EXTENDED_REPLIES)
        else:
            await self._stream(server, wire.execute(sql), 3, _EXTENDED_REPLIES)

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
        plan = await self._with_current_schema(lambda: self._backends.plans.plan(sql))
        self._check_not_failed(plan)
        statements[name] = Statement(sql, wire.read_types(body, at), plan, self._table.schema_version)
        if not name:
            self._backends.plans.store(self._table.unnamed_statements, wire.message(b"P", body), statements[name])
        self.client.send(wire.message(b"1"))

    async def _statement(self, name: bytes) -> Statement:
        statement = self.client.statements.get(name)
        if statement is None:
            raise SqlError("26000", f'prepared statement "{name.decode(errors="replace")}" does not exist')
        self._check_not_failed(statement.plan)
        if statement.schema_version == self._table.schema_version:
            return statement
        current = Statement(statement.sql, statement.types, await self._backends.plans.plan(statement.sql), self._table.schema_version)
        if statement.columns is not None:
            await self._description(current)
            if current.columns != statement.columns:
                # Drivers recognize this routine name and prepare the statement again.
                raise SqlError(errors.UNSUPPORTED, "cached plan must not change result type", fields={"R": "RevalidateCachedQuery"})
        self.client.statements[name] = current
        return current

    async def _description(self, statement: Statement) -> bytes:
        """The reply to Describe. Records the parameter and column types."""
        if statement.plan.kind > kinds.FETCH:
            return wire.message(b"t", bytes(2)) + wire.message(b"n")
        request = wire.parse(b"", statement.sql, statement.declared_types) + wire.message(b"D", b"S\0")
        if statement.plan.kind == kinds.FETCH:
            messages = await (await self._cursor_server(statement.plan)).exchange(request + wire.FLUSH, 1)
        elif self.transaction.servers:
            # Custom types have different OIDs on each shard, and drivers look them up on the home shard.
            server = await self.transaction.any_server(prefer_home=self._table.map.schema.custom_types)
            messages = await server.exchange(request + wire.FLUSH, 1)
        else:
            lease = await self.transaction.borrow()
            try:
                messages = await lease.server.exchange(request + wire.SYNC)
            finally:
                lease.release()
        replies = {kind: body for kind, body in messages if kind in b"tTn"}
        statement.types = wire.read_types(replies[b"t"], 0)
        statement.columns = wire.read_columns(replies[b"T"]) if b"T" in replies else []
        return b"".join(wire.message(kind, body) for kind, body in replies.items())

    async def _bind(self, body: bytes) -> None:
        client, portals = self.client, self.transaction.portals
        portal, at = wire.read_string(body, 0)
        name, at = wire.read_string(body, at)
        arguments = wire.read_arguments(body, at)
        statement = await self._statement(name)
        if len(portals) >= _NAMES_MAX:
            raise SqlError(errors.LIMIT_EXCEEDED, f"the transaction has {_NAMES_MAX} portals", "Close some.")
        if statement.plan.kind > kinds.FETCH:
            portals[portal] = statement.plan, statement.sql
            client.send(wire.message(b"2"))
            return
        if _has_untyped_binary_key(statement, arguments):
            await self._description(statement)
        arguments.types = statement.types

        # Send the Describe, Execute and Sync that usually follow in the same round trip.
        describe = client.take(wire.message(b"D", b"P" + portal + b"\0"))
        execute = client.take(wire.message(b"E", portal + bytes(5))[:-4], 4)
        standalone = client.buffer.startswith(wire.SYNC)
        server, sql = await self._route(statement.plan, statement.sql, arguments, standalone)
        portals[portal] = server

        server_name = _server_name(statement, sql) if name else b""
        if sql is statement.sql:
            statement.server_name = server_name
        request = b"" if server_name in server.prepared else wire.parse(server_name, sql, statement.declared_types)
        request += wire.message(b"B", portal + b"\0" + server_name + body[at - 1 :]) + describe + execute
        if standalone and len(self.transaction.servers) == 1:
            await self._stream(server, request + wire.SYNC, 0, _PREPARE_REPLIES)
        else:
            await self._stream(server, request, 1 + bool(describe) + bool(execute), _PREPARE_REPLIES)
        if name:
            server.prepared.add(server_name)

    def _portal(self, name: bytes) -> ServerConnection | tuple[Plan, bytes]:
        portal = self.transaction.portals.get(name)
        self._check_not_failed(portal[0] if isinstance(portal, tuple) else None)
        if portal is None:
            raise SqlError("34000", f'portal "{name.decode(errors="replace")}" does not exist')
        return portal

    async def _describe(self, body: bytes) -> None:
        is_statement, name = _target(body)
        if is_statement:
            self.client.send(await self._description(await self._statement(name)))
        elif isinstance(portal := self._portal(name), ServerConnection):
            await self._stream(portal, wire.message(b"D", body), 1)
        else:
            self.client.send(wire.message(b"n"))

    async def _execute(self, body: bytes) -> None:
        name, _ = wire.read_string(body, 0)
        if isinstance(portal := self._portal(name), ServerConnection):
            await self._stream(portal, wire.message(b"E", body), 1)
        else:
            del self.transaction.portals[name]
            await self._execute_locally(*portal)

    async def _close(self, body: bytes) -> None:
        is_statement, name = _target(body)
        if is_statement:
            self.client.statements.pop(name, None)
        elif isinstance(server := self.transaction.portals.pop(name, None), ServerConnection):
            # Describing an empty statement yields a reply to wait for, even in a failed transaction.
            await server.exchange(wire.message(b"C", body) + wire.parse(b"", b"") + wire.message(b"D", b"S\0") + wire.FLUSH, 1)
        self.client.send(wire.message(b"3"))

    async def _function_call(self, body: bytes) -> None:
        raise errors.unsupported("the function call protocol is not supported", "Store large values in bytea columns.")

    async def _execute_locally(self, plan: Plan, sql: bytes) -> None:
        client, tag = self.client, plan.tag
        if plan.kind == kinds.EMPTY:
            client.send(wire.message(b"I"))
            return
        if plan.kind == kinds.COPY_IN:
            await self._copy_in(await parsing(sql, lambda: CopyIn(sql, self._table.map)))
            return
        if plan.kind == kinds.DISCARD:
            if client.status != wire.IDLE or self.transaction.servers:
                raise SqlError("25001", "DISCARD ALL cannot run inside a transaction block")
            self._settings.discard()
            client.settings = self._settings.sql()
            client.statements.clear()
            self.transaction.report((await self.transaction.any_server()).parameters)
        elif plan.kind != kinds.DEALLOCATE:
            tag = await self.transaction.control(plan, sql)
        elif not plan.name:
            client.statements.clear()
        elif client.statements.pop(plan.name.encode(), None) is None:
            raise SqlError("26000", f'prepared statement "{plan.name}" does not exist')
        client.send(wire.message(b"C", tag.encode() + b"\0"))

    async def _copy_in(self, copy: CopyIn) -> None:
        client, columns = self.client, len(copy.columns)
        client.send(wire.message(b"G", bytes([copy.binary]) + columns.to_bytes(2, "big") + bytes([0, copy.binary]) * columns))
        head = bytearray()
        kind, body = await self._copy_message()
        while kind == b"d" and len(head) < _COPY_LOOKAHEAD_BYTES:
            head += body
            kind, body = await self._copy_message()
        server, _ = await self.transaction.route(*copy.plan(bytes(head)))
        request = wire.execute(copy.guarded_sql(server.shard, self._table.map)) + wire.message(b"d", bytes(head))
        client.set_active(server)
        try:
            done = server.send(request, 3, client, _EXTENDED_REPLIES + b"G")
            while kind == b"d" and not done.done():
                server.write(wire.message(kind, body))
                await server.writable.wait()
                kind, body = await self._copy_message()
            if not done.done():
                server.write(wire.message(kind, body) + wire.FLUSH)
            await done
        finally:
            client.set_active(None)
        server.result()

    async def _copy_message(self) -> tuple[bytes, bytes]:
        while True:
            kind, body = await self.client.read_message()
            if kind in b"dcf":
                return kind, body
            if kind not in b"SH":
                raise wire.malformed(f"unexpected type {kind[0]} during COPY")


def _target(body: bytes) -> tuple[bool, bytes]:
    """Whether a Describe or Close message names a statement rather than a portal, and the name."""
    if body[:1] not in (b"S", b"P"):
        raise wire.malformed("expected S or P")
    return body[:1] == b"S", wire.read_string(body, 1)[0]


def _server_name(statement: Statement, sql: bytes) -> bytes:
    """Clients that prepare the same statement share it on the server."""
    return blake2b(b"%d%a%s" % (statement.schema_version, statement.declared_types, sql), digest_size=16).hexdigest().encode()


def _has_untyped_binary_key(statement: Statement, arguments: Arguments) -> bool:
    indexes = (key.index for key in statement.plan.keys if 0 <= key.index < len(arguments.values))
    return any(arguments.is_binary(index) and not any(statement.types[index : index + 1]) for index in indexes)
