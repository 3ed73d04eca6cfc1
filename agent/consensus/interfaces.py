"""Interfaces of the replica host: its log, and the jobs submitted to it."""

import time
from collections.abc import Callable
from typing import Literal, Protocol

from agent.consensus.machine.outcome import Outcome
from agent.consensus.replica.io import Persist
from agent.runtime.compiled import mypyc_attr

Consistency = Literal["linearizable", "lease", "stale"]
Done = Callable[[str, Outcome | None], None]
"""Called once, with ("", outcome) or (reason, None). After `timeout` or one of `replica.io.REFUSALS`, the command never takes effect.
After `unknown`, it may.
"""

Ready = Callable[[str, int], None]
"""Called with ("", index) when the state machine may be read, or with (reason, 0)."""


class HostLog(Protocol):
    """What a host itself needs of `agent.consensus.wal.interfaces.LogStore`."""

    def persist(self, batch: Persist) -> None: ...
    def compact(self, index: int) -> None: ...


@mypyc_attr(allow_interpreted_subclasses=True)
class Job:
    """An in-flight command. Either `finish` or `fail` is called once.

    `session`, `request` and `acked` provide exactly-once execution, and are 0 otherwise. `safe` allows a retry after an unknown outcome.
    """

    __slots__ = ("acked", "command", "request", "safe", "session", "submitted_at")

    def __init__(self, command: bytes, session: int, request: int, acked: int, safe: bool, asked: float) -> None:
        self.command = command
        self.session = session
        self.request = request
        self.acked = acked
        self.safe = safe
        self.submitted_at = asked

    def finish(self, outcome: Outcome) -> None:
        """Report the command's outcome."""
        raise NotImplementedError

    def fail(self, reason: str, leader: int) -> None:
        """Report a failed attempt. A reason from `io.REFUSALS` means that it will never take effect; `unknown` means that it may."""
        raise NotImplementedError


class CallbackJob(Job):
    """A command that the agent itself proposes to its replica, without a session or retries."""

    __slots__ = ("_done",)

    def __init__(self, command: bytes, done: Done) -> None:
        super().__init__(command, 0, 0, 0, safe=False, asked=time.monotonic())
        self._done = done

    def finish(self, outcome: Outcome) -> None:
        self._done("", outcome)

    def fail(self, reason: str, leader: int) -> None:
        self._done(reason, None)


class Proposer(Protocol):
    """The forwarder's view of a replica host or a region's representative. `fast` means that `submit_fast` may succeed."""

    fast: bool

    @property
    def takes(self) -> bool:
        """Whether it currently accepts commands."""

    def submit(self, job: Job) -> None:
        """Propose a command. The job's `finish` or `fail` is called later, never synchronously."""

    def submit_fast(self, job: Job) -> bool:
        """Try the fast path. Return False if the command needs the ordered path."""

    def renewed(self, session: int, asked: float, revision: int) -> None:
        """Record that the remote leader executed a session command submitted at `asked`, giving `revision`. Called only if `fast`."""
