"""Serves the queries of agents without a replica, once the local copy is as fresh as each query demands.

A response is made only when the link to its agent has room, so a burst of queries takes no memory for the responses that wait.
"""

import secrets
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final, Protocol

from agent.consensus.interfaces import Consistency, Ready
from agent.consensus.messages import PROBE_TICKET, CommandResult, Query, QueryResults

ANSWER_BYTES_MAX: Final = 7 * 1024 * 1024
"""Fits a 1 MiB value with worst-case JSON escaping, and still fits one peer transport record."""
TIMEOUT_S_MAX: Final = 60.0

Cancel = Callable[[], None]
MakeResponse = Callable[[], bytes]
QueryHandler = Callable[[bytes, Callable[[MakeResponse], None]], Cancel | None]
"""Passes on a function that makes a query's response. If it holds the query, it returns a function that drops it.

Both raise ValueError for a malformed query.
"""


class ReadableGroup(Protocol):
    def read(self, consistency: Consistency, ready: Ready, timeout_s: float, max_staleness_s: float) -> None: ...


class _Stream:
    """What a replica keeps for one agent. The name changes whenever messages to that agent may have been lost."""

    def __init__(self) -> None:
        self.name = secrets.token_bytes(8)
        self.held: dict[int, Cancel] = {}
        self.unsent: dict[int, MakeResponse] = {}

    def drop(self, ticket: int) -> None:
        self.unsent.pop(ticket, None)
        if cancel := self.held.pop(ticket, None):
            cancel()


class QueryServer:
    """`agent.consensus.state` sets `handler`."""

    def __init__(
        self, group: ReadableGroup, send: Callable[[str, QueryResults], bool], when_writable: Callable[[str, Callable[[], None]], None]
    ) -> None:
        self.handler: QueryHandler = _reject_query
        self._group = group
        self._send = send
        self._when_writable = when_writable
        self._streams: dict[str, _Stream] = {}

    def take_query(self, agent: str, query: Query) -> None:
        stream = self._stream_of(agent)
        stream.drop(query.ticket)
        if not query.question:
            return

        def respond(make: MakeResponse) -> None:
            stream.held.pop(query.ticket, None)
            stream.unsent[query.ticket] = make
            self._when_writable(agent, partial(self._send_response, agent, stream, query.ticket))

        def ready(reason: str, index: int) -> None:
            if reason:
                self._send_result(agent, query.ticket, reason)
                return
            stream.drop(query.ticket)
            try:
                cancel = self.handler(query.question, respond)
            except ValueError:
                self._send_result(agent, query.ticket, "invalid")
                return
            if cancel is not None:
                stream.held[query.ticket] = cancel

        timeout_s = query.timeout_s if 0.0 < query.timeout_s <= TIMEOUT_S_MAX else 0.0
        if query.max_staleness_s is not None:
            self._group.read("stale", ready, timeout_s, query.max_staleness_s)
        else:
            self._group.read("lease" if query.lease else "linearizable", ready, timeout_s, inf)

    def _send_response(self, agent: str, stream: _Stream, ticket: int) -> None:
        make = stream.unsent.pop(ticket, None)
        if make is None:
            return
        try:
            data = make()
        except ValueError:
            self._send_result(agent, ticket, "invalid")
            return
        if len(data) > ANSWER_BYTES_MAX:
            self._send_result(agent, ticket, "too_large")
        else:
            self._send_result(agent, ticket, "", data)

    def _send_result(self, agent: str, ticket: int, reason: str, data: bytes = b"") -> None:
        self._send(agent, QueryResults((CommandResult(ticket, reason, data),)))

    def answer_probe(self, agent: str, leader: str, reason: str) -> None:
        self._send(agent, QueryResults((CommandResult(PROBE_TICKET, reason, self._stream_of(agent).name, leader),)))

    def lost(self, agent: str) -> None:
        """End the agent's stream. If the agent is still there, its next probe makes it send its queries again."""
        stream = self._streams.pop(agent, None)
        if stream is not None:
            stream.unsent.clear()
            for ticket in list(stream.held):
                stream.drop(ticket)

    def _stream_of(self, agent: str) -> _Stream:
        if agent not in self._streams:
            self._streams[agent] = _Stream()
        return self._streams[agent]


def _reject_query(question: bytes, respond: Callable[[MakeResponse], None]) -> None:
    raise ValueError("this agent does not serve remote reads")
