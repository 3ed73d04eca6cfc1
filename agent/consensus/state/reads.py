"""Batches reads, so those of one kind in one event loop iteration query the group once."""

import asyncio
import json
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from agent.consensus.machine.machine import Machine
from agent.consensus.state.errors import leader_lost, of_reason
from agent.consensus.state.queries import ReadRequest, ReadResponse
from agent.consensus.state.remote_reads import RemoteReads
from agent.consensus.state.service import Service
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError
from agent.runtime.api.plan import CallPlan

Answer = Callable[[Machine, Call], None]
"""Responds to the call from the state machine. May raise ApiError."""
STALE: Final = "stale"
_REVISION_READ: Final = ReadRequest("GET /v1/kv", b"", {"count": b"true", "prefix": b"\0"}, json=True)


def relay_response(call: Call, response: ReadResponse) -> None:
    call.reply(response.status, response.kind, response.body, response.fields)


class Reads:
    def __init__(self, service: Service, remote: RemoteReads) -> None:
        self._service = service
        self._remote = remote
        self._loop = asyncio.get_running_loop()
        self._batches: dict[tuple[str, float], list[tuple[Call, Answer]]] = {}
        self.asked = 0
        """Reads requested."""
        self.rounds = 0
        """Read rounds sent to the group."""

    def add(self, call: Call, answer: Answer, relay: Callable[[Call, ReadResponse], None] = relay_response) -> None:
        """Call `answer` once the state machine is as fresh as the request demands. Without one, call `relay` with a replica's response."""
        self.asked += 1
        plan = call.plan
        gathered = self._batches.get(plan.freshness)
        if gathered is not None:
            gathered.append((call, answer))
            return
        if self._fails_at_once(plan):
            call.fail(leader_lost(command=False))
            return
        if self._service.client_only:
            self._remote.forward(call, relay)
            return
        if plan.consistency == STALE:
            self.rounds += 1
            self._service.read(STALE, partial(self._ready, [(call, answer)]), plan.timeout_s, plan.max_staleness_s)
            return
        if not self._batches:
            self._loop.call_soon(self._flush)
        self._batches[plan.freshness] = [(call, answer)]

    def revision(self, plan: CallPlan, on_revision: Callable[[int], None], on_error: Callable[[ApiError], None]) -> None:
        """Find the store's revision, as fresh as the request demands."""

        def ready(reason: str, index: int) -> None:
            machine = self._service.machine
            if reason or machine is None:
                on_error(of_reason(reason or "stopped", command=False))
            else:
                on_revision(machine.revision)

        def on_response(reason: str, response: ReadResponse | None) -> None:
            if response is None or response.status != 200:
                on_error(of_reason(reason or "stopped", command=False))
            else:
                on_revision(json.loads(response.body)["revision"])

        self.asked += 1
        if self._fails_at_once(plan):
            on_error(leader_lost(command=False))
        elif self._service.client_only:
            self._remote.send(_REVISION_READ, on_response, plan.timeout_s, plan.consistency, plan.max_staleness_s)
        else:
            self.rounds += 1
            self._service.read(plan.consistency, ready, plan.timeout_s, plan.max_staleness_s)

    def _fails_at_once(self, plan: CallPlan) -> bool:
        return plan.fails_fast and plan.consistency != STALE and self._service.has_lost_leader

    def _flush(self) -> None:
        gathered, self._batches = self._batches, {}
        for (consistency, timeout_s), batch in gathered.items():
            self.rounds += 1
            kind: Any = consistency
            self._service.read(kind, partial(self._ready, batch), timeout_s)

    def _ready(self, batch: list[tuple[Call, Answer]], reason: str, index: int) -> None:
        machine = self._service.machine
        error: ApiError | None = None
        if reason:
            error = of_reason(reason, command=False)
        elif machine is None:
            error = ApiError(503, "not_ready", "this agent has no replica of the state (yet)")
        for call, answer in batch:
            if call.answered:
                continue
            if error is not None or machine is None:
                call.fail(error or of_reason("stopped", command=False))
                continue
            try:
                answer(machine, call)
            except ApiError as failure:
                call.fail(failure)
