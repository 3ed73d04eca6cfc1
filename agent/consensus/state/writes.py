"""Submits commands under a session, so a retry at a new leader never executes twice.

Requests without a client session use the agent's own. In-flight request numbers must fit the session's window; further requests wait
for the oldest to finish. If the store has no room for a session, commands go without one and are not retried, so that it can be emptied.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from msgspec import Raw, Struct

from agent.consensus.interfaces import Done
from agent.consensus.machine.commands import Idempotent, SessionEnd, SessionKeep, SessionOpen
from agent.consensus.machine.envelope import encode_command
from agent.consensus.machine.outcome import Outcome
from agent.consensus.state.errors import leader_lost, of_outcome, of_reason
from agent.consensus.state.service import Service
from agent.consensus.state.stats import StateStats
from agent.consensus.urgency import is_renewal
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError

TTL_S: Final = 600.0
"""TTL of the agent's session, far longer than any request."""
WINDOW: Final = 2_048
PARKED_MAX: Final = 8_192
OPEN_S: Final = 5.0

Answer = Callable[[Call, Outcome], None]
"""Responds to the call from a successful outcome. May raise ApiError."""


def value_of(outcome: Outcome) -> Any:
    """Return an outcome's value, whose shape depends on the command (`consensus/machine/commands.py`)."""
    return outcome.value


def answer_outcome(call: Call, document: Any, outcome: Outcome, status: int = 200, fields: bytes = b"") -> None:
    """Send a JSON response with the outcome's revision and replay headers."""
    if outcome.replayed:
        fields += b"Pilotfish-Replayed: true\r\n"
    call.answer(document, outcome.revision, status, fields)


class Write:
    """A command under the agent's own session."""

    __slots__ = ("data", "deadline", "on_result", "request", "session", "tried", "writes")

    def __init__(self, writes: Writes, data: bytes, heard: Done, deadline: float) -> None:
        self.writes = writes
        self.data = data
        self.on_result = heard
        self.deadline = deadline
        self.session = 0
        self.request = 0
        self.tried = False

    def done(self, reason: str, outcome: Outcome | None) -> None:
        self.writes.on_done(self, reason, outcome)


class Caller:
    """Converts a command's result to the call's response."""

    __slots__ = ("answer", "call", "stats")

    def __init__(self, call: Call, answer: Answer, stats: StateStats) -> None:
        self.call = call
        self.answer = answer
        self.stats = stats

    def on_result(self, reason: str, outcome: Outcome | None) -> None:
        call = self.call
        if outcome is not None and outcome.replayed:
            self.stats.replayed += 1
        if call.connection.disconnected and call.on_gone is None:
            return
        try:
            if reason or outcome is None:
                raise of_reason(reason, command=True)
            if outcome.error:
                raise of_outcome(outcome)
            self.answer(call, outcome)
        except ApiError as error:
            call.fail(error)


