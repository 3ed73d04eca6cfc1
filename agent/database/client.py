"""A client's connection. It relays repeated single-shard statements itself, without a task, and buffers all else for the session."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from agent.database.last_values import DISCARD_SEQUENCES, LastValues
from agent.database.pool import Pool
from agent.database.postgres import wire
from agent.database.postgres.connection import Receiver, ServerConnection
from agent.database.routing import RoutingTable, Statement
from agent.database.sql import literals
from agent.database.sql.errors import SqlError
from agent.database.sql.plan import BEGIN, COMMIT, QUERY, Arguments, StatementPlan
from agent.database.sql.user_names import with_user_names

MESSAGE_BYTES_MAX: Final = 64 * 1024 * 1024
_BUFFER_BYTES: Final = 128 * 1024
_FAST_QUERY_BYTES_MAX: Final = 16 * 1024
_QUERY: Final = ord("Q")
_PARSE: Final = ord("P")
_BIND: Final = ord("B")
_COPY_DATA: Final = ord("d")
_RUN_TO_END: Final = (wire.DESCRIBE_PORTAL + wire.EXECUTE_PORTAL + wire.SYNC, wire.EXECUTE_PORTAL + wire.SYNC)
_PARSED: Final = wire.message(b"1")
_BOUND: Final = wire.message(b"2")
_NO_DATA: Final = wire.message(b"n")
_BEGUN: Final = wire.message(b"C", b"BEGIN\0") + wire.ready(wire.IN_TRANSACTION)
_BEGIN: Final[bytes] = wire.query(b"BEGIN")
_BEGIN_PLAN: Final = StatementPlan(BEGIN)
_COMMIT: Final[bytes] = wire.query(b"COMMIT")
_COMMIT_PLAN: Final = StatementPlan(COMMIT)
_ROLLBACK: Final = wire.query(b"ROLLBACK")
_DISCARD_SEQUENCES: Final[bytes] = wire.query(DISCARD_SEQUENCES)
_FETCH_ONE: Final = wire.EXECUTE_PORTAL[:-1] + b"\1" + wire.SYNC


def parse_key(message: bytes) -> bytes:
    """Equal for unnamed Parse messages that differ only in comments."""
    return literals.without_comments(message, 6, message.find(b"\0", 6))


class ClientConnection(Receiver):
    """An asyncio protocol. `start` creates the session's task.

    `data_received` first tries to relay a whole request, which needs a cached plan, one shard and a ready connection. The server's replies
    then come straight back, until `relay_finished`. Any other input stays in the buffer, where the session's task gets it with
    `read_message`.
    """

    def __init__(self, table: RoutingTable, start: Callable[[ClientConnection], asyncio.Task[None]]) -> None:
        self.transport: Any = None  # uvloop's transports do not inherit from asyncio's
        self._transport_write: Any = None  # saves a method lookup for each message
        self.buffer = bytearray()
        self.status = wire.IDLE
        self.pools: dict[str, Pool] = {}
        self.settings = b""
        self.statements: dict[bytes, Statement] = {}
        self.may_relay = False
        """The session is waiting for a new request, and allows the fast path."""
        self.pinned: ServerConnection | None = None
        """The only server in the open transaction."""
        self.active: ServerConnection | None = None
        """The server that is running a statement."""
        self.reads_committed = False
        """The open or next transaction is known to be READ COMMITTED, so the session need not see its reads of reference tables."""
        self.owns_transaction = False
        """The fast path opened the transaction, and the session has not taken it over."""
        self.borrowed_from: Pool | None = None
        """The pool of `pinned`, if the fast path must return it."""
        self.last_values = LastValues()
        """The connection that has the session's last sequence value, unless another client has drawn one there since."""
        self._table = table
        self._start = start
        self._task: asyncio.Task[None] | None = None
        self._ending = False
        self._relaying = False
        self._output: list[bytes] = []
        self._changed = asyncio.Event()
        self._wanted = 0
        self._blocked = False
        self._reading = True
        self._closed = False

    def connection_made(self, transport: Any) -> None:
        self.use_transport(transport)
        self._task = self._start(self)

    def use_transport(self, transport: Any) -> None:
        """Set the transport, or replace it after a TLS handshake."""
        self.transport = transport
        self._transport_write = transport.write

    def eof_received(self) -> bool:
        self._closed = True
        return False

    def connection_lost(self, error: BaseException | None) -> None:
        self._closed = True
        if self.active is not None:
            self.active.close()
        if self._task is not None:
            self._task.cancel()

    def close(self) -> None:
        self._closed = True
        self.transport.close()

    def pause_writing(self) -> None:
        self._blocked = True
        self._read_server(reading=False)

    def resume_writing(self) -> None:
        self._blocked = False
        self._read_server(reading=True)
        self._changed.set()

    def _read_server(self, *, reading: bool) -> None:
        server = self.active
        if server is not None and not server.closed and not server.transport.is_closing():
            if reading:
                server.transport.resume_reading()
            else:
                server.transport.pause_reading()

    def set_active(self, server: ServerConnection | None) -> None:
        """A client that reads slowly pauses only its active server."""
        if self._blocked:
            self._read_server(reading=True)
        self.active = server
        if self._blocked:
            self._read_server(reading=False)

    def send(self, data: bytes) -> None:
        """Queue a reply until the next write or wait."""
        self._output.append(data)

    def write(self, data: bytes) -> None:
        if self._output:
            data = b"".join(self._output) + data
            self._output.clear()
        if not self._closed:
            try:
                self._transport_write(data)
            except RuntimeError:  # uvloop has closed the socket, and connection_lost is pending
                self._closed = True

    def error_response(self, error: SqlError, message: bytes) -> bytes:
        renamed = with_user_names(error, self._table.map.schema)
        return message if renamed is error else wire.error_response(renamed)

    async def drain(self) -> None:
        """Send what is queued, and wait while the client reads too slowly."""
        self.write(b"")
        while self._blocked:
            self._changed.clear()
            await self._changed.wait()

    def data_received(self, data: bytes) -> None:
        if self.may_relay and not self._relaying and not self._blocked:
            try:
                if self._relay_query(data) if data[0] == _QUERY else self._relay_extended(data):
                    return
            except SqlError:
                pass  # incomplete or malformed: the session decides
        self.may_relay = False
        self.buffer += data
        if self._reading and len(self.buffer) >= max(self._wanted, _BUFFER_BYTES):
            self._reading = False
            self.transport.pause_reading()
        self._changed.set()

    def _relay_query(self, data: bytes) -> bool:
        if len(data) > _FAST_QUERY_BYTES_MAX or wire.read_int32(data, 1) + 1 != len(data) or data[len(data) - 1] != 0:
            return False
        if data == _BEGIN:
            return self._relay_control(_BEGIN_PLAN, b"")
        if data == _COMMIT:
            return self._relay_control(_COMMIT_PLAN, b"")
        arguments = Arguments()
        plan = self._table.plans_by_shape.get(literals.extract(data[5 : len(data) - 1], arguments.values))
        if plan is None:
            return False
        if plan.plain:
            return self._relay_control(plan, b"")
        return self._relay(plan, arguments, data, b"", portable=True)

    def _relay_extended(self, data: bytes) -> bool:
        """Handle an optional unnamed Parse, Bind, an optional Describe, Execute and Sync."""
        bind = wire.read_int32(data, 1) + 1 if data[0] == _PARSE else 0
        end = bind + 1 + wire.read_int32(data, bind + 1)
        ending = data[end:]
        runs_to_end = ending == _RUN_TO_END[0] or ending == _RUN_TO_END[1]
        fetches_one = ending == _FETCH_ONE and self.status == wire.IDLE
        if not runs_to_end and not fetches_one:
            return False
        name, at = wire.read_string(data, bind + 6)
        if data[bind] != _BIND or data[bind + 5] != 0 or at > end or (bind > 0) == (len(name) > 0):
            return False
        statement = self.statements.get(name) if name else self._table.unnamed_statements.get(data[:bind])
        if statement is None and not name and bind <= _FAST_QUERY_BYTES_MAX:
            statement = self._table.unnamed_statements.get(parse_key(data[:bind]))
        if statement is None or statement.schema_version != self._table.schema_version:
            return False
        arguments = wire.read_arguments(data, at)
        arguments.types = statement.types
        if not name:
            self.statements[name] = statement
        if statement.plan.plain:
            replies = _BOUND if name else _PARSED + _BOUND
            if ending == _RUN_TO_END[0]:
                replies += _NO_DATA
            return self._relay_control(statement.plan, replies)
        if not name:
            return self._relay(statement.plan, arguments, data, b"", portable=statement.portable)
        renamed = statement.server_name
        request = b"".join([b"B", wire.int32(end - at + 6 + len(renamed)), b"\0", renamed, data[at - 1 :]])
        return len(renamed) > 0 and self._relay(statement.plan, arguments, request, renamed, portable=statement.portable)

    def _relay_control(self, plan: StatementPlan, acknowledgements: bytes) -> bool:
        """Handle BEGIN, and the end of a transaction that the session has not seen."""
        server = self.pinned
        if plan.kind == BEGIN:
            if self.status != wire.IDLE:
                return False
            self.owns_transaction = True
            self.status = wire.IN_TRANSACTION
            self.write(acknowledgements + _BEGUN)
        elif not self.owns_transaction or server is None or server.closed:
            return False
        else:
            if len(acknowledgements) > 0:
                self.send(acknowledgements)
            self._start_relay(server, _COMMIT if plan.kind == COMMIT else _ROLLBACK, b"", begin=False)
        return True

    def _relay(self, plan: StatementPlan, arguments: Arguments, request: bytes, prepared: bytes, *, portable: bool) -> bool:
        if plan.kind != QUERY or plan.needs_session or self.status == wire.FAILED:
            return False
        if plan.replacement and not prepared:
            return False
        if self.status != wire.IDLE and not self.reads_committed and len(plan.reference_tables) > 0:
            return False
        table = self._table
        server = self.pinned
        shard = plan.route(arguments, table.owners, table.home)
        if not shard and not plan.writes and not plan.prefers_home and server is not None:
            shard = server.shard
        translator: wire.DescriptionTranslator | None = None
        if shard and shard != table.home:
            translator = table.translators.get(shard)
            if translator is None or (table.custom_types and not portable):
                return False
        begin = self.owns_transaction and server is None
        if begin or self.status == wire.IDLE:
            pool = self.pools.get(shard or table.home)
            server = None if pool is None else pool.take_ready(self.settings, prepared)
            if server is None:
                return False
            self.borrowed_from = pool
            self.pinned = server
        elif server is None or not server.can_run(prepared) or server.shard != shard:
            return False
        server.translator = translator
        server.has_read = server.has_read or plan.uses_rows
        begins_run = plan.writes and self.record_write(server, plan)
        table.stats.count_single_shard(plan, arguments)
        self._start_relay(server, request, _DISCARD_SEQUENCES if begins_run else b"", begin=begin)
        return True

    def record_write(self, server: ServerConnection, plan: StatementPlan) -> bool:
        """Returns whether the statement begins a run of draws, so that the server must first discard its last values."""
        server.has_written = True
        if plan.draws:
            return self.last_values.record(server, plan.drawn_for)
        if plan.may_draw_indirectly and server.last_drawer is not self.last_values:
            server.last_drawer = None
        return False

    def _start_relay(self, server: ServerConnection, request: bytes, own_query: bytes, *, begin: bool) -> None:
        self._relaying = True
        self._ending = request is _COMMIT or request is _ROLLBACK
        self.active = server
        server.relay(request, self, own_query, begin)

    def relay_finished(self, server: ServerConnection) -> None:
        self.set_active(None)
        self._relaying = False
        if server.closed and server.error is not None:
            self._table.stats.unavailable += 1
            self.status = wire.IDLE if self.status == wire.IDLE or self._ending else wire.FAILED
            self.write(wire.error_response(server.error) + wire.ready(self.status))
        else:
            self.status = server.status
        pool = self.borrowed_from
        if pool is not None and self.status == wire.IDLE:
            self.owns_transaction = False
            self.borrowed_from = None
            self.pinned = None
            pool.put(server)
        if not self.may_relay:
            self._changed.set()

    async def read(self, size: int) -> bytes:
        self._wanted = size
        while len(self.buffer) < size or self._relaying or self._blocked:
            if self._output:
                self.write(b"")
            if not self._reading and len(self.buffer) < size and not self._closed:
                self._reading = True
                self.transport.resume_reading()
            self._changed.clear()
            await self._changed.wait()
        self._wanted = 0
        data = bytes(self.buffer[:size])
        del self.buffer[:size]
        return data

    async def read_message(self, bytes_max: int = MESSAGE_BYTES_MAX) -> tuple[bytes, bytes]:
        kind, size = await self.read_header(bytes_max)
        return kind, await self.read(size)

    async def read_header(self, bytes_max: int) -> tuple[bytes, int]:
        """The next message's type, and the size of its body."""
        header = await self.read(5)
        size = wire.read_int32(header, 1)
        if not 4 <= size <= bytes_max:
            raise wire.malformed(f"found a length of {size} bytes, expected 4 to {bytes_max}")
        return header[:1], size - 4

    async def discard(self, size: int) -> None:
        while size > 0:
            size -= len(await self.read(min(size, _BUFFER_BYTES)))

    def take_copy_data(self) -> bytes:
        """Consume the complete CopyData messages that are next in the buffer."""
        data = bytes(self.buffer)
        at = 0
        while at + 5 <= len(data) and data[at] == _COPY_DATA and 4 <= wire.read_int32(data, at + 1) < len(data) - at:
            at += 1 + wire.read_int32(data, at + 1)
        del self.buffer[:at]
        return data[:at]

    def take(self, prefix: bytes, extra: int = 0) -> bytes:
        """Consume `prefix` and `extra` more bytes if they are next in the buffer."""
        size = len(prefix) + extra
        if len(self.buffer) < size or not self.buffer.startswith(prefix):
            return b""
        data = bytes(self.buffer[:size])
        del self.buffer[:size]
        return data
