"""Interfaces of the replica host: its log, and the jobs submitted to it."""

from collections.abc import Callable
from typing import Protocol

from agent.core.machine.outcome import Outcome
from agent.core.replica.io import Persist
from agent.runtime.compiled import mypyc_attr


class HostLog(Protocol):
    """What a host itself needs of `agent.runtime.wal.interfaces.LogStore`."""

    def persist(self, batch: Persist) -> None: ...
    def compact(self, index: int) -> None: ...


@mypyc_attr(allow_interpreted_subclasses=True)
class Job:
    """A command on its way, from whoever asked until its outcome. `finish` or `fail` is called once.

    session, request, acked: for exactly once, 0 without. safe: it may be said again where it is not known what became of it.
    """

    __slots__ = ("acked", "asked", "command", "request", "safe", "session")

    def __init__(self, command: bytes, session: int, request: int, acked: int, safe: bool, asked: float) -> None:
        self.command = command
        self.session = session
        self.request = request
        self.acked = acked
        self.safe = safe
        self.asked = asked

    def finish(self, outcome: Outcome) -> None:
        """It stands in the log, and this came of it."""
        raise NotImplementedError

    def fail(self, reason: str, leader: int) -> None:
        """It was not taken, or lost its place: it has had no effect by this asking, and will not have any. A word of `io.REFUSALS`."""
        raise NotImplementedError


class Proposer(Protocol):
    """What a forwarder needs of who may execute commands here: a group's host, or who acts for a region. `fast`: `submit_fast` may work."""

    fast: bool

    @property
    def takes(self) -> bool:
        """Whether it takes commands now."""

    def submit(self, job: Job) -> None:
        """It ends in the job's `finish` or `fail`, never within this call."""

    def submit_fast(self, job: Job) -> bool:
        """False: it has to go the ordered way."""

    def renewed(self, session: int, asked: float, revision: int) -> None:
        """Another agent, which leads, has executed a command under this session that was asked for at that time, and answered with this
        revision. Called where `fast`."""


Ready = Callable[[str, int], None]
"""Called when a read may look at the state machine: "" and the index, or why not and 0."""
