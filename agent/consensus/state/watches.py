"""Request handlers for watches (event stream, WebSocket, long poll) and election observers."""

import json
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from agent.consensus.machine.history import Compacted
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.records import Event
from agent.consensus.machine.sorted_keys import end_of_prefix
from agent.consensus.state.conditions import ElectionChange
from agent.consensus.state.context import INTERRUPTED, StateContext
from agent.consensus.state.encoding import event_json, event_text
from agent.consensus.state.errors import leader_lost
from agent.consensus.state.kv import PAGE_BYTES
from agent.consensus.state.queries import LATEST, ReadResponse
from agent.consensus.state.reads import relay_response
from agent.consensus.state.responses import Election, ErrorDetails, Events
from agent.consensus.state.waits import Wait
from agent.consensus.state.watch_hub import WATCH_BUFFER_BYTES, Watch, page
from agent.consensus.state.websocket import WatchSocket
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.api.plan import CallPlan, parse_int
from agent.runtime.api.websocket import wants_websocket
from agent.runtime.api.wire import date, to_json
from agent.runtime.timer_wheel import Alarm

EVENTS: Final = 100
EVENTS_MAX: Final = 1_000
SCAN_MAX: Final = 8_192
"""Events scanned per request. The response says where to continue."""
WAIT_S_MAX: Final = 60.0
RETRY_MS: Final = 2_000
BEAT: Final = b": still here\n\n"


def is_of_another(plan: CallPlan, after: int, revision: int) -> bool:
    """Whether a client resumes from a revision that a recreated store has not reached, and so would miss its next events."""
    return after > revision and plan.consistency != "stale" and bool(plan.sender.head.get(b"last-event-id"))


class EventStream:
    """A connection switched to server-sent events, for a key watch or an election observer.

    It calls `on_begin` once it may write and `on_end` when it ends.
    """

    def __init__(self, api: StateContext, on_begin: Callable[[EventStream], None], on_end: Callable[[], None]) -> None:
        self.alarm = Alarm(self.on_deadline)
        self.api = api
        self.transport: Any = None
        self.over = False
        self._on_begin = on_begin
        self._on_end = on_end
        self._stalled = False
        self.watch: Watch | None = None
        self.on_ready: Callable[[], None] | None = None
        """For streams without a watch, called when the connection becomes writable again."""
        api.stats.watches += 1

    @property
    def ready(self) -> bool:
        return not self.over and not self._stalled

    # -- Stream

    def begin(self, transport: Any) -> None:
        self.transport = transport
        transport.set_write_buffer_limits(high=WATCH_BUFFER_BYTES)
        transport.write(
            b"HTTP/1.1 200 OK\r\nDate: %b\r\nContent-Type: text/event-stream\r\nCache-Control: no-store\r\n"
            b"Connection: close\r\n\r\nretry: %d\n\n" % (date(), RETRY_MS)
        )
        self._schedule_heartbeat()
        self.api.outages.add(self._on_outage)
        self._on_begin(self)

    def on_data(self, data: bytes) -> None:
        """Ignore data from the client."""

    def on_writable(self, writable: bool) -> None:
        self._stalled = not writable
        if self.over:
            return
        if not writable:
            self.api.wheel.arm(self.alarm, self.api.loop.time() + self.api.config.watch_stall)
            return
        self._schedule_heartbeat()
        if self.watch is not None:
            self.api.hub.resume(self.watch)
        elif self.on_ready is not None:
            self.on_ready()

    def on_gone(self) -> None:
        self._end()
        self.api.wheel.release(self.alarm)

    def _end(self) -> None:
        if not self.over:
            self.over = True
            self.api.stats.watches -= 1
            self.api.wheel.drop(self.alarm)
            self.api.outages.drop(self._on_outage)
            self._on_end()

    def on_deadline(self, now: float) -> None:
        if self.over or self._stalled:
            self.api.stats.slow += not self.over
            self.transport.abort()
        elif self.watch is not None:
            self.send_progress(self.watch, self.api.hub.reached(self.watch))
        else:
            self.write(BEAT)

    def _on_outage(self, has_begun: bool) -> None:
        if has_begun:
            self.send_event("interrupted", INTERRUPTED)
        else:
            self.send_event("resumed", {})

    # -- output

    def write(self, data: bytes) -> None:
        if not self.over:
            self.transport.write(data)
            self._schedule_heartbeat()

    def send_event(self, event: str, document: Any) -> None:
        self.write(b"event: %b\ndata: %b\n\n" % (event.encode("ascii"), to_json(document)))

    def send_events(self, watch: Watch, events: list[Event]) -> None:
        parts: list[bytes] = []
        last = len(events) - 1
        for position, event in enumerate(events):
            if position == last or events[position + 1].revision != event.revision:
                # Only a revision's last event gets an ID, so that a resuming client skips none.
                parts.append(b"id: %d\n" % event.revision)
            parts.append(event_text(event, watch.values))
        self.write(b"".join(parts))

    def send_progress(self, watch: Watch, revision: int) -> None:
        """An ID without an event moves the client's `Last-Event-ID` on."""
        self.write(b"id: %d\n%b" % (revision, BEAT))

    def compacted(self, watch: Watch, oldest: int, revision: int) -> None:
        self.send_event("compacted", {"oldest": oldest, "revision": revision})
        self.finish()

    def end(self) -> None:
        """Close the stream on agent shutdown."""
        self.send_event("closed", {"error": "stopped", "detail": "the agent is shutting down; resume on another agent, or later"})
        self.finish()

    def finish(self) -> None:
        """Close the stream, flushing buffered data if the client reads it in time."""
        if not self.over:
            self._end()
            self.transport.close()
            self.api.wheel.arm(self.alarm, self.api.loop.time() + self.api.config.watch_stall)

    def _schedule_heartbeat(self) -> None:
        if not self._stalled:
            self.api.wheel.arm(self.alarm, self.api.loop.time() + self.api.config.heartbeat)