class Writes:
    def __init__(self, service: Service, stats: StateStats) -> None:
        self._service = service
        self._stats = stats
        self._loop = asyncio.get_running_loop()
        self._session = 0
        self._opening = False
        self._last = 0
        """The last request number issued."""
        self._acked = 0
        """Every request up to this one has its outcome."""
        self._done: set[int] = set()
        self._parked: deque[Write] = deque()
        self._used_at = 0.0
        self._keepalive_timer: asyncio.TimerHandle | None = None
        self._closed = False

    def submit(self, call: Call, command: Struct, answer: Answer) -> None:
        """Submit a command and respond to the call with its outcome. Raises ApiError."""
        plan = call.plan
        if plan.fails_fast and self._service.has_lost_leader:
            raise leader_lost(command=True)
        sender = plan.sender
        data = encode_command(command)
        if sender.idempotency:
            data = encode_command(Idempotent(sender.idempotency, sender.idempotency_ttl_ms, Raw(data)))
        callback = Caller(call, answer, self._stats).on_result
        if sender.session:
            self._service.submit(data, callback, plan.timeout_s, sender.session, sender.request, sender.acked)
        elif is_renewal(data):  # it may run twice, so it need not wait for room in the session's window
            self._service.submit(data, callback, plan.timeout_s, safe=True)
        else:
            self.submit_internal(data, callback, plan.timeout_s)

    def submit_internal(self, data: bytes, callback: Done, timeout_s: float) -> None:
        """Submit a command under the agent's session. `callback` is called once, later. Raises ApiError if the queue is full."""
        now = self._loop.time()
        write = Write(self, data, callback, now + timeout_s)
        if self._session and self._last - self._acked < WINDOW and not self._parked:
            self._send(write, now)
            return
        if len(self._parked) >= PARKED_MAX or self._closed:
            raise of_reason("stopped" if self._closed else "busy", command=True)
        self._parked.append(write)
        self._open()

    def _send(self, write: Write, now: float) -> None:
        self._last += 1
        self._used_at = now
        write.request = self._last
        write.session = self._session
        self._service.submit(write.data, write.done, write.deadline - now, self._session, self._last, self._acked)

    def on_done(self, write: Write, reason: str, outcome: Outcome | None) -> None:
        if write.session == self._session:
            request = write.request
            if request == self._acked + 1:
                self._acked = request
                while self._done and self._acked + 1 in self._done:
                    self._acked += 1
                    self._done.discard(self._acked)
            else:
                self._done.add(request)
        if outcome is not None and outcome.error == "session_not_found" and not write.tried:
            # The session expired after a long idle period, so this recent command cannot have run under it.
            if write.session == self._session:
                self._session = 0
            write.tried = True
            if write.deadline > self._loop.time() and not self._closed:
                self._parked.append(write)
                self._open()
                return
        write.on_result(reason, outcome)
        if self._parked and self._session:
            self._unpark()

    def _unpark(self) -> None:
        now = self._loop.time()
        while self._parked and self._last - self._acked < WINDOW and self._session:
            write = self._parked.popleft()
            if write.deadline <= now:
                write.on_result("not_leader", None)
            else:
                self._send(write, now)

    # -- the session

    def _open(self) -> None:
        if self._session or self._opening or self._closed:
            return
        self._opening = True
        data = encode_command(SessionOpen(int(TTL_S * 1000), WINDOW))
        self._service.submit(data, self._opened, OPEN_S, safe=True)

    def _opened(self, reason: str, outcome: Outcome | None) -> None:
        self._opening = False
        if outcome is not None and outcome.error == "full":
            self._submit_parked_without_session()
            return
        if outcome is None or outcome.error or not isinstance(outcome.value, int):
            parked, self._parked = self._parked, deque()
            for write in parked:
                # These commands were never submitted, so they had no effect.
                write.on_result("not_leader" if reason in ("timeout", "unknown") else reason, outcome)
            return
        self._session = outcome.value
        self._last = self._acked = 0
        self._done.clear()
        self._unpark()
        if self._keepalive_timer is None:
            self._keepalive_timer = self._loop.call_later(TTL_S / 5, self._keep_alive)

    def _submit_parked_without_session(self) -> None:
        parked, self._parked = self._parked, deque()
        now = self._loop.time()
        for write in parked:
            if write.deadline <= now:
                write.on_result("timeout", None)
            else:
                self._service.submit(write.data, write.on_result, write.deadline - now)

    def _keep_alive(self) -> None:
        """Keep an idle session alive and acknowledge its outcomes."""
        self._keepalive_timer = self._loop.call_later(TTL_S / 5, self._keep_alive)
        if self._session and self._loop.time() - self._used_at >= TTL_S / 5:
            session = self._session
            data = encode_command(SessionKeep(session, self._acked))

            def on_result(reason: str, outcome: Outcome | None) -> None:
                if outcome is not None and outcome.error and self._session == session:
                    self._session = 0

            self._service.submit(data, on_result, OPEN_S, safe=True)

    def stop(self) -> None:
        """End the session on a best-effort basis and fail queued commands."""
        self._closed = True
        if self._keepalive_timer is not None:
            self._keepalive_timer.cancel()
        if self._session:
            self._service.submit(encode_command(SessionEnd(self._session)), _ignore, 1.0, safe=True)
            self._session = 0
        parked, self._parked = self._parked, deque()
        for write in parked:
            write.on_result("stopped", None)


def _ignore(reason: str, outcome: Outcome | None) -> None:
    pass
