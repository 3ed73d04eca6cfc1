"""A connection to a PostgreSQL server, which streams replies to a client or collects them."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from agent.database.postgres import wire
from agent.database.sql.errors import CONNECTION_FAILURE, SqlError
from agent.runtime.compiled import mypyc_attr

_DATA_ROW: Final = ord("D")
_COPY_DATA: Final = ord("d")
_COMMAND_COMPLETE: Final = ord("C")
_READY: Final = ord("Z")
_ERROR: Final = ord("E")
_ROW_DESCRIPTION: Final = ord("T")
_PARAMETER_STATUS: Final = ord("S")
_NOTIFICATION: Final = ord("A")
_NOTICE: Final = ord("N")
_REPLY_ENDS: Final = b"2TnCIsRG"
"""The last message of the reply to Bind, Describe, Execute or an authentication step, or the start of COPY FROM."""
_BEGIN: Final = wire.message(b"P", b"\0BEGIN\0\0\0") + wire.message(b"B", bytes(8)) + wire.EXECUTE_PORTAL
"""Has no Sync, so that if it fails, the server skips the next statement instead of committing it."""
_CONTROL_BYTES_MAX: Final = 64 * 1024 * 1024


@mypyc_attr(allow_interpreted_subclasses=True)
class Receiver:
    """Where a connection streams replies."""

    def write(self, data: bytes) -> None:
        raise NotImplementedError

    def relay_finished(self, server: ServerConnection) -> None:
        """Called after `relay`, on ReadyForQuery or loss of the connection."""
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError

    def error_response(self, error: SqlError, message: bytes) -> bytes:
        """The ErrorResponse to relay in place of `message`."""
        raise NotImplementedError


class ServerConnection:
    """An asyncio protocol that runs one exchange at a time. Rows are never buffered for a receiver."""

    def __init__(self, shard: str, address: tuple[str, int]) -> None:
        self.shard = shard
        self.address = address
        self.transport: Any = None  # uvloop's transports do not inherit from asyncio's
        self._transport_write: Any = None  # saves a method lookup for each message
        self.parameters: dict[bytes, bytes] = {}
        self.cancel_key = b""
        self.used_password = False
        """The server checked a password at the login."""
        self.status = wire.IDLE
        self.synced = True
        """ReadyForQuery has followed the last request."""
        self.closed = False
        self.error: SqlError | None = None
        self.writable = asyncio.Event()
        self.writable.set()
        self.on_notification: Callable[[bytes], None] | None = None
        self.hides_notice: Callable[[bytes], bool] | None = None
        """Sees each collected notice as it arrives, and tells whether it is meant for the router."""
        self.on_close: Callable[[], None] | None = None
        self.translator: wire.DescriptionTranslator | None = None

        # State that the pool and the current transaction keep.
        self.settings: bytes | None = b""
        """The SQL that established the session's settings; None if they are unknown."""
        self.prepared: set[bytes] = set()
        self.fenced = False
        self.reusable = True
        self.idle_sweeps = 0
        self.silent_sweeps = 0
        """Since the server last sent anything."""
        self.has_read = False
        self.has_written = False
        self.last_drawer: object = None
        self.can_prepare: bool | None = None
        self.backend_pid = 0

        self._receiver: Receiver | None = None
        self._relaying = False
        self._in_own_query = False
        self._beginning = False
        self._waiter: asyncio.Future[None] | None = None
        self._hidden = b""
        self._replies = 0
        self._collected: list[tuple[bytes, bytes]] = []
        self._partial = b""
        self._row_remaining = 0

    def connection_made(self, transport: Any) -> None:
        self.use_transport(transport)

    def use_transport(self, transport: Any) -> None:
        """Set the transport, or replace it after a TLS handshake."""
        self.transport = transport
        self._transport_write = transport.write

    def eof_received(self) -> bool:
        self.close()
        return False

    def connection_lost(self, error: BaseException | None) -> None:
        self.close()

    def pause_writing(self) -> None:
        self.writable.clear()

    def resume_writing(self) -> None:
        self.writable.set()

    def close(self) -> None:
        if self.closed:
            return
        self.closed = True
        self.writable.set()
        if self.transport is not None:
            if self.synced and not self.transport.is_closing():
                self.transport.write(wire.message(b"X"))
            self.transport.abort()
        if self.cancel_key or self.error is None:  # keep the server's reason for a failed login
            reason = "" if self.error is None else f": {self.error.message}"
            hint = "An open transaction was rolled back. A commit in flight may or may not have succeeded."
            self.error = SqlError(CONNECTION_FAILURE, f'lost the connection to shard "{self.shard}"{reason}', hint)
        if self._row_remaining and self._receiver is not None:
            self._receiver.close()  # no message can follow half a row
        self._finish()
        if self.on_close is not None:
            self.on_close()

    def can_run(self, prepared: bytes) -> bool:
        """Whether the connection is open and has this prepared statement. An empty name needs none."""
        return not self.closed and (not prepared or prepared in self.prepared)

    def is_busy(self) -> bool:
        return self._waiter is not None or self._relaying

    def relay(self, request: bytes, receiver: Receiver, own_query: bytes, begin: bool) -> None:
        """Send a request, and pass on everything up to and including ReadyForQuery.

        Before it go the Query message `own_query`, if there is one, and with `begin` a BEGIN. The receiver sees neither's replies.
        """
        self._in_own_query = len(own_query) > 0
        self._beginning = begin
        self._receiver = receiver
        self._relaying = True
        self.synced = False
        self.error = None
        if begin:
            request = _BEGIN + request
        self.write(own_query + request if self._in_own_query else request)

    def write(self, data: bytes) -> None:
        try:
            self._transport_write(data)
        except RuntimeError:  # uvloop has closed the socket, and connection_lost is pending
            self.reusable = False

    def send(self, request: bytes, replies: int = 0, receiver: Receiver | None = None, hidden: bytes = b"") -> asyncio.Future[None]:
        """Start an exchange that ends after `replies` replies or an error; with 0, at ReadyForQuery.

        The receiver gets all messages except errors, ReadyForQuery and the `hidden` types. `result` returns the others.
        """
        if self.closed:
            self.result()
        self._waiter = waiter = asyncio.get_running_loop().create_future()
        self._receiver = receiver
        self._replies = replies
        self._hidden = hidden
        self.synced = False
        self.error = None
        self.write(request)
        return waiter

    def result(self) -> list[tuple[bytes, bytes]]:
        """The types and bodies of the collected messages. Raises the server's error."""
        collected = self._collected
        self._collected = []
        if self.error is not None:
            raise self.error
        return collected

    async def exchange(self, request: bytes, replies: int = 0) -> list[tuple[bytes, bytes]]:
        await self.send(request, replies)
        return self.result()

    def complete_request(self, sql: bytes) -> bytes:
        """A request that ends in ReadyForQuery. After extended messages, a simple query would leave their transaction open."""
        return wire.query(sql) if self.synced else wire.execute(sql) + wire.SYNC

    async def query(self, sql: bytes) -> bytes | None:
        """The first value of the last row. Several statements need a synced connection."""
        return last_value(await self.exchange(self.complete_request(sql)))

    async def execute(self, sql: bytes) -> bytes | None:
        """Like `query`, but leaves an implicit transaction open."""
        return last_value(await self.exchange(wire.execute(sql) + wire.FLUSH, 3))

    def data_received(self, data: bytes) -> None:
        self.silent_sweeps = 0
        if self._partial:
            data = self._partial + data
        receiver = self._receiver
        size = len(data)
        at = self._row_remaining
        unsent = 0
        finished = broken = False
        while at + 5 <= size and not broken:
            kind = data[at]
            end = at + 1 + wire.read_int32(data, at + 1)
            passes = receiver is not None and not finished
            if not (passes and (kind == _DATA_ROW or kind == _COPY_DATA)):
                broken = not 5 <= end - at <= _CONTROL_BYTES_MAX
                if end > size or broken:
                    break
                if kind == _ROW_DESCRIPTION and self.translator is not None:
                    data = data[: at + 5] + self.translator.translate(data[at + 5 : end]) + data[end:]
                if self._in_own_query and kind != _ERROR:
                    self._in_own_query = kind != _READY
                    passes = False
                elif kind == _READY:
                    self.status = data[end - 1]
                    self.synced = finished = True
                    passes = passes and self._relaying
                elif kind == _ERROR:
                    self.error = error = wire.read_error(data[at + 5 : end])
                    broken = self._in_own_query or self._beginning or error.fields.get("V") != "ERROR"
                    finished = finished or self._replies > 0
                    if passes and self._relaying and not broken and receiver is not None:
                        receiver.write(data[unsent:at] + receiver.error_response(error, data[at:end]))
                        unsent = at
                    passes = False
                elif self._beginning:
                    self._beginning = kind != _COMMAND_COMPLETE
                    passes = False
                elif not self._relaying:
                    passes = passes and kind != _PARAMETER_STATUS and kind not in self._hidden
                    if not passes:
                        self._collect(kind, data[at + 5 : end])
                    if self._replies > 0 and kind in _REPLY_ENDS:
                        self._replies -= 1
                        finished = self._replies == 0
            if not passes:
                if receiver is not None and at > unsent:
                    receiver.write(data[unsent:at])
                unsent = end
            at = end
        self._row_remaining = max(at - size, 0)
        self._partial = data[at:] if at < size else b""
        if receiver is not None and at > unsent:
            receiver.write(data if unsent == 0 and at >= size else data[unsent:at])
        if broken:
            if self.synced and self._relaying:
                self.reusable = False
                self._finish()
            self.close()
        elif finished:
            self._finish()

    def _collect(self, kind: int, body: bytes) -> None:
        if kind == _PARAMETER_STATUS:
            name, _, value = body[:-1].partition(b"\0")
            self.parameters[name] = value
        elif kind == _NOTIFICATION:
            if self.on_notification is not None:
                self.on_notification(body)
        elif kind == _NOTICE and self.hides_notice is not None and self.hides_notice(body):
            return
        elif self._waiter is not None or not self.cancel_key:
            self._collected.append((bytes([kind]), body))

    def _finish(self) -> None:
        receiver, waiter = self._receiver, self._waiter
        self._receiver = None
        self._waiter = None
        self._replies = 0
        if self._relaying and receiver is not None:
            self._relaying = False
            receiver.relay_finished(self)
        elif waiter is not None and not waiter.done():
            waiter.set_result(None)


def last_value(messages: list[tuple[bytes, bytes]]) -> bytes | None:
    values: list[bytes | None] = []
    for kind, body in reversed(messages):
        if kind == b"D":
            wire.read_values(body, 0, values)
            break
    return values[0] if values else None
