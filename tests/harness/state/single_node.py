"""An in-process single-node state service without consensus, and its API.

`python -m tests.harness.state.single_node` serves it for inspection and benchmarks.
"""

import asyncio
import sys
import time
from collections.abc import Callable
from math import inf
from typing import Any

from agent.consensus.interfaces import Consistency, Done, Ready
from agent.consensus.machine.config import Limits
from agent.consensus.machine.envelope import TICK, seal
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.messages import Queries, QueryResults
from agent.consensus.query_server import QueryHandler, QueryServer
from agent.consensus.remote_reads import RemoteReader, ReplicaLink
from agent.consensus.replica.log import COMMAND, Entry
from agent.consensus.state.api import StateApi
from agent.runtime.api.config import ApiConfig
from agent.runtime.api.server import ApiServer

TICK_S = 0.05


class SingleNodeService:
    """Applies commands as a batch in the next event-loop iteration. Tests can delay or reject them."""

    def __init__(self, limits: Limits | None = None, through: SingleNodeService | None = None) -> None:
        self.machine: Machine | None = Machine(limits=limits) if through is None else None
        self.through = through
        """The replica to query, if this service has no state of its own."""
        self.watchers: list[Callable[[int], None]] = []
        self.has_lost_leader = False
        self.refuse = ""
        """If set, every request is rejected with this reason."""
        self.held = False
        """Nothing is applied or read until `release`."""
        self.fresh = True
        """Whether stale reads are fresh enough."""
        self.early = False
        """Commands under a session are answered before they are applied."""
        self.reads = 0
        self.submitted: list[tuple[bytes, int, int, int]] = []
        """Command, session, request number and acknowledged number of every submission."""
        self.remember = False
        self._loop = asyncio.get_running_loop()
        self._began = time.monotonic()
        self._commands: list[tuple[bytes, Done]] = []
        self._asked: list[Ready] = []
        self._scheduled = False
        self._ticking = self._loop.call_later(TICK_S, self._tick)
        self.clients: dict[str, SingleNodeService] = {}
        self.query_server = QueryServer(self, self._send_results, lambda name, send: send())
        link = ReplicaLink(lambda name: None)
        link.replica = "alone"
        self.remote_reader = RemoteReader(link, self._send_queries)
        if through is not None:
            through.clients[str(id(self))] = self

    # -- Service

    def submit(
        self, command: bytes, done: Done, timeout_s: float, session: int = 0, request: int = 0, acked: int = 0, *, safe: bool = False
    ) -> None:
        if self.through is not None and not self.refuse:
            self.through.submit(command, done, timeout_s, session, request, acked, safe=safe)
            return
        if self.early and session:
            # Like the fast path: respond before applying, without a log position.
            self._loop.call_soon(done, "", Outcome())
            done = _unheard
        if self.remember:
            self.submitted.append((command, session, request, acked))
        if self.refuse:
            self._loop.call_soon(done, self.refuse, None)
            return
        if self.held:
            self._loop.call_later(timeout_s, self._late, (seal(self._now_ms(), session, request, acked, command), done))
        self._commands.append((seal(self._now_ms(), session, request, acked, command), done))
        self._schedule()

    def read(self, consistency: Consistency, ready: Ready, timeout_s: float, max_staleness_s: float = inf) -> None:
        self.reads += 1
        machine = self.machine
        if consistency == "stale" and machine is not None:
            if self.fresh or max_staleness_s == inf:
                ready("", machine.index)
            else:
                self._loop.call_soon(ready, "stale", 0)
        elif self.refuse or machine is None:
            self._loop.call_soon(ready, self.refuse or "stopped", 0)
        else:
            self._asked.append(ready)
            self._schedule()

    @property
    def client_only(self) -> bool:
        return self.through is not None

    def query(
        self,
        question: bytes,
        consistency: Consistency,
        answer: Callable[[str, bytes], None],
        timeout_s: float,
        max_staleness_s: float = inf,
        hold_s: float = 0.0,
    ) -> Callable[[], None]:
        if self.through is None or self.refuse:
            return self._loop.call_soon(answer, self.refuse or "timeout", b"").cancel
        return self.remote_reader.query(question, consistency, answer, timeout_s, max_staleness_s, hold_s)

    def answer_with(self, handler: QueryHandler) -> None:
        self.query_server.handler = handler

    def _send_queries(self, name: str, message: Queries) -> bool:
        assert self.through is not None
        for query in message.items:
            self._loop.call_soon(self.through.query_server.take_query, str(id(self)), query)
        return True

    def _send_results(self, name: str, message: QueryResults) -> bool:
        self._loop.call_soon(self.clients[name].remote_reader.take_results, message.items)
        return True

    def status(self) -> dict[str, Any]:
        index = self.machine.index if self.machine is not None else 0
        return {
            "member": 1,
            "group": "main",
            "role": "leader",
            "term": 1,
            "leader": 1,
            "leader_name": "alone",
            "commit": index,
            "applied": index,
            "ready": self.machine is not None or self.client_only,
            "reason": "",
        }

    # -- behaviour

    def hold(self) -> None:
        self.held = True

    def release(self) -> None:
        self.held = False
        self._schedule()

    def restore(self, chunks: list[bytes]) -> None:
        assert self.machine is not None
        self.machine.restore(chunks)
        self._tell()

    def pass_time(self, seconds: float) -> None:
        """Advance machine time."""
        self._began -= seconds

    def stop(self) -> None:
        self._ticking.cancel()
        self.remote_reader.stop()

    def _now_ms(self) -> int:
        return int((time.monotonic() - self._began) * 1000)

    def _schedule(self) -> None:
        if not self._scheduled and not self.held:
            self._scheduled = True
            self._loop.call_soon(self._turn)

    def _turn(self) -> None:
        self._scheduled = False
        machine = self.machine
        if machine is None:
            return
        commands, self._commands = self._commands, []
        asked, self._asked = self._asked, []
        outcomes = [machine.apply(Entry(1, machine.index + 1, COMMAND, data)) for data, _ in commands]
        for (_, done), outcome in zip(commands, outcomes, strict=True):
            done("", outcome)
        for ready in asked:
            ready("", machine.index)
        if commands:
            self._tell()

    def _late(self, item: tuple[bytes, Done]) -> None:
        if item in self._commands and self.held:
            self._commands.remove(item)
            item[1]("unknown", None)

    def _tell(self) -> None:
        assert self.machine is not None
        for watcher in list(self.watchers):
            watcher(self.machine.index)

    def _tick(self) -> None:
        self._ticking = self._loop.call_later(TICK_S, self._tick)
        machine = self.machine
        if machine is not None and not self.held and self._now_ms() >= machine.next_due():
            machine.apply(Entry(1, machine.index + 1, COMMAND, seal(self._now_ms(), 0, 0, 0, TICK)))
            self._tell()


def _unheard(reason: str, outcome: Outcome | None) -> None:
    """No-op: the response was already sent."""


async def serve(listen: str) -> None:
    service = SingleNodeService()
    server = ApiServer(ApiConfig(listen=listen))
    StateApi(service, server, "alone")
    await server.start()
    print(f"listening on {server.address}", flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    import uvloop

    uvloop.run(serve(sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:15030"))
