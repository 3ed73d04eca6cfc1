"""A pipelined Redis connection. Commands issued in one event-loop iteration are sent in one write.

A cancelled or timed-out command keeps its place in the queue and its reply is discarded. A stalled connection is closed, failing all
pending commands.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from hiredis import HiredisError, PushNotification, Reader, pack_command

from agent.cache.redis.interfaces import TierError
from agent.cache.redis.tracking import REMEMBER
from agent.core.queue_budget import queue_budget

STALLED_TIMEOUTS: Final = 4
"""A connection is replaced if a reply is overdue by this many timeouts."""
STALLED_S_MIN: Final = 0.25
LATE_S: Final = 0.02
"""A timer that fires later than this means that this process stalled, so pending calls get a matching extension."""
TICK_S: Final = 0.002
"""Minimum extension. uvloop has millisecond timers, and a shorter one would fire before the loop reads any input."""

Argument = bytes | str | int
Reply = Any
"""A Redis reply: bytes, a number, None, a list, or a ReplyError value."""


class _Call:
    """An entry in the reply queue. `future` is None if the reply is to be discarded."""

    __slots__ = ("began", "deadline", "future")

    def __init__(self, future: asyncio.Future[Reply] | None, began: float, deadline: float) -> None:
        self.future = future
        self.began = began
        self.deadline = deadline


class Connection(asyncio.Protocol):
    """A pipelined connection. `timeout_s` is the default call timeout. `lost` is called once, with the reason, when it closes."""

    def __init__(self, loop: asyncio.AbstractEventLoop, timeout_s: float, lost: Callable[[Connection, str], None]) -> None:
        self.loop = loop
        self.timeout_s = timeout_s
        self.open = False
        self.answered_at = 0.0
        """Loop time of the last received data."""
        self.login = ("", "")
        """The user name and password that the server last accepted."""
        self.on_push: Callable[[Connection, Reply], None] | None = None
        """Receives push messages, in order with the replies."""
        self._lost = lost
        self._transport: asyncio.Transport
        self._reader = Reader()
        self._calls: deque[_Call] = deque()
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._flushing = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0.0
        self._extended = False
        self._stalled_s = max(STALLED_TIMEOUTS * timeout_s, STALLED_S_MIN)
        self._close_reason = ""

    @property
    def in_flight(self) -> int:
        """Commands awaiting a reply, including abandoned ones."""
        return len(self._calls)

    @property
    def queued_bytes(self) -> int:
        return self._out_bytes + self._transport.get_write_buffer_size() if self.open else 0

    def call(self, *command: Argument, timeout_s: float = 0.0, asking: bool = False, remember: bool = False) -> asyncio.Future[Reply]:
        """Send a command and return a future of its reply, which may fail with TierError: `timeout`, `gone` or `busy`.

        A `timeout_s` of 0 uses the default. `asking` prepends ASKING, for a slot that is migrating to this node. `remember` makes Redis
        track the keys read; it is ignored with `asking`, because the two cannot be combined.
        """
        future: asyncio.Future[Reply] = self.loop.create_future()
        if not self.open:
            future.set_exception(TierError("gone", self._close_reason or "not connected"))
            return future
        if queue_budget().is_full(self):
            future.set_exception(TierError("busy", f"{self.queued_bytes} bytes wait to be sent to this node"))
            return future
        now = self.loop.time()
        deadline = now + (timeout_s or self.timeout_s)
        if asking:
            self._calls.append(_Call(None, now, deadline))
            self._out.append(b"*1\r\n$6\r\nASKING\r\n")
        elif remember:
            self._calls.append(_Call(None, now, deadline))
            self._out.append(REMEMBER)
        self._calls.append(_Call(future, now, deadline))
        packed: bytes = pack_command(command)  # type: ignore[arg-type]  # its stub means a tuple of one
        self._out.append(packed)
        self._out_bytes += len(packed)
        if not self._flushing:
            self._flushing = True
            self.loop.call_soon(self._flush)
        if self._timer is None or deadline < self._timer_at:
            self._arm(deadline)
        return future

    def subscribe(self, channel: bytes) -> None:
        """Subscribe an idle connection to a channel. The confirmation is a push message, and a refusal closes the connection."""
        if self.open:
            self._transport.write(pack_command((b"SUBSCRIBE", channel)))  # type: ignore[arg-type]  # as in `call`

    def close(self, why: str = "closed") -> None:
        """Close the connection. Pending calls fail with `gone`."""
        self._close_reason = self._close_reason or why
        if self.open:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport  # type: ignore[assignment]
        self.open = True
        self.answered_at = self.loop.time()

    def data_received(self, data: bytes) -> None:
        self.answered_at = self.loop.time()
        self._extended = False
        try:
            self._reader.feed(data)
            gets, calls = self._reader.gets, self._calls
            while (reply := gets()) is not False:
                if type(reply) is PushNotification:
                    if self.on_push is not None:
                        self.on_push(self, reply)
                    continue
                future = calls.popleft().future
                if future is not None and not future.done():
                    future.set_result(reply)
        except (HiredisError, IndexError) as error:
            self.close(f"invalid or unsolicited RESP reply: {error!r}")

    def connection_lost(self, error: Exception | None) -> None:
        self.open = False
        self._close_reason = self._close_reason or (
            f"the connection broke: {error}" if error is not None else "Redis closed the connection"
        )
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        calls, self._calls = self._calls, deque()
        for call in calls:
            if call.future is not None and not call.future.done():
                call.future.set_exception(TierError("gone", self._close_reason))
        self._lost(self, self._close_reason)

    def _flush(self) -> None:
        self._flushing = False
        out = self._out
        self._out = []
        self._out_bytes = 0
        if self.open:
            self._transport.write(out[0] if len(out) == 1 else b"".join(out))

    def _arm(self, when: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = when
        self._timer = self.loop.call_at(when, self._expire)

    def _expire(self) -> None:
        """Fail timed-out calls, and close the connection if the oldest has stalled."""
        now = self.loop.time()
        self._timer = None
        late_s = now - self._timer_at
        if late_s > LATE_S and not self._extended:
            self._extended = True  # not twice in a row without a reply, or a constantly stalled machine would wait forever
            grace_s = max(min(late_s, self.timeout_s), TICK_S)
            for call in self._calls:
                call.began += late_s
                call.deadline += late_s + grace_s
            self._arm(now + grace_s)
            return
        self._extended = False
        next_at = float("inf")
        for call in self._calls:
            future = call.future
            if future is None or future.done():
                continue
            if call.deadline <= now:
                future.set_exception(TierError("timeout", f"no answer in {1000 * (now - call.began):.0f} ms"))
            elif call.deadline < next_at:
                next_at = call.deadline
        if self._calls:
            stalled_at = self._calls[0].began + self._stalled_s
            if stalled_at <= now:
                self.close(f"no replies for {1000 * self._stalled_s:.0f} ms")
                return
            next_at = min(next_at, stalled_at)
        if next_at != float("inf"):
            self._arm(max(next_at, now + TICK_S))
