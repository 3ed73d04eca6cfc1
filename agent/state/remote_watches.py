"""Watches on agents without a replica, implemented by polling an agent that has one."""

import json
from collections.abc import Callable
from typing import Any, Final

from agent.runtime.api.call import Call
from agent.runtime.api.wire import JSON, to_json
from agent.state.context import StateContext
from agent.state.remote_reads import ReadResponse
from agent.state.sse import EventStream, is_of_another

POLL_S: Final = 0.2
EVENTS_MAX: Final = 1000
REQUEST_TIMEOUT_S: Final = 5.0
RANGE: Final = ("key", "prefix", "start", "end", "values")


class Feed:
    """Polls for events after revision `after` (-1 for now) until stopped.

    - `on_start`: receives the current revision at the start.
    - `on_events`: receives JSON events and the revision they reach.
    - `on_compacted`: receives the `compacted` error, after which the feed has stopped.
    - `ready`: polling pauses while it returns False.
    """

    def __init__(
        self,
        api: StateContext,
        call: Call,
        after: int,
        on_start: Callable[[int], None],
        on_events: Callable[[list[Any], int], None],
        on_compacted: Callable[[dict[str, Any]], None],
        ready: Callable[[], bool] = lambda: True,
    ) -> None:
        self._api = api
        self._range = {name: value for name, value in call.plan.parameters.items() if name in RANGE}
        self._after = after
        self._on_start: Callable[[int], None] | None = on_start
        self._deliver = on_events
        self._on_compacted = on_compacted
        self._ready = ready
        self._limit = EVENTS_MAX
        self._stopped = False
        self._timer: Any = None
        self._poll()

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _poll(self) -> None:
        self._timer = None
        if self._on_start is not None:
            # Any linearizable read returns the current revision.
            self._api.remote_reads.query("GET /v1/kv", b"", {"count": b"true", "prefix": b"\0"}, REQUEST_TIMEOUT_S, self._on_revision)
            return
        if not self._ready():
            self._schedule_poll(POLL_S)
            return
        parameters = {**self._range, "after": b"%d" % self._after, "limit": b"%d" % self._limit}
        self._api.remote_reads.query("GET /v1/events", b"", parameters, REQUEST_TIMEOUT_S, self._on_events)

    def _schedule_poll(self, seconds: float) -> None:
        if not self._stopped:
            self._timer = self._api.loop.call_later(seconds, self._poll)

    def _on_revision(self, reason: str, response: ReadResponse | None) -> None:
        if self._stopped:
            return
        if response is not None and response.status == 200 and self._on_start is not None:
            revision = json.loads(response.body)["revision"]
            on_start, self._on_start = self._on_start, None
            if self._after < 0:
                self._after = revision
            on_start(revision)
            self._schedule_poll(0.0)
        else:
            self._schedule_poll(POLL_S)

    def _on_events(self, reason: str, response: ReadResponse | None) -> None:
        if self._stopped:
            return
        if reason == "too_large" and self._limit > 1:
            self._limit = 1
            self._schedule_poll(0.0)
            return
        self._limit = EVENTS_MAX
        if response is None or response.status not in (200, 410) or response.kind != JSON:
            self._schedule_poll(POLL_S)
            return
        document = json.loads(response.body)
        if response.status == 410:
            self.stop()
            self._on_compacted(document)
            return
        events = document["events"]
        self._after = document["revision"]
        if events:
            self._deliver(events, self._after)
        self._schedule_poll(0.0 if events or document["more"] else POLL_S)


def stream(api: StateContext, call: Call, after: int) -> None:
    """Serve a watch as server-sent events."""
    feeds: list[Feed] = []

    def begin(stream: EventStream) -> None:
        def on_start(revision: int) -> None:
            stream.send_event("open", {"revision": revision})
            if is_of_another(call.plan, after, revision):
                on_compacted({"oldest": revision, "revision": revision})

        def on_events(events: list[Any], revision: int) -> None:
            parts = []
            for position, event in enumerate(events):
                if position + 1 == len(events) or events[position + 1]["revision"] != event["revision"]:
                    parts.append(b"id: %d\n" % event["revision"])
                kind = event.pop("type")
                parts.append(b"event: %b\ndata: %b\n\n" % (kind.encode("ascii"), to_json(event)))
            api.stats.events += len(events)
            stream.write(b"".join(parts))

        def on_compacted(document: dict[str, Any]) -> None:
            api.stats.compacted += 1
            stream.send_event("compacted", {"oldest": document["oldest"], "revision": document["revision"]})
            stream.finish()

        feeds.append(Feed(api, call, after, on_start, on_events, on_compacted, lambda: stream.ready))

    def end() -> None:
        for feed in feeds:
            feed.stop()

    call.become(EventStream(api, begin, end))


def hold(api: StateContext, call: Call, after: int, wait_s: float) -> None:
    """Serve a long poll, which returns on the first events or on timeout."""

    def end(document: dict[str, Any], status: int = 200) -> None:
        feed.stop()
        timer.cancel()
        if not call.answered:
            call.answer(document, document["revision"], status)

    feed = Feed(
        api,
        call,
        after,
        lambda revision: None,
        lambda events, revision: end({"events": events, "revision": revision, "more": False}),
        lambda document: end(document, 410),
    )
    timer = api.loop.call_later(wait_s, end, {"events": [], "revision": after, "more": False})
    call.on_gone = feed.stop
