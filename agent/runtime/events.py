"""A ring buffer of numbered events, served as server-sent events to a bounded number of clients.

A client is only a cursor, so slow clients use no extra memory. One that stalls or falls behind the ring is disconnected; on
reconnecting with `Last-Event-ID` it learns how many events it missed.
"""

import asyncio
import json
from collections import deque
from typing import Any, Final

from aiohttp import web

from agent.core.statuses import EventGap

RING_MAX: Final = 512
"""Maximum retained events. With one per join or failure, this covers minutes even in a large cluster."""
READERS_MAX: Final = 64
BATCH_MAX: Final = 64
"""Maximum events per write."""
TEXT_MAX: Final = 512
"""Maximum characters per text field."""
HEARTBEAT_S: Final = 15.0
"""Interval of keep-alive comments on an idle stream, which proxies and clients would otherwise close."""
POLL_S: Final = 1.0
"""How often an idle stream checks whether its client has disconnected."""
WRITE_S: Final = 10.0
"""How long a write may wait for its reader."""
RETRY_MS: Final = 2000


class ReaderLagged(Exception):
    """A reader's next event has already been dropped from the ring."""


class EventRing:
    """A bounded log of numbered events.

    `life` differs for each run of the agent, so that IDs from an earlier run are recognized. `kinds` get their own event names; all others
    are sent as `other`, because browsers only receive names that they subscribe to. `fields` are the text fields besides `at` and `kind`.
    """

    def __init__(self, life: int, kinds: frozenset[str], fields: tuple[str, ...]) -> None:
        self.life = life
        self.kinds = kinds
        self.fields = fields
        self.newest = 0
        """Number of the latest event; the first is 1."""
        self.closed = False
        self._events: deque[dict[str, Any]] = deque(maxlen=RING_MAX)
        self._wakes: set[asyncio.Event] = set()

    def add(self, event: dict[str, Any]) -> None:
        """Append an event and wake the readers. Its fields are converted to text and truncated."""
        self.newest += 1
        self._events.append(
            {
                "id": f"{self.life}-{self.newest}",
                "at": float(event.get("at", 0.0)),
                "kind": str(event.get("kind", ""))[:TEXT_MAX],
                **{name: str(event.get(name, ""))[:TEXT_MAX] for name in self.fields},
            }
        )
        for wake in self._wakes:
            wake.set()

    def after(self, number: int) -> list[dict[str, Any]]:
        """Return a batch of events after `number`. Raises Overtaken if the next one was dropped."""
        oldest = self.newest - len(self._events) + 1
        if number + 1 < oldest:
            raise ReaderLagged
        start = number + 1 - oldest
        return [self._events[at] for at in range(start, min(start + BATCH_MAX, len(self._events)))]

    def place(self, identifier: str) -> tuple[int, int]:
        """Return the resume position for a Last-Event-ID and the number of missed events, or -1 if the ID is from an earlier run."""
        life, _, number = identifier.partition("-")
        oldest = self.newest - len(self._events) + 1
        if life != str(self.life) or not (number.isascii() and number.isdigit()) or int(number[:18]) > self.newest:
            return oldest - 1, -1
        seen = int(number)
        return max(seen, oldest - 1), max(oldest - 1 - seen, 0)

    def close(self) -> None:
        """End all streams."""
        self.closed = True
        for wake in self._wakes:
            wake.set()

    async def stream(self, request: web.Request) -> web.StreamResponse:
        """Stream events to a client until it disconnects."""
        if self.is_full:
            return web.json_response({"error": f"the limit of {READERS_MAX} readers is reached"}, status=503)
        wake = asyncio.Event()
        self._wakes.add(wake)
        try:
            return await self._send_events(request, wake)
        finally:
            self._wakes.discard(wake)

    @property
    def readers(self) -> int:
        return len(self._wakes)

    @property
    def is_full(self) -> bool:
        """Whether one more reader would be refused."""
        return len(self._wakes) >= READERS_MAX

    async def _send_events(self, request: web.Request, wake: asyncio.Event) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream", "Cache-Control": "no-store"})
        number, first = self._begin(request)
        await response.prepare(request)
        data = f"retry: {RETRY_MS}\n\n{first}".encode()
        silent_s = 0.0
        while not self.closed and request.transport is not None:
            try:
                if data:
                    async with asyncio.timeout(WRITE_S):
                        await response.write(data)
                    silent_s = 0.0
                events = self.after(number)
            except TimeoutError, ReaderLagged:
                if request.transport is not None:
                    request.transport.abort()
                break
            except ConnectionError:
                break
            number += len(events)
            data = "".join(map(self._as_text, events)).encode()
            if not events:
                if not await _wait_for(wake, POLL_S):
                    silent_s += POLL_S
                    data = b": still here\n\n" if silent_s >= HEARTBEAT_S else b""
                wake.clear()
        return response

    def _begin(self, request: web.Request) -> tuple[int, str]:
        """Return a reader's starting position and the stream's preamble."""
        seen = request.headers.get("Last-Event-ID", "")
        if not seen:
            wanted = request.query.get("recent", "0")
            count = int(wanted[:9]) if wanted.isascii() and wanted.isdigit() else 0
            return self.newest - min(count, len(self._events)), ""
        number, missed = self.place(seen)
        if missed:
            return number, f"event: gap\ndata: {json.dumps(EventGap(missed=missed if missed > 0 else None))}\n\n"
        return number, ""

    def _as_text(self, event: dict[str, Any]) -> str:
        """Format a server-sent event. JSON encoding escapes line breaks."""
        name = event["kind"] if event["kind"] in self.kinds else "other"
        return f"id: {event['id']}\nevent: {name}\ndata: {json.dumps(event)}\n\n"


async def _wait_for(wake: asyncio.Event, seconds: float) -> bool:
    """Wait for the event and return whether it was set in time."""
    try:
        async with asyncio.timeout(seconds):
            await wake.wait()
    except TimeoutError:
        return False
    return True