def watched(plan: CallPlan) -> tuple[bytes, bytes]:
    """Return the watched range [start, end). Raises ApiError (400)."""
    parameters = plan.parameters
    given = [name for name in ("key", "prefix", "start") if name in parameters]
    if len(given) > 1:
        raise bad(given[1], f"{given[0]} beside it", "one of key, prefix, or start and end")
    if "key" in parameters:
        return parameters["key"], parameters["key"] + b"\0"
    if "prefix" in parameters:
        return parameters["prefix"], end_of_prefix(parameters["prefix"])
    return parameters.get("start", b""), parameters.get("end", b"")


def _after(plan: CallPlan) -> int:
    """Return the revision to resume after, or -1 to start now."""
    seen = plan.sender.head.get(b"last-event-id")
    if seen:
        return parse_int("Last-Event-ID", seen)
    return plan.number("after", -1)


def check_room(api: StateContext) -> None:
    if not api.has_room_for_watch:
        raise ApiError(503, "busy", f"this agent has reached its limit of {api.config.watches_max} watches")


def watch(api: StateContext, call: Call) -> None:
    plan = call.plan
    start, end = watched(plan)
    after = _after(plan)
    values = plan.flag("values", default=True)
    check_room(api)
    if wants_websocket(plan.sender.head):
        call.become(WatchSocket(api, call, (start, end, after, values) if plan.parameters else None))
    else:
        _open_stream(api, call, partial(_stream, api, call, Watch(None, 0, start, end, after, values)))


def _open_stream(api: StateContext, call: Call, start: Callable[[int], None]) -> None:
    """Call `start` with the store's revision, or fail the call."""

    def on_revision(revision: int) -> None:
        if call.answered or call.connection.disconnected:
            return
        try:
            check_room(api)
        except ApiError as error:
            call.fail(error)
        else:
            start(revision)

    api.reads.revision(call.plan, on_revision, call.fail)


def _stream(api: StateContext, call: Call, watch: Watch, revision: int) -> None:
    if watch.cursor < 0:
        watch.cursor = revision

    def begin(stream: EventStream) -> None:
        stream.send_event("open", {"revision": revision})
        if is_of_another(call.plan, watch.cursor, revision):
            stream.compacted(watch, revision, revision)
            return
        stream.watch = watch
        api.hub.add(watch)

    stream = EventStream(api, begin, lambda: api.hub.drop(watch))
    watch.sink = stream
    call.become(stream)


# -- long polling


class Poll:
    """A sink that is always ready, responds to one call with the first events and then removes its watch."""

    ready = True

    def __init__(self, api: StateContext, call: Call, after: int) -> None:
        """Raises ApiError."""
        check_room(api)
        plan = call.plan
        self._api = api
        self._call = call
        self._watch = Watch(self, 0, *watched(plan), after, plan.flag("values", default=True))
        self._timer = api.loop.call_later(plan.seconds("wait", 0.0, WAIT_S_MAX), self._on_timeout)
        self._is_over = False

    def start(self) -> None:
        self._api.stats.watches += 1
        self._call.on_gone = self._stop
        if self._call.plan.consistency != "stale":
            self._api.outages.add(self._on_outage)
        self._api.hub.add(self._watch)

    def send_events(self, watch: Watch, events: list[Event]) -> None:
        self._stop()
        _send_events(self._call, events, watch.values)

    def send_progress(self, watch: Watch, revision: int) -> None:
        self._stop()
        _send_events(self._call, [], watch.values, revision)

    def compacted(self, watch: Watch, oldest: int, revision: int) -> None:
        self._stop()
        self._call.fail(_compacted_error(oldest, revision))

    def _on_timeout(self) -> None:
        self.send_progress(self._watch, self._api.hub.reached(self._watch))

    def _on_outage(self, has_begun: bool) -> None:
        self._stop()
        self._call.fail(leader_lost(command=False))

    def _stop(self) -> None:
        if not self._is_over:
            self._is_over = True
            self._timer.cancel()
            self._api.stats.watches -= 1
            self._api.outages.drop(self._on_outage)
            self._api.hub.drop(self._watch)


