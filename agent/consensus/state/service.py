"""The consensus interface that the state API needs. `tests/consensus/contract/test_state_service.py` checks every implementation."""

from collections.abc import Callable, Mapping
from math import inf
from typing import Protocol

from agent.consensus.interfaces import Consistency, Done, Ready
from agent.consensus.machine.machine import Machine
from agent.consensus.query_server import QueryHandler
from agent.runtime.api.call import Call


class Service(Protocol):
    """A replica of a group. All calls are made on the loop."""

    @property
    def machine(self) -> Machine | None:
        """The local state machine, if any. Callers must not modify it."""

    @property
    def watchers(self) -> list[Callable[[int], None]]:
        """Called with the index after entries are applied or a snapshot is installed."""

    def submit(
        self, command: bytes, done: Done, timeout_s: float, session: int = 0, request: int = 0, acked: int = 0, *, safe: bool = False
    ) -> None:
        """Commit and apply a command. `done` is called by about the timeout, and never synchronously.

        `safe` allows a retry after an unknown outcome, which a session implies.
        """

    def read(self, consistency: Consistency, ready: Ready, timeout_s: float, max_staleness_s: float = inf) -> None:
        """Call `ready` when the state machine may be read. A `stale` read may complete synchronously."""

    @property
    def client_only(self) -> bool:
        """Whether this agent never has a replica and uses remote reads."""

    @property
    def has_lost_leader(self) -> bool:
        """Whether this agent had a leader, and has been without one for longer than an election takes."""

    def query(
        self,
        question: bytes,
        consistency: Consistency,
        answer: Callable[[str, bytes], None],
        timeout_s: float,
        max_staleness_s: float = inf,
        hold_s: float = 0.0,
    ) -> Callable[[], None]:
        """Run a query through a remote replica's `answer_with` handler, once its copy is fresh. Return a function that cancels it.

        `answer` receives a failure reason (empty on success) and the response, never synchronously. The handler may hold the query for
        `hold_s`, which is added to the timeout.
        """

    def answer_with(self, handler: QueryHandler) -> None:
        """Set the handler for other agents' queries: `QueryHandler.serve`."""

    def status(self) -> Mapping[str, object]:
        """Return at least member, group, role, term, leader, leader_name, commit, applied, ready and reason."""


class ReadScheduler(Protocol):
    def add(self, call: Call, answer: Callable[[Machine, Call], None]) -> None:
        """Call `answer` once the state machine is as fresh as the request demands."""


class ReadContext(Protocol):
    """What read-only handlers need, whether they serve a local client or another agent."""

    @property
    def reads(self) -> ReadScheduler: ...
