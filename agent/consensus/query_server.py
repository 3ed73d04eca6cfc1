"""Serves the queries of agents without a replica, once the local copy is as fresh as each query demands."""

import secrets
from collections.abc import Callable
from math import inf
from typing import Final, Literal, Protocol

from agent.consensus.messages import PROBE_TICKET, CommandResult, Query, QueryResults

ANSWER_BYTES_MAX: Final = 7 * 1024 * 1024
"""Fits a 1 MiB value with worst-case JSON escaping, and still fits one peer transport record."""
TIMEOUT_S_MAX: Final = 60.0

Cancel = Callable[[], None]
QueryHandler = Callable[[bytes, Callable[[bytes], None]], Cancel | None]
"""Runs a query on the state machine and passes the response on. If it holds the query, it returns a function that drops it.

It raises ValueError for a malformed query.
"""


class ReadableGroup(Protocol):
    def read(
        self,
        consistency: Literal["linearizable", "lease", "stale"],
        ready: Callable[[str, int], None],
        timeout_s: float,
        max_staleness_s: float,
    ) -> None: ...


class _Stream:
    """What a replica keeps for one agent. The name changes whenever messages to that agent may have been lost."""

    def __init__(self) -> None:
        self.name = secrets.token_bytes(8)
        self.held: dict[int, Cancel] = {}

    def drop(self, ticket: int) -> None:
        if cancel := self.held.pop(ticket, None):
            cancel()


class QueryServer:
    """`agent.consensus.state` sets `handler`."""

    def __init__(self, group: ReadableGroup, send: Callable[[str, QueryResults], bool]) -> None:
        self.handler: QueryHandler = _reject_query
        self._group = group
        self._send = send
        self._streams: dict[str, _Stream] = {}

    def take_query(self, agent: str, query: Query) -> None:
        stream = self._stream_of(agent)
        stream.drop(query.ticket)
        if not query.question:
            return

        def respond(data: bytes, reason: str = "") -> None:
            stream.held.pop(query.ticket, None)
            if len(data) > ANSWER_BYTES_MAX:
                data, reason = b"", "too_large"
            self._send(agent, QueryResults((CommandResult(query.ticket, reason, data),)))

        def ready(reason: str, index: int) -> None:
            if reason:
                respond(b"", reason)
                return
            stream.drop(query.ticket)
            try:
                cancel = self.handler(query.question, respond)
            except ValueError:
                respond(b"", "invalid")
                return
            if cancel is not None:
                stream.held[query.ticket] = cancel

        timeout_s = query.timeout_s if 0.0 < query.timeout_s <= TIMEOUT_S_MAX else 0.0
        if query.max_staleness_s is not None:
            self._group.read("stale", ready, timeout_s, query.max_staleness_s)
        else:
            self._group.read("lease" if query.lease else "linearizable", ready, timeout_s, inf)

    def answer_probe(self, agent: str, leader: str, reason: str) -> None:
        self._send(agent, QueryResults((CommandResult(PROBE_TICKET, reason, self._stream_of(agent).name, leader),)))

    def lost(self, agent: str) -> None:
        """End the agent's stream. If the agent is still there, its next probe makes it send its queries again."""
        stream = self._streams.pop(agent, None)
        if stream is not None:
            for ticket in list(stream.held):
                stream.drop(ticket)

    def _stream_of(self, agent: str) -> _Stream:
        if agent not in self._streams:
            self._streams[agent] = _Stream()
        return self._streams[agent]


def _reject_query(question: bytes, respond: Callable[[bytes], None]) -> None:
    raise ValueError("this agent does not serve remote reads")
