"""Forwards commands to the local or remote leader, retrying until the deadline when that is safe.

A rejected or overwritten command is sent to the next leader. A command with an unknown outcome (lost connection, leader change) is
retried only if it is idempotent or belongs to a session, which returns the first outcome for a duplicate.

Commands start in order, within a window of bytes, so that a burst waits here instead of filling the link and the leader's log. Renewals of
leases and sessions do not wait.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from agent.consensus.interfaces import Done, Job, Proposer
from agent.consensus.machine.outcome import Outcome, decode_outcome, encode_outcome
from agent.consensus.messages import CommandResult, Commands, ForwardedCommand, Outcomes
from agent.consensus.modes.core.path_choice import PathChoice
from agent.consensus.stats import BOUNDS_S
from agent.consensus.urgency import SMALL_OUTCOME_BYTES, is_renewal
from agent.core.histogram import Histogram
from agent.runtime.compiled import mypyc_attr

JOBS_MAX: Final = 10_000
"""In-flight commands from local applications. Further ones are refused (`busy`)."""
WINDOW_BYTES: Final = 2 * 1024 * 1024
"""No command starts while this much has no outcome yet."""
POLL_S: Final = 0.02
"""How often parked commands check for a leader."""
DEADLINES_S: Final = 0.25
"""Interval between deadline checks."""
AGAIN: Final = frozenset(("not_leader", "transferring", "lost", "read_only", "stopped"))
"""Failures that had no effect, so the command can be retried with another leader."""
MESSAGE_ITEMS_MAX: Final = 512
MESSAGE_BYTES_MAX: Final = 512 * 1024


class LeaderRouting(Protocol):
    """How the forwarder finds and reaches the leader."""

    def host(self) -> Proposer | None:
        """Return the local replica, if there is one that could lead."""

    def leader_name(self) -> str:
        """Return the leader's agent name, or an empty string if unknown."""

    def send_message(self, name: str, message: Commands | Outcomes) -> bool:
        """Send a message to the agent. Return False if there is no route to it."""


class LocalJob(Job):
    """A command from a local application."""

    __slots__ = (
        "_owner",
        "deadline",
        "done",
        "is_fast",
        "is_renewal",
        "maybe_appended",
        "outcome_unknown",
        "ticket",
        "to",
        "tried",
        "why",
        "window_bytes",
    )

    def __init__(
        self,
        owner: Forwarder,
        command: bytes,
        session: int,
        request: int,
        acked: int,
        safe: bool,
        now: float,
        deadline: float,
        done: Done,
    ) -> None:
        super().__init__(command, session, request, acked, safe, now)
        self._owner = owner
        self.deadline = deadline
        self.done = done
        self.ticket = 0
        self.to = ""
        """The agent it was forwarded to. Empty if it is local or parked."""
        self.maybe_appended = False
        """Whether the current attempt may have reached a log."""
        self.outcome_unknown = False
        """Whether an earlier attempt had an unknown outcome. A later refusal cannot rule that attempt out."""
        self.why = "not_leader"
        self.tried = False
        """Whether the fast path was already attempted or ruled out."""
        self.is_fast = False
        self.is_renewal = is_renewal(command)
        self.window_bytes = 0
        """What it has taken of the window."""

    def finish(self, outcome: Outcome) -> None:
        self._owner.end(self, "", outcome)

    def fail(self, reason: str, leader: int) -> None:
        self._owner.failed(self, reason)


class RemoteJob(Job):
    """A command forwarded by another agent."""

    __slots__ = ("_answer", "_name", "_ticket")

    def __init__(self, item: ForwardedCommand, name: str, reply: Callable[[str, CommandResult], None], now: float) -> None:
        super().__init__(item.command, item.session, item.request, item.acked, safe=False, asked=now)
        self._ticket = item.ticket
        self._name = name
        self._answer = reply

    def finish(self, outcome: Outcome) -> None:
        self._answer(self._name, CommandResult(self._ticket, "", encode_outcome(outcome)))

    def fail(self, reason: str, leader: int) -> None:
        self._answer(self._name, CommandResult(self._ticket, reason))


