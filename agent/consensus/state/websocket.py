"""Multiplexes watches over one WebSocket; JSON messages open and cancel them."""

from typing import Any, Final

import msgspec

from agent.consensus.machine.records import Event
from agent.consensus.state.bodies import SocketBody, WatchBody
from agent.consensus.state.context import INTERRUPTED, StateContext
from agent.consensus.state.encoding import event_json
from agent.consensus.state.kv import counted
from agent.consensus.state.txn import range_of
from agent.consensus.state.watch_hub import WATCH_BUFFER_BYTES, Watch
from agent.runtime.api.bodies import bytes_field
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.api.websocket import WebSocket
from agent.runtime.api.wire import to_json
from agent.runtime.timer_wheel import Alarm

MESSAGE_BYTES_MAX: Final = 65_536
_MESSAGES: Final = msgspec.json.Decoder(SocketBody)

Query = tuple[bytes, bytes, int, bool]
"""(start key, exclusive end key, revision to resume after or -1 for now, whether to include values)."""


class WatchSocket(WebSocket):
    """`first` is the watch given in the upgrade request, which gets ID 0."""

    def __init__(self, api: StateContext, call: Call, first: Query | None) -> None:
        """Raises ApiError for an invalid handshake."""
        super().__init__(call, MESSAGE_BYTES_MAX)
        self.alarm = Alarm(self.on_deadline)
        self.api = api
        self.call = call
        self.watches: dict[int, Watch] = {}
        self._first = first
        self._stalled = False

    @property
    def ready(self) -> bool:
        return not self.over and not self._stalled

    # -- Stream

    def begin(self, transport: Any) -> None:
        transport.set_write_buffer_limits(high=WATCH_BUFFER_BYTES)
        super().begin(transport)
        self._schedule_heartbeat()
        self.api.outages.add(self._on_outage)
        if self._first is not None:
            self._open(0, self._first)

    def on_binary(self, fragment: bytes, last: bool) -> None:
        self.close(1003, "messages are JSON text")

    def on_text(self, text: str) -> None:
        try:
            body = _MESSAGES.decode(text)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            self._send_json({"closed": {"error": "bad_request", "detail": f"message: {error}"}})
            return
        if body.cancel is not None:
            watch = self.watches.pop(body.cancel.id, None)
            if watch is not None:
                self._drop(watch)
            self._send_json({"id": body.cancel.id, "closed": {"error": "cancelled", "detail": "cancelled by the client"}})
        if body.watch is not None:
            try:
                query = self._query(body.watch)
                if (guard := self.api.server.guard) is not None:
                    guard.admit_watch(self.call, query[0], query[1])
                self._open(body.watch.id, query)
            except ApiError as error:
                self._refuse(body.watch.id, error)

    def _query(self, body: WatchBody) -> Query:
        after = counted("after", body.after) if body.after is not None else -1
        if body.key is not None or body.key_base64 is not None:
            key = bytes_field("key", body.key, body.key_base64)
            return key, key + b"\0", after, body.values
        start, end = range_of("watch", body)
        return start, end, after, body.values

    def _refuse(self, id: int, error: ApiError) -> None:
        self._send_json({"id": id, "closed": {"error": error.code, "detail": error.detail}})

    # -- watches

    def _open(self, id: int, query: Query) -> None:
        if id in self.watches:
            raise bad("id", id, "one that is not in use")
        if not self.api.has_room_for_watch:
            self._refuse(id, ApiError(503, "busy", f"this agent has reached its limit of {self.api.config.watches_max} watches"))
            return
        start, end, after, values = query
        watch = Watch(self, id, start, end, after, values)
        self.watches[id] = watch
        self.api.stats.watches += 1

        def on_revision(revision: int) -> None:
            if self.watches.get(id) is watch:
                if watch.cursor < 0:
                    watch.cursor = revision
                self._send_json({"id": id, "open": {"revision": revision}})
                self.api.hub.add(watch)

        def on_error(error: ApiError) -> None:
            if self.watches.get(id) is watch:
                del self.watches[id]
                self._drop(watch)
                self._refuse(id, error)

        self.api.reads.revision(self.call.plan, on_revision, on_error)

    def _drop(self, watch: Watch) -> None:
        self.api.hub.drop(watch)
        self.api.stats.watches -= 1

    def send_events(self, watch: Watch, events: list[Event]) -> None:
        documents = [event_json(event, watch.values) for event in events]
        self._send_json({"id": watch.id, "events": documents, "revision": events[-1].revision})

    def send_progress(self, watch: Watch, revision: int) -> None:
        self._send_json({"id": watch.id, "progress": {"revision": revision}})

    def _on_outage(self, has_begun: bool) -> None:
        for id in list(self.watches):
            self._send_json({"id": id, "interrupted": INTERRUPTED} if has_begun else {"id": id, "resumed": {}})

    def compacted(self, watch: Watch, oldest: int, revision: int) -> None:
        if self.watches.pop(watch.id, None) is not None:
            self.api.stats.watches -= 1
        self._send_json({"id": watch.id, "compacted": {"oldest": oldest, "revision": revision}})

    # -- flow control and shutdown

    def on_writable(self, writable: bool) -> None:
        self._stalled = not writable
        if self.over:
            return
        if not writable:
            self.api.wheel.arm(self.alarm, self.api.loop.time() + self.api.config.watch_stall)
            return
        self._schedule_heartbeat()
        for watch in list(self.watches.values()):
            self.api.hub.resume(watch)

    def on_gone(self) -> None:
        self._end()
        self.api.wheel.release(self.alarm)

    def _end(self) -> None:
        if not self.over:
            self.over = True
            self.api.wheel.drop(self.alarm)
            self.api.outages.drop(self._on_outage)
            for watch in self.watches.values():
                self._drop(watch)
            self.watches.clear()

    def on_deadline(self, now: float) -> None:
        if self.over or self._stalled:
            self.api.stats.slow += not self.over
            self.transport.abort()
            return
        for watch in list(self.watches.values()):
            if watch.live:
                self.send_progress(watch, self.api.hub.reached(watch))
        self._schedule_heartbeat()

    def end(self) -> None:
        """Close the socket on agent shutdown."""
        for id in list(self.watches):
            self._send_json(
                {"id": id, "closed": {"error": "stopped", "detail": "the agent is shutting down; resume on another agent, or later"}}
            )
        self.close(1001, "the agent is shutting down")

    def _send_json(self, document: Any) -> None:
        if not self.over:
            self.send_text(to_json(document).decode("utf-8"))
            self._schedule_heartbeat()

    def on_closing(self) -> None:
        self._end()
        self.api.wheel.arm(self.alarm, self.api.loop.time() + self.api.config.watch_stall)

    def _schedule_heartbeat(self) -> None:
        if not self._stalled:
            self.api.wheel.arm(self.alarm, self.api.loop.time() + self.api.config.heartbeat)