def events(api: StateContext, call: Call) -> None:
    plan = call.plan
    watched(plan)
    plan.number("limit", EVENTS, EVENTS_MAX)
    wait_s = plan.seconds("wait", 0.0, WAIT_S_MAX)
    if "after" not in plan.parameters:
        raise bad("after", "nothing", "the revision after which events are wanted")
    if wait_s > 0.0:
        api.reads.add(call, partial(_events, api), partial(_relay_or_wait, api))
    else:
        api.reads.add(call, partial(_events, api))


def _relay_or_wait(api: StateContext, call: Call, response: ReadResponse) -> None:
    found = json.loads(response.body)
    if response.status != 200 or found["events"] or found["more"]:
        relay_response(call, response)
    else:
        Poll(api, call, found["revision"]).start()


def _events(api: StateContext, machine: Machine, call: Call) -> None:
    plan = call.plan
    start, end = watched(plan)
    after = plan.number("after", 0)
    limit = max(plan.number("limit", EVENTS, EVENTS_MAX), 1)
    watch = Watch(None, 0, start, end, after, plan.flag("values", default=True))
    matching: list[Event] = []
    cursor = machine.kv.resume_point(after, start, end)
    scanned = 0
    more = False
    try:
        while len(matching) < limit:
            found = machine.kv.events_after(cursor, EVENTS_MAX)
            if not found:
                break
            if scanned >= SCAN_MAX:
                more = True
                break
            scanned += len(found)
            cursor = found[-1].revision
            matching.extend(event for event in found if watch.covers(event.key))
    except Compacted as error:
        raise _compacted_error(error.oldest, machine.revision) from None
    wait_s = plan.seconds("wait", 0.0, WAIT_S_MAX)
    if matching or more or wait_s <= 0.0:
        batch = matching[: page(matching, limit, PAGE_BYTES, watch.values)]
        truncated = len(batch) < len(matching)
        _send_events(call, batch, watch.values, batch[-1].revision if truncated else max(cursor, after), more or truncated)
        return
    Poll(api, call, max(cursor, after)).start()


def _send_events(call: Call, events: list[Event], values: bool, revision: int = -1, more: bool = False) -> None:
    """Send a page of events. `revision` is the next cursor, and `more` tells the client to poll again immediately."""
    revision = revision if revision >= 0 else events[-1].revision
    call.answer(Events(events=[event_json(event, values) for event in events], revision=revision, more=more), revision)


def _compacted_error(oldest: int, revision: int) -> ApiError:
    text = "events after that revision are no longer kept: read the range again, then resume after the returned revision"
    return ApiError(410, "compacted", text, **ErrorDetails(oldest=oldest, revision=revision))


# -- election observers


def observe(api: StateContext, call: Call) -> None:
    check_room(api)
    _open_stream(api, call, lambda revision: call.become(Observer(api, call.plan).stream))


class Observer:
    """Streams an election's changes. A client that reads slowly gets only the latest."""

    def __init__(self, api: StateContext, plan: CallPlan) -> None:
        self._api = api
        self._name = plan.name
        self._sent: Election | None = None
        self._not_before = 0 if plan.consistency == "stale" else LATEST
        self._wait: Wait | None = None
        self.stream = EventStream(api, lambda stream: self._await_change(), self._stop)
        self.stream.on_ready = self._await_change

    def _await_change(self) -> None:
        if self._wait is None and self.stream.ready:
            self._wait = Wait(ElectionChange(self._name, self._sent), self._send, self._not_before)
            self._api.waits.add(self._wait)

    def _send(self, election: Election) -> None:
        assert self._wait is not None
        self._sent, self._not_before, self._wait = election, self._wait.not_before, None
        self.stream.send_event("leader", election)
        self._await_change()

    def _stop(self) -> None:
        if self._wait is not None:
            self._api.waits.drop(self._wait)
