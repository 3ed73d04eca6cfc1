"""Serves reads for agents without a replica. The responder first makes sure its copy is fresh.

Queries and responses are opaque bytes here; `agent.state` defines them.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final, Literal, Protocol

from agent.consensus.messages import CommandResult, Queries, Query, QueryResults

WAITING_MAX: Final = 10_000
POLL_S: Final = 0.1
ANSWER_BYTES_MAX: Final = 7 * 1024 * 1024
"""Fits a 1 MiB value with worst-case JSON escaping, and still fits one peer transport record."""

Answer = Callable[[str, bytes], None]
"""Called once, with ("", response) or (reason, b"")."""


class ReadableGroup(Protocol):
    """The group operations that remote reads need: finding the leader, messaging and refreshing the local copy."""

    def leader_name(self) -> str: ...
    def send_message(self, name: str, message: Queries | QueryResults) -> bool: ...
    def read(self, consistency: Literal["linearizable", "lease"], ready: Callable[[str, int], None]) -> None: ...


class _PendingRead:
    __slots__ = ("answer", "deadline", "to")

    def __init__(self, answer: Answer, deadline: float, to: str) -> None:
        self.answer = answer
        self.deadline = deadline
        self.to = to


class RemoteReader:
    """`agent.state` sets `on_query`, which runs a query on the local state machine and raises ValueError if it is malformed."""

    def __init__(self, service: ReadableGroup) -> None:
        self._service = service
        self._loop = asyncio.get_running_loop()
        self.on_query: Callable[[bytes], bytes] = _reject_query
        self._pending: dict[int, _PendingRead] = {}
        self._last = 0
        self._timer: asyncio.TimerHandle | None = None
        self.served = 0

    def query(self, question: bytes, lease: bool, answer: Answer, timeout_s: float) -> None:
        """Send a query to the leader. `answer` is called once, never synchronously."""
        name = self._service.leader_name()
        if not name or len(self._pending) >= WAITING_MAX:
            self._loop.call_soon(answer, "busy" if name else "timeout", b"")
            return
        self._last += 1
        self._pending[self._last] = _PendingRead(answer, time.monotonic() + timeout_s, name)
        if not self._service.send_message(name, Queries((Query(self._last, lease, question),))):
            self._loop.call_soon(self._end, self._last, "timeout", b"")
        if self._timer is None:
            self._timer = self._loop.call_later(POLL_S, self._expire)

    def _end(self, ticket: int, reason: str, data: bytes) -> None:
        pending = self._pending.pop(ticket, None)
        if pending is not None:
            pending.answer(reason, data)

    def _expire(self) -> None:
        self._timer = None
        now = time.monotonic()
        for ticket in [ticket for ticket, pending in self._pending.items() if pending.deadline <= now]:
            self._end(ticket, "timeout", b"")
        if self._pending:
            self._timer = self._loop.call_later(POLL_S, self._expire)

    def take(self, name: str, message: Queries | QueryResults) -> None:
        """Handle another agent's queries or responses."""
        if isinstance(message, QueryResults):
            for result in message.items:
                self._end(result.ticket, result.reason, result.outcome)
            return
        for item in message.items:
            self._serve(name, item)

    def _serve(self, name: str, item: Query) -> None:
        self.served += 1

        def ready(reason: str, index: int) -> None:
            data = b""
            if not reason:
                try:
                    data = self.on_query(item.question)
                except ValueError:
                    reason = "invalid"
            if len(data) > ANSWER_BYTES_MAX:
                reason, data = "too_large", b""
            self._service.send_message(name, QueryResults((CommandResult(item.ticket, reason, data),)))

        self._service.read("lease" if item.lease else "linearizable", ready)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for ticket in list(self._pending):
            self._end(ticket, "stopped", b"")


def _reject_query(question: bytes) -> bytes:
    raise ValueError("this agent does not serve remote reads")
