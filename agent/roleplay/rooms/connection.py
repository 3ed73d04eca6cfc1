"""One client's WebSocket to a room: the y-websocket protocol, access checks and backpressure."""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from agent.documents.yjs.awareness import State, decode_states, encode_states
from agent.documents.yjs.encoding import MalformedError
from agent.documents.yjs.messages import Kind, decode
from agent.documents.yjs.update import Update, decode_state_vector, parse
from agent.roleplay.rooms.frames import KEEP_ALIVE, frame, frame_pieces
from agent.roleplay.rooms.hub import RoomHub
from agent.roleplay.rooms.interfaces import CloseCode, RoomError
from agent.roleplay.rooms.room import INLINE_BYTES_MAX, Room
from agent.roleplay.rooms.tokens import Grant
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError
from agent.runtime.api.websocket import WebSocket
from agent.runtime.byte_budget import shared_budget
from agent.runtime.timer_wheel import Alarm

HEARTBEAT_S: Final = 15.0
MISSED_HEARTBEATS_MAX: Final = 3
BACKLOG_BYTES_MAX: Final = 1024 * 1024
"""Sent to a client after its socket filled up."""
SYNCS_PER_HEARTBEAT_MAX: Final = 100
"""A small sync request makes the agent encode the whole document."""
LARGE_MESSAGE_BYTES: Final = 65_536
RECEIVING_BYTES_MIN: Final = 16 * 1024 * 1024
UNTIDY_RUNS_INLINE: Final = 2
TIME_SLICE_S: Final = 0.005
CLOSE_S: Final = 30.0
"""Time for the client to read the close frame."""