@mypyc_attr(allow_interpreted_subclasses=True)
class Forwarder:
    """Routes one agent's commands for one group."""

    def __init__(self, routing: LeaderRouting) -> None:
        self._routing = routing
        self._loop = asyncio.get_running_loop()
        self._jobs: dict[int, LocalJob] = {}
        self._parked: list[LocalJob] = []
        self._queued: deque[LocalJob] = deque()
        """Jobs that wait for room in the window."""
        self._window_bytes = 0
        self._out: dict[str, list[ForwardedCommand]] = {}
        self._answers: dict[str, list[CommandResult]] = {}
        self._last_ticket = 0
        self._timer: asyncio.TimerHandle | None = None
        self._deadlines_at = 0.0
        self._flushing = False
        self._closed = False
        self.when_writable: Callable[[str, Callable[[], None]], None] = lambda name, send: send()
        """Paces large outcomes."""
        self.path_choice: PathChoice | None = None
        """Without it, every eligible command of a fast epoch takes the fast path."""
        self.forwarded = 0
        """Commands forwarded to another agent."""
        self.local = 0
        """Commands submitted to the local replica."""
        self.fast = 0
        """Commands submitted on the fast path."""
        self.served = 0
        """Commands received from other agents."""
        self.again = 0
        """Retries."""
        self.failed_count: dict[str, int] = {}
        """Commands without an outcome, by reason."""
        self.latency_s = Histogram(BOUNDS_S)
        """The time from submission to an outcome or a failure, retries included."""

    @property
    def in_flight(self) -> int:
        return len(self._jobs)

    # -- local commands

    def submit(
        self, command: bytes, done: Done, timeout_s: float, session: int = 0, request: int = 0, acked: int = 0, *, safe: bool = False
    ) -> None:
        """Send a command to the leader.

        `done` is called once, never synchronously. `safe` allows a retry after an unknown outcome, and is implied by a session.
        """
        if self._closed or (len(self._jobs) >= JOBS_MAX and not is_renewal(command)):
            reason = "stopped" if self._closed else "busy"
            self.failed_count[reason] = self.failed_count.get(reason, 0) + 1
            self._loop.call_soon(done, reason, None)
            return
        now = time.monotonic()
        job = LocalJob(self, command, session, request, acked, safe or session > 0, now, now + timeout_s, done)
        if job.is_renewal:
            self._dispatch(job)
        elif self._queued or self._window_bytes >= WINDOW_BYTES:
            self._register(job)
            self._queued.append(job)
        else:
            self._start(job)
        if self._timer is None:
            self._schedule_poll()

    def _register(self, job: LocalJob) -> None:
        self._last_ticket += 1
        job.ticket = self._last_ticket
        self._jobs[job.ticket] = job

    def _start(self, job: LocalJob) -> None:
        job.window_bytes = len(job.command)
        self._window_bytes += job.window_bytes
        self._dispatch(job)

    def _start_queued(self) -> None:
        """A job that is past its deadline is left for `_poll`, which can then report that it had no effect."""
        now = time.monotonic()
        while self._queued and self._window_bytes < WINDOW_BYTES and not self._closed:
            job = self._queued.popleft()
            if job.deadline > now and self._jobs.pop(job.ticket, None) is job:
                self._start(job)

    def _dispatch(self, job: LocalJob) -> None:
        self._register(job)
        host = self._routing.host()
        if host is not None and host.takes:
            job.to = ""
            job.maybe_appended = True
            self.local += 1
            host.submit(job)
            return
        if host is not None and host.fast and not job.tried and job.safe:
            job.tried = True
            choice = self.path_choice
            job.is_fast = (choice is None or choice.wants_fast(job.submitted_at)) and host.submit_fast(job)
            if choice is not None:
                choice.sent(job.submitted_at, job.is_fast)
            if job.is_fast:
                job.to = ""
                job.maybe_appended = True
                self.fast += 1
                return
        name = self._routing.leader_name()
        if not name:
            self._park(job)
            return
        job.to = name
        job.maybe_appended = True
        self.forwarded += 1
        self._out.setdefault(name, []).append(ForwardedCommand(job.ticket, job.session, job.request, job.acked, job.command))
        self._flush_soon()

    def end(self, job: LocalJob, reason: str, outcome: Outcome | None) -> None:
        """Complete a job with an outcome or a failure reason."""
        if self._jobs.pop(job.ticket, None) is not job:
            return  # already abandoned
        self._window_bytes -= job.window_bytes
        if self._queued:
            self._start_queued()
        elapsed_s = time.monotonic() - job.submitted_at
        self.latency_s.add(elapsed_s)
        if reason and job.outcome_unknown:
            reason = "unknown"
        if reason:
            self.failed_count[reason] = self.failed_count.get(reason, 0) + 1
        elif job.tried and self.path_choice is not None:
            self.path_choice.finished(job.is_fast, elapsed_s)
        job.done(reason, outcome)

    def failed(self, job: LocalJob, reason: str) -> None:
        """Retry or end a job whose attempt was refused or had an `unknown` outcome."""
        if self._jobs.get(job.ticket) is not job:
            return
        if reason == "unknown":
            job.outcome_unknown = True
        if reason in AGAIN or (reason == "unknown" and job.safe) or (reason == "busy" and job.is_renewal):
            job.why = reason
            job.maybe_appended = False
            job.to = ""
            self._park(job)
        else:
            self.end(job, reason, None)

    def _park(self, job: LocalJob) -> None:
        """Hold a job until there is a leader, and bring the next check forward if needed."""
        self._parked.append(job)
        if self._timer is not None and self._timer.when() > self._loop.time() + POLL_S:
            self._timer.cancel()
            self._schedule_poll()

    def take_outcomes(self, items: tuple[CommandResult, ...]) -> None:
        """Handle the results of forwarded commands."""
        for result in items:
            job = self._jobs.get(result.ticket)
            if job is None:
                continue
            if result.reason:
                self.failed(job, result.reason)
                continue
            try:
                outcome = decode_outcome(result.outcome)
            except ValueError:  # includes msgspec's errors
                self.failed(job, "unknown")
                continue
            if job.session and outcome.error != "session_not_found":
                host = self._routing.host()
                if host is not None and host.fast:
                    host.renewed(job.session, job.submitted_at, outcome.revision)
            self.end(job, "", outcome)

    def lost(self, name: str) -> None:
        """Treat commands forwarded to this agent as unknown, since they or their responses may have been lost."""
        if self._jobs:
            for job in [job for job in self._jobs.values() if job.to == name]:
                self.failed(job, "unknown")

    def leader_changed(self) -> None:
        """Retry the commands sent to the previous leader where that is safe, and resubmit parked ones."""
        name = self._routing.leader_name()
        host = self._routing.host()
        if name or (host is not None and host.takes):
            for job in [job for job in self._jobs.values() if job.to and job.to != name and job.safe]:
                self.failed(job, "unknown")
            self._unpark()

    # -- time

    def _schedule_poll(self) -> None:
        wait_s = POLL_S if self._parked else DEADLINES_S
        self._timer = self._loop.call_later(wait_s, self._poll)

    def _poll(self) -> None:
        self._timer = None
        now = time.monotonic()
        self._unpark()
        if now >= self._deadlines_at:
            self._deadlines_at = now + DEADLINES_S
            expired = [job for job in self._jobs.values() if job.deadline <= now]
            for job in expired:
                self.end(job, ("unknown" if job.maybe_appended else "timeout") if job.why != "read_only" else "read_only", None)
            if expired:
                self._parked = [job for job in self._parked if job.ticket in self._jobs]
                self._queued = deque(job for job in self._queued if job.ticket in self._jobs)
        if self._jobs:
            self._schedule_poll()

    def _unpark(self) -> None:
        host = self._routing.host()
        if self._parked and ((host is not None and host.takes) or self._routing.leader_name()):
            parked, self._parked = self._parked, []
            for job in parked:
                if self._jobs.pop(job.ticket, None) is job:
                    self.again += 1
                    self._dispatch(job)

    # -- remote commands

    def take_commands(self, name: str, items: tuple[ForwardedCommand, ...]) -> None:
        """Handle commands forwarded by another agent."""
        host = self._routing.host()
        if host is None or not host.takes:
            leader = self._routing.leader_name()
            for item in items:
                self._answer(name, CommandResult(item.ticket, "not_leader", b"", leader))
            return
        now = time.monotonic()
        self.served += len(items)
        for item in items:
            host.submit(RemoteJob(item, name, self._answer, now))

    def _answer(self, name: str, result: CommandResult) -> None:
        if len(result.outcome) > SMALL_OUTCOME_BYTES:
            self.when_writable(name, partial(self._send_large_outcome, name, result))
            return
        self._answers.setdefault(name, []).append(result)
        self._flush_soon()

    def _send_large_outcome(self, name: str, result: CommandResult) -> None:
        self._routing.send_message(name, Outcomes((result,)))

    # -- sending

    def _flush_soon(self) -> None:
        if not self._flushing:
            self._flushing = True
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        """Send the commands and results batched in this event-loop iteration."""
        self._flushing = False
        if self._out:
            out, self._out = self._out, {}
            for name, requests in out.items():
                for part in _parts(requests):
                    if not self._routing.send_message(name, Commands(part)):
                        self._requeue_unsent(part)
        if self._answers:
            replies, self._answers = self._answers, {}
            for name, results in replies.items():
                for start in range(0, len(results), MESSAGE_ITEMS_MAX):
                    self._routing.send_message(name, Outcomes(tuple(results[start : start + MESSAGE_ITEMS_MAX])))

    def _requeue_unsent(self, requests: tuple[ForwardedCommand, ...]) -> None:
        """Requeue commands that could not be sent."""
        for request in requests:
            job = self._jobs.get(request.ticket)
            if job is not None:
                self.failed(job, "not_leader")

    def stop(self) -> None:
        """Fail all pending commands."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        for job in list(self._jobs.values()):
            self.end(job, "unknown" if job.maybe_appended else "stopped", None)
        self._parked.clear()
        self._queued.clear()


def _parts(requests: list[ForwardedCommand]) -> list[tuple[ForwardedCommand, ...]]:
    """Split commands into messages of bounded size. Each renewal has its own, which is urgent."""
    parts: list[tuple[ForwardedCommand, ...]] = []
    part: list[ForwardedCommand] = []
    size = 0
    for request in requests:
        if is_renewal(request.command):
            parts.insert(0, (request,))
            continue
        if part and (len(part) >= MESSAGE_ITEMS_MAX or size + len(request.command) > MESSAGE_BYTES_MAX):
            parts.append(tuple(part))
            part, size = [], 0
        part.append(request)
        size += len(request.command)
    if part:
        parts.append(tuple(part))
    return parts
