"""Exactly-once sessions: a retried request gets its original outcome (Raft dissertation, 6.3; RIFL, Lee et al. 2015).

A session keeps a window of recent outcomes, within which requests may arrive in any order. Acknowledged outcomes (`acked`) are
dropped. A session is also a lease that every command renews. An expired session executes nothing, since duplicates can no longer be
detected.
"""

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from agent.consensus.machine.commands import SessionEnd, SessionKeep, SessionOpen
from agent.consensus.machine.leases import Lease, Leases
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.registry import CommandType, Part, PartType
from agent.consensus.machine.shared import SharedState

VERSION: Final = 1
OUTCOME_BYTES: Final = 64


class Session:
    """A client session. Outcomes of requests up to `floor` have been discarded."""

    __slots__ = ("bytes", "floor", "highest", "lease", "outcomes", "window")

    def __init__(self, lease: Lease, window: int) -> None:
        self.lease = lease
        self.window = window
        self.floor = 0
        self.highest = 0
        self.outcomes: dict[int, Outcome] = {}
        self.bytes = 0
        """Size of the stored outcome values, not counting integers and None."""

    def forget(self, floor: int) -> None:
        """Discard the outcomes of requests up to `floor`."""
        outcomes = self.outcomes
        if floor - self.floor > 2 * len(outcomes) + 16:
            for request in [request for request in outcomes if request <= floor]:
                self._drop(request)
        else:
            for request in range(self.floor + 1, floor + 1):
                if request in outcomes:
                    self._drop(request)
        self.floor = floor

    def _drop(self, request: int) -> None:
        value = self.outcomes.pop(request).value
        if value is not None and type(value) is not int:
            self.bytes -= size_of(value)

    def keep(self, request: int, outcome: Outcome, bytes_max: int) -> None:
        """Store the outcome of a new request above the floor."""
        self.outcomes[request] = outcome
        if request > self.highest:
            self.highest = request
            floor = request - self.window
            if floor > self.floor:
                self.forget(floor)
        value = outcome.value
        if value is not None and type(value) is not int:
            self.bytes += size_of(value)
            while self.bytes > bytes_max and len(self.outcomes) > 1:
                self.forget(min(self.outcomes))


def size_of(value: object) -> int:
    """Estimate the size of an outcome value in bytes. Lists and tuples count the same, so the result depends only on the content."""
    if isinstance(value, (bytes, str)):
        return OUTCOME_BYTES + len(value)
    if isinstance(value, (tuple, list)):
        return OUTCOME_BYTES + sum(size_of(part) for part in value)
    return OUTCOME_BYTES


class Sessions(Part):
    def __init__(self, shared: SharedState, leases: Leases) -> None:
        super().__init__(shared)
        self.table: dict[int, Session] = {}
        self.windows = 0
        self._leases = leases

    def on_open(self, command: SessionOpen) -> Outcome:
        shared = self.shared
        limits = shared.limits
        error, detail = self._leases.grant_error(command.ttl_ms)
        if not error and command.ttl_ms > limits.session_ttl_ms_max:
            error, detail = "invalid", f"ttl {command.ttl_ms} ms: a session's is at most {limits.session_ttl_ms_max} ms"
        if not error and not 1 <= command.window <= limits.session_window_max:
            error, detail = "invalid", f"window {command.window}: expected 1 to {limits.session_window_max} requests"
        if not error and len(self.table) >= limits.sessions:
            error, detail = "full", f"sessions: at most {limits.sessions}"
        if not error and self.windows + command.window > limits.windows:
            error, detail = "full", f"windows: at most {limits.windows} requests of all sessions together"
        if error:
            return Outcome(error, shared.revision, detail)
        id = self._leases.grant(command.ttl_ms)
        self.table[id] = Session(self._leases.table[id], command.window)
        self.windows += command.window
        return Outcome("", shared.revision, id)

    def on_keep(self, command: SessionKeep) -> Outcome:
        session = self.table.get(command.session)
        if session is None:
            return Outcome("session_not_found", self.shared.revision)
        if session.floor < command.acked <= session.highest:
            session.forget(command.acked)
        lease = session.lease
        lease.expires_ms = self.shared.time_ms + lease.ttl_ms
        return Outcome("", self.shared.revision, lease.ttl_ms)

    def on_end(self, command: SessionEnd) -> Outcome:
        if command.session not in self.table:
            return Outcome("session_not_found", self.shared.revision)
        deleted = self._leases.end(command.session, expired=False)
        return Outcome("", self.shared.revision, deleted)

    # -- Part

    def lease_ended(self, lease: int, expired: bool) -> None:
        session = self.table.pop(lease, None)
        if session is not None:
            self.windows -= session.window

    def freeze(self) -> Iterator[Any]:
        """Copy the outcome tables, which takes about 1 µs per session with 100 outcomes."""
        rows = [(id, session.window, session.floor, session.highest, session.outcomes.copy()) for id, session in self.table.items()]
        return _rows(rows)

    def load(self, version: int, rows: Iterator[Any]) -> None:
        for row in rows:
            id, window, floor, highest, outcomes = msgspec.convert(row, tuple[int, int, int, int, list[tuple[int, Outcome]]])
            lease = self._leases.table.get(id)
            if lease is None:
                raise msgspec.ValidationError(f"session {id} without its lease")
            session = Session(lease, window)
            session.floor, session.highest = floor, highest
            session.outcomes = dict(outcomes)
            session.bytes = sum(
                size_of(outcome.value)
                for outcome in session.outcomes.values()
                if outcome.value is not None and type(outcome.value) is not int
            )
            self.table[id] = session
            self.windows += window


def _rows(rows: list[tuple[int, int, int, int, dict[int, Outcome]]]) -> Iterator[Any]:
    rows.sort(key=_id)
    for id, window, floor, highest, outcomes in rows:
        yield id, window, floor, highest, sorted(outcomes.items(), key=_id)


def _id(row: Any) -> int:
    id: int = row[0]
    return id


def _make(shared: SharedState) -> Sessions:
    assert isinstance(shared.leases, Leases)
    return Sessions(shared, shared.leases)


SESSIONS: Final = PartType(
    "sessions",
    VERSION,
    _make,
    (
        CommandType(SessionOpen, Sessions.on_open),
        CommandType(SessionKeep, Sessions.on_keep),
        CommandType(SessionEnd, Sessions.on_end),
    ),
)
