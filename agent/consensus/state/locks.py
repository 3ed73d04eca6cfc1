"""Request handlers for locks and elections, which are held or awaited under a lease."""

import json
from collections.abc import Callable
from typing import Final, Literal

import msgspec
from msgspec import Struct

from agent.consensus.machine import commands as c
from agent.consensus.machine.outcome import Outcome
from agent.consensus.state.bodies import HoldBody
from agent.consensus.state.claims import COMMAND_S, WAIT_S_MAX, Claim, lease_of, still_wanted
from agent.consensus.state.conditions import LockTurn
from agent.consensus.state.context import StateContext
from agent.consensus.state.encoding import election_json, holder_json, lock_json
from agent.consensus.state.kv import counted
from agent.consensus.state.queries import ReadResponse
from agent.consensus.state.responses import ErrorDetails, Held, Holder, Queued, Released, Resigned
from agent.consensus.state.writes import answer_outcome, value_of
from agent.runtime.api.bodies import bytes_field
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.api.json_bytes import name_json, value_json
from agent.runtime.api.plan import duration

_HOLD: Final = msgspec.json.Decoder(HoldBody)


class LockRequest(Claim):
    """A claim to a lock, or a campaign."""

    def __init__(self, api: StateContext, call: Call, kind: Literal["locks", "elections"]) -> None:
        """Raises ApiError (400)."""
        body = call.read_body(_HOLD)
        super().__init__(api, call, body, duration("wait", body.wait, WAIT_S_MAX) if body.wait is not None else 0.0)
        self._kind = kind
        self._value = bytes_field("value", body.value, body.value_base64, b"")

    def submit(self) -> None:
        """Raises ApiError."""
        command: Struct
        if self._kind == "elections":
            command = c.Campaign(self.name, self.lease, self.owner, self._value, self.ttl_ms)
        else:
            command = c.LockAcquire(self.name, self.lease, self.owner, self.wait_s > 0.0, self.ttl_ms, self._value)
        if self.wait_s > 0.0:
            self.call.on_gone = still_wanted
        self.api.writes.submit(self.call, command, self._on_outcome)

    def _on_outcome(self, call: Call, outcome: Outcome) -> None:
        self.lease, token, position = value_of(outcome)
        if position == 0:
            answer_outcome(call, self._held(token), outcome)
        elif call.connection.disconnected:
            self.abandon()
        elif self.wait_s <= 0.0:  # only election candidates stay queued without waiting
            self._find_holder(lambda holder: self._respond_queued(position, holder, outcome))
        elif self.api.waits.full:
            self.abandon()
            raise ApiError(429, "busy", "too many requests are waiting on this agent", "no")
        else:
            self.wait_for(LockTurn(self._kind, self.name, self.lease, self.owner))

    def withdrawal(self) -> Struct:
        command = c.Resign if self._kind == "elections" else c.LockRelease
        return command(self.name, self.lease, self.owner)

    def respond_granted(self, token: int) -> None:
        self.call.answer(self._held(token))

    def respond_timed_out(self) -> None:
        def refuse(holder: Holder | None) -> None:
            self.call.fail(ApiError(409, "locked", "timed out waiting for the current holder", "no", **ErrorDetails(holder=holder)))

        self._find_holder(refuse)

    def _respond_queued(self, position: int, leader: Holder | None, outcome: Outcome) -> None:
        answer_outcome(self.call, Queued(queued=True, position=position, lease=self.lease, leader=leader), outcome, 202)

    def _held(self, token: int) -> Held:
        return {**name_json(self.name), "lease": self.lease, "owner": self.owner, "token": token, **value_json(self._value)}

    def _find_holder(self, callback: Callable[[Holder | None], None]) -> None:
        def on_response(reason: str, response: ReadResponse | None) -> None:
            found = json.loads(response.body) if response is not None and response.status == 200 else {}
            callback(found.get("leader" if self._kind == "elections" else "holder"))

        machine = self.api.service.machine
        if self.api.service.client_only:
            self.api.remote_reads.query(f"GET /v1/{self._kind}/{{name}}", self.name, {}, COMMAND_S, on_response)
        elif machine is None:
            callback(None)
        else:
            locks = machine.elections if self._kind == "elections" else machine.locks
            callback(holder_json(locks.table.get(self.name)))


def acquire(api: StateContext, call: Call) -> None:
    LockRequest(api, call, "locks").submit()


def campaign(api: StateContext, call: Call) -> None:
    LockRequest(api, call, "elections").submit()


def _holder_body(call: Call) -> HoldBody:
    """Identify the holder from the body or the query."""
    plan = call.plan
    if call.body or not plan.parameters:
        return call.read_body(_HOLD)
    return HoldBody(lease=plan.number("lease", 0), owner=plan.text("owner"), token=plan.number("token", 0))


def release(api: StateContext, call: Call) -> None:
    body = _holder_body(call)
    lease = counted("lease", body.lease) or (0 if body.token else call.plan.sender.session)
    if not lease and not body.token:
        raise bad("lease", "nothing", "lease, or token, or a Pilotfish-Session")
    api.writes.submit(call, c.LockRelease(call.plan.name, lease, body.owner, counted("token", body.token)), _respond_released)


def _respond_released(call: Call, outcome: Outcome) -> None:
    answer_outcome(call, Released(released=True, held=value_of(outcome)), outcome)


def resign(api: StateContext, call: Call) -> None:
    body = _holder_body(call)
    lease, _ = lease_of(call, body)
    api.writes.submit(call, c.Resign(call.plan.name, lease, body.owner), _resigned)


def _resigned(call: Call, outcome: Outcome) -> None:
    answer_outcome(call, Resigned(resigned=True, led=value_of(outcome)), outcome)


def proclaim(api: StateContext, call: Call) -> None:
    body = call.read_body(_HOLD)
    lease, _ = lease_of(call, body)
    value = bytes_field("value", body.value, body.value_base64)

    def done(call: Call, outcome: Outcome) -> None:
        document: Held = {**name_json(call.plan.name), "lease": lease, "owner": body.owner, "token": value_of(outcome), **value_json(value)}
        answer_outcome(call, document, outcome)

    api.writes.submit(call, c.Proclaim(call.plan.name, lease, body.owner, value), done)


def one_lock(api: StateContext, call: Call) -> None:
    api.reads.add(call, lambda machine, call: call.answer(lock_json(machine, call.plan.name), machine.revision))


def one_election(api: StateContext, call: Call) -> None:
    api.reads.add(call, lambda machine, call: call.answer(election_json(machine, call.plan.name), machine.revision))
