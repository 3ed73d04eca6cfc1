"""How an agent without a replica reads and waits: it sends queries to one that has it, where `query_handler.py` serves them."""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

import msgspec

from agent.consensus.interfaces import Consistency
from agent.consensus.state.conditions import Condition
from agent.consensus.state.declaration import is_remote_read
from agent.consensus.state.errors import of_reason
from agent.consensus.state.queries import LATEST, Hold, KeyChange, ReadRequest, ReadResponse, Update
from agent.consensus.state.service import Service
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError

__all__ = ["ReadResponse", "RemoteReads", "Subscription"]

HOLD_S: Final = 10.0
"""How long a replica holds a query. It bounds what the replica keeps for an agent that has vanished."""
TIMEOUT_S: Final = 5.0
PAUSE_S: Final = 0.2
"""The pause after a query that failed, or that the replica could not hold."""

ReadCallback = Callable[[str, ReadResponse | None], None]
_encoder: Final = msgspec.msgpack.Encoder()
_response_decoder: Final = msgspec.msgpack.Decoder(ReadResponse)
_update_decoder: Final = msgspec.msgpack.Decoder(Update)


class RemoteReads:
    def __init__(self, service: Service) -> None:
        self._service = service

    def send(
        self,
        request: ReadRequest,
        callback: ReadCallback,
        timeout_s: float,
        consistency: Consistency = "linearizable",
        max_staleness_s: float = inf,
    ) -> Callable[[], None]:
        """Send a query, and return a function that cancels it. `callback` is called later, with a failure reason or the response."""

        def on_response(reason: str, data: bytes) -> None:
            try:
                response = None if reason else _response_decoder.decode(data)
            except msgspec.MsgspecError, ValueError:
                reason, response = "timeout", None
            callback(reason, response)

        hold_s = request.hold.seconds if request.hold is not None else 0.0
        return self._service.query(_encoder.encode(request), consistency, on_response, timeout_s, max_staleness_s, hold_s)

    def query(self, operation: str, name: bytes, parameters: dict[str, bytes], timeout_s: float, callback: ReadCallback) -> None:
        """Send a linearizable read for the agent's own use."""
        self.send(ReadRequest(operation, name, parameters, json=True), callback, timeout_s)

    def forward(self, call: Call, respond: Callable[[Call, ReadResponse], None]) -> None:
        """Forward a client's read. `respond` may raise ApiError."""
        plan = call.plan
        if not is_remote_read(plan.route):
            raise ApiError(503, "not_ready", "this agent has no copy of the state: ask one that has (`consensus.role` voter or learner)")

        def on_response(reason: str, response: ReadResponse | None) -> None:
            if call.answered:
                return
            try:
                if response is None:
                    raise of_reason(reason, command=False)
                respond(call, response)
            except ApiError as error:
                call.fail(error)

        request = ReadRequest(plan.route.label, plan.name, plan.parameters, plan.sender.json)
        self.send(request, on_response, plan.timeout_s, plan.consistency, plan.max_staleness_s)

    def subscribe(self, condition: Condition, not_before: int, on_met: Callable[[Update], None]) -> Subscription:
        """Call `on_met` once the condition has a result."""

        def on_update(update: Update) -> None:
            if update.result is not None:
                on_met(update)
            else:
                subscription.ask(condition, update.index if update.index != LATEST else subscription.not_before)

        subscription = Subscription(self, on_update)
        subscription.ask(condition, not_before)
        return subscription


class Subscription:
    """Holds one query at a time at a replica, and repeats it after a failure. Each `ask` leads to one call of `on_update`."""

    def __init__(self, remote: RemoteReads, on_update: Callable[[Update], None]) -> None:
        self.is_open = False
        """Whether `on_update` is still to be called."""
        self.not_before = LATEST
        self._remote = remote
        self._on_update = on_update
        self._loop = asyncio.get_running_loop()
        self._must_pause = False
        self._cancel_step: Callable[[], None] = lambda: None

    def ask(self, until: Condition | KeyChange, not_before: int) -> None:
        self.is_open, self.not_before = True, not_before
        hold = Hold(until, not_before, HOLD_S)
        if self._must_pause:
            self._send_later(hold)
        else:
            self._send(hold)

    def cancel(self) -> None:
        self.is_open = False
        self._cancel_step()

    def _send_later(self, hold: Hold) -> None:
        self._cancel_step = self._loop.call_later(PAUSE_S, self._send, hold).cancel

    def _send(self, hold: Hold) -> None:
        def on_response(reason: str, response: ReadResponse | None) -> None:
            if response is None:
                self._send_later(hold)
                return
            update = _update_decoder.decode(response.body)
            self.is_open = False
            self._must_pause = not (update.was_held or update.has_news)
            self._on_update(update)

        consistency: Consistency = "linearizable" if hold.not_before == LATEST else "stale"
        self._cancel_step = self._remote.send(ReadRequest("", b"", {}, json=False, hold=hold), on_response, TIMEOUT_S, consistency)