class RoomConnection(WebSocket):
    """A client of one room.

    Reading stays paused until the room has loaded. `_handle` then dispatches each message: a sync request, an edit, presence or a flush.
    Slow work, such as parsing a large update or measuring its depth, runs elsewhere while reading is paused again, so a client's messages
    keep their order. `_guarded` turns errors into close codes.

    `authorize` runs after the handshake, because browsers can read a close code but not an HTTP status.
    """

    _grant: Grant
    _room: Room

    def __init__(self, call: Call, hub: RoomHub, authorize: Callable[[], Grant]) -> None:
        super().__init__(call, INLINE_BYTES_MAX, limits_binary=True)
        offered = call.plan.sender.head.get(b"sec-websocket-protocol") or b""
        self.subprotocol = offered.partition(b",")[0].strip()  # a browser fails the connection unless one is selected
        self._hub = hub
        self._authorize = authorize
        self._conceal = call.connection.conceal
        self._alarm = Alarm(self._on_alarm)
        self._joined = False
        self._fragments = bytearray()
        self._yield_at = 0.0
        self._backlog: int | None = None
        self._missed_heartbeats = 0
        self._syncs = 0
        self._edits = 0
        self._edited_at = 0.0
        self._awaiting_sync = False
        self._next_flush: bytes | None = None
        self._flushing = False
        self._is_sdk = False
        self._task: asyncio.Task[Any] | None = None
        """What the paused connection waits for."""

    # -- lifecycle

    def begin(self, transport: asyncio.Transport) -> None:
        super().begin(transport)
        try:
            self._grant = self._authorize()
        except RoomError as error:
            self.close(error.code, error.reason)
            return
        self._schedule_heartbeat()
        self._pause()
        self._room = self._hub.open(self._grant.room)
        self._joined = True
        self._hub.add_grant(self, self._grant)
        self._room.join(self)

    def on_loaded(self) -> None:
        self.on_admission()
        if not self.over:
            self._request_sync()
            self._resume()

    def on_admission(self) -> None:
        self._guarded(partial(self._grant.check, self._room.admission))

    def end(self) -> None:
        self.close(CloseCode.GOING_AWAY, "the agent is stopping")

    def close(self, code: int, reason: str) -> None:
        if not self.over:
            self._hub.stats.closes[int(code)] += 1
            if code == CloseCode.UNAVAILABLE and self._conceal is not None:
                reason = self._conceal(ApiError(503, "room_unavailable", reason)).detail
            super().close(int(code), reason)

    def on_closing(self) -> None:
        self._leave()
        self._hub.wheel.arm(self._alarm, self._hub.loop.time() + CLOSE_S)

    def close_transport(self) -> None:
        """Keep reading until the client closes: unread data would reset the connection, and the close code could be lost."""
        self.transport.resume_reading()
        self.transport.write_eof()

    def on_gone(self) -> None:
        self.over = True
        self._leave()
        self._hub.wheel.release(self._alarm)

    def _leave(self) -> None:
        self._hub.receiving.pop(self, None)
        self._fragments.clear()
        self.framing.discard()
        if self._joined:
            self._joined = False
            self._hub.remove_grant(self, self._grant)
            self._room.leave(self)

    def _schedule_heartbeat(self) -> None:
        self._hub.wheel.arm(self._alarm, self._hub.loop.time() + min(HEARTBEAT_S, max(0.0, self._grant.expires_at - time.time())))

    def _on_alarm(self, now: float) -> None:
        if self.over:
            self.transport.abort()
        elif time.time() >= self._grant.expires_at:
            self.close(CloseCode.UNAUTHORIZED, "the token has expired")
        elif self._missed_heartbeats >= MISSED_HEARTBEATS_MAX:
            self.close(CloseCode.TOO_SLOW, "the client does not answer pings")
        else:
            self._missed_heartbeats += 1
            self._syncs = 0
            self._schedule_heartbeat()
            self.write(KEEP_ALIVE)

    # -- output

    def on_writable(self, writable: bool) -> None:
        self._backlog = None if writable else 0

    def write(self, frames: bytes) -> None:
        if self._backlog is not None:
            self._add_backlog(len(frames))
        if not (self.over or self.transport.is_closing()):
            self.transport.write(frames)

    def _write_update(self, kind: Kind, clocks: dict[int, int]) -> None:
        self._write_pieces(frame_pieces(kind, self._room.replica.diff(clocks)))

    def _write_state_in_parts(self, clocks: dict[int, int]) -> None:
        *earlier, last = self._room.replica.diff_in_parts(clocks)
        pieces = [piece for part in earlier for piece in frame_pieces(Kind.UPDATE, part)]
        self._write_pieces(pieces + frame_pieces(Kind.SYNC_RESPONSE, last))

    def _write_pieces(self, pieces: list[bytes]) -> None:
        if self._backlog is not None:
            self._add_backlog(sum(map(len, pieces)))
        if not (self.over or self.transport.is_closing()):
            self.transport.writelines(pieces)

    def _add_backlog(self, size: int) -> None:
        self._backlog = (self._backlog or 0) + size
        if self._backlog > BACKLOG_BYTES_MAX:
            self.close(CloseCode.TOO_SLOW, "the client reads too slowly")

    def on_surrogate_split(self) -> None:
        if self._is_sdk:
            self._write_update(Kind.RELOAD, {})

    def _request_sync(self) -> None:
        self._awaiting_sync = True
        self.write(frame(Kind.SYNC_REQUEST, self._room.replica.state_vector()))

    def _send_presence(self, states: list[State]) -> None:
        if states:
            self.write(frame(Kind.AWARENESS, encode_states(states)))

    # -- input

    def on_data(self, data: bytes) -> None:
        self._missed_heartbeats = 0
        self._yield_at = time.monotonic() + TIME_SLICE_S
        edits = self._edits
        super().on_data(data)
        if self._edits != edits and not (self.paused or self.over):
            self._read_in_batches(self._edits - edits)

    def _read_in_batches(self, edits: int) -> None:
        """A fast writer's edits wait for the next broadcast anyway. Leaving them in the socket until then saves a wake-up for each."""
        now = self._hub.loop.time()
        interval, self._edited_at = (now - self._edited_at) / edits, now
        if interval < 2 * self._room.broadcaster.pause_s:
            self.transport.pause_reading()
            self._room.broadcaster.before_next(self.transport.resume_reading)

    def on_text(self, text: str) -> None:
        self.close(CloseCode.MALFORMED, "expected binary y-websocket messages")

    def on_partial_frame(self, size: int) -> None:
        received = len(self._fragments) + size
        if received > min(LARGE_MESSAGE_BYTES, self._hub.config.size_max):
            self._guarded(partial(self._admit_large_message, received))

    def on_binary(self, fragment: bytes, last: bool) -> None:
        self._fragments += fragment
        self.on_partial_frame(0)
        if last and not self.over:
            message = bytes(self._fragments)
            self._fragments.clear()
            self._guarded(partial(self._handle, message))
            if not self.paused:
                self._hub.receiving.pop(self, None)
            if not (self.paused or self.over) and time.monotonic() > self._yield_at:
                self._pause()  # a burst must not hold up other connections
                self._hub.loop.call_soon(self._resume)

    def _admit_large_message(self, size: int) -> None:
        """A message may repeat the whole room, as an offline copy does."""
        size_max, receiving = self._hub.config.size_max, self._hub.receiving
        if size > size_max + self._room.replica.size:
            raise RoomError(CloseCode.TOO_LARGE, f"the message exceeds rooms.size_max ({size_max} bytes)")
        receiving[self] = size
        if size <= LARGE_MESSAGE_BYTES:
            return
        budget = shared_budget()
        others_max = min(max(size_max, RECEIVING_BYTES_MIN), budget.room_bytes() / 2)
        if not budget.has_free_memory() or sum(receiving.values()) - size > others_max:
            raise RoomError(CloseCode.UNAVAILABLE, "the agent is receiving too many large messages")

    def _pause(self) -> None:
        self.paused = True
        self.transport.pause_reading()

    def _resume(self) -> None:
        self.paused = False
        if not self.over:
            self.transport.resume_reading()
            self.on_data(b"")

    def _guarded(self, step: Callable[[], None]) -> None:
        try:
            if not self.over:
                step()
        except MalformedError as error:
            self.close(CloseCode.MALFORMED, f"malformed y-websocket message: {error}")
        except RoomError as error:
            self.close(error.code, error.reason)

    def _handle(self, message: bytes) -> None:
        kind, payload = decode(message)
        room = self._room
        if kind is Kind.AWARENESS:
            states = decode_states(payload)
            room.set_presence(self, states, self._grant.user)
            self._send_presence(room.awareness.departures(states))
        elif kind is Kind.QUERY_AWARENESS:
            self._send_presence(room.awareness.present())
        elif kind is Kind.SYNC_REQUEST:
            self._sync(decode_state_vector(payload))
        elif kind is Kind.FLUSH:
            self._is_sdk = True
            self._next_flush = payload
            self._flush()
        elif len(payload) <= INLINE_BYTES_MAX:
            self._edit(kind, parse(payload))
        else:
            self._pause()
            self._hub.loop.run_in_executor(None, parse, payload).add_done_callback(partial(self._on_parsed, kind))

    def _on_parsed(self, kind: Kind, parsed: asyncio.Future[Update]) -> None:
        parsed.exception()  # marks it as retrieved, in case the client has left
        self._hub.receiving.pop(self, None)
        self._guarded(lambda: self._edit(kind, parsed.result()))
        if self._task is None:
            self._resume()

    def _sync(self, clocks: dict[int, int]) -> None:
        """Deleted content is dropped first, so that the client cannot read it."""
        self._syncs += 1
        if self._syncs > SYNCS_PER_HEARTBEAT_MAX:
            raise RoomError(CloseCode.UNAVAILABLE, "too many sync requests")
        self._room.refuse_erased_copy(clocks)
        if self._room.replica.untidy_runs > UNTIDY_RUNS_INLINE:
            self._pause()
            self._task = self._hub.loop.create_task(self._send_state_later(clocks))
            return
        for _ in range(UNTIDY_RUNS_INLINE):
            self._room.replica.collect()
        self._send_state(clocks)

    async def _send_state_later(self, clocks: dict[int, int]) -> None:
        if not self.over:
            await self._room.collect()
        self._task = None
        self._guarded(partial(self._send_state, clocks))
        self._resume()

    def _send_state(self, clocks: dict[int, int]) -> None:
        self._room.broadcaster.clients.add(self)  # only now, so that no update arrives before the edits it depends on
        self._send_presence(self._room.awareness.present())
        if clocks and self._is_sdk and self._room.replica.has_split_surrogates():
            self._write_update(Kind.RELOAD, {})  # it may have happened while the client was away
            clocks = self._room.replica.clocks
        if self._is_sdk:
            self._write_update(Kind.SYNC_RESPONSE, clocks)
        else:
            self._write_state_in_parts(clocks)

    def _edit(self, kind: Kind, update: Update) -> None:
        self._edits += 1
        if self._grant.access == "read":
            # Readers also send what they already have, when they sync or load an offline copy. And after another's edit, Yjs deletes
            # the formatting marks that have become redundant. So only an insertion shows that the user is editing.
            if kind is Kind.UPDATE and update.inserts_after(self._room.replica.clocks):
                raise RoomError(CloseCode.FORBIDDEN, "the token is read-only")
            self._after_edit(kind, is_complete=True)
        elif self._room.nesting.allows(self._room.replica, update):
            self._after_edit(kind, is_complete=self._room.edit(update))
        else:
            self._pause()
            self._task = self._hub.loop.create_task(self._room.edit_measured(update))
            self._task.add_done_callback(partial(self._on_measured, kind))

    def _on_measured(self, kind: Kind, edited: asyncio.Future[Any]) -> None:
        if not edited.cancelled():
            edited.exception()  # marks it as retrieved, in case the client has left
            self._task = None
            self._guarded(lambda: self._after_edit(kind, is_complete=edited.result()))
            self._resume()

    def _after_edit(self, kind: Kind, *, is_complete: bool) -> None:
        if not is_complete and kind is Kind.UPDATE and not self._awaiting_sync:
            self._request_sync()  # the client has the missing edits
        if kind is Kind.SYNC_RESPONSE:
            self._awaiting_sync = False
            self._flush()

    def _flush(self) -> None:
        """Confirm the latest flush request once the client's edits are durable. That also confirms its earlier requests."""
        if self._next_flush is not None and not (self._awaiting_sync or self._flushing):
            payload, self._next_flush, self._flushing = self._next_flush, None, True
            self._room.when_saved(partial(self._on_saved, payload))

    def _on_saved(self, payload: bytes) -> None:
        self._flushing = False
        self.write(frame(Kind.FLUSH, payload))
        self._flush()
