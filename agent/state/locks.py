"""Request handlers for locks and elections, which are held or awaited under a lease."""

import json
from typing import Any, Final

import msgspec
from msgspec import Struct

from agent.core.machine import commands as c
from agent.core.machine.envelope import encode_command
from agent.core.machine.locks import ELECTIONS, LOCKS, LockState, LockTable
from agent.core.machine.machine import Machine
from agent.core.machine.outcome import Outcome
from agent.runtime.api.bodies import octets
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.api.json_bytes import octets_json
from agent.runtime.api.plan import duration
from agent.state.bodies import BarrierBody, HoldBody
from agent.state.context import StateContext
from agent.state.errors import of_outcome, of_reason
from agent.state.kv import counted, ttl_of
from agent.state.outcomes import answer_outcome, value_of
from agent.state.remote_reads import ReadResponse
from agent.state.waits import Wait
from agent.state.writes import Heard

WAIT_S_MAX: Final = 3_600.0
WAITERS_TOLD_MAX: Final = 100
RELEASE_S: Final = 5.0
POLL_S: Final = 0.3
"""How often an agent that has no copy of the state asks how a wait stands."""
KEEPS: Final = 3
"""Within a lease's time to live, while its holder waits."""
_HOLD: Final = msgspec.json.Decoder(HoldBody)


def lease_of(call: Call, body: HoldBody | BarrierBody) -> tuple[int, int]:
    """By which lease something is held, or the time to live of one that is to be made: (lease, ttl in ms). Raises ApiError (400)."""
    lease = counted("lease", body.lease)
    if lease and body.ttl is not None:
        raise bad("lease", "ttl as well", "either lease or ttl")
    if body.ttl is not None:
        return 0, ttl_of(body.ttl)
    lease = lease or call.plan.sender.session
    if not lease:
        raise bad("lease", "nothing", "lease, or ttl, or a Pilotfish-Session")
    return lease, 0


class LockRequest:
    """One wish to hold a seat, from the command until the client has its answer."""

    def __init__(self, api: StateContext, call: Call, kind: str, body: HoldBody, wait_s: float) -> None:
        self.api = api
        self.call = call
        self.kind = kind
        self.body = body
        self.wait_s = wait_s
        self.lease = 0
        self.value = octets("value", body.value, body.value_base64, b"")
        self.wait: Wait | None = None
        self._ttl_s = 0.0
        """Of a lease that is made for this wish: nobody else knows it while it waits, so it is kept here."""
        self._seen = False

    def _seats(self, machine: Machine) -> LockTable:
        return machine.locks if self.kind == LOCKS else machine.elections

    def on_outcome(self, call: Call, outcome: Outcome) -> None:
        lease, token, position = value_of(outcome)
        self.lease = lease
        if position == 0:
            self._held(token, self.value, outcome)
        elif call.connection.gone:
            self._give_up()
        elif self.wait_s <= 0.0:
            # Only candidates stay without waiting.
            lock = self._known_seat()
            document = {"queued": True, "position": position, "lease": lease, "leader": holder_json(lock)}
            answer_outcome(call, document, outcome, 202)
        elif self.api.waits.full:
            self._give_up()
            raise ApiError(429, "busy", "too many requests are waiting on this agent", "no")
        else:
            if self.wait is None:
                call.on_gone = self._gone
                self.wait = Wait((self.kind, call.plan.name), self._look, self._late)
                self.api.waits.add(self.wait, self.api.service.machine, self.wait_s)
                self._keep_later()
            if self.api.service.client_only:
                self._ask_again()

    def _command(self, lease: int, ttl_ms: int) -> Struct:
        name, owner = self.call.plan.name, self.body.owner
        if self.kind == ELECTIONS:
            return c.Campaign(name, lease, owner, self.value, ttl_ms)
        return c.LockAcquire(name, lease, owner, self.wait_s > 0.0, ttl_ms, self.value)

    def submit(self, lease: int, ttl_ms: int) -> None:
        """Raises ApiError."""
        self._ttl_s = ttl_ms / 1000.0
        if self.wait_s > 0.0:
            self.call.on_gone = still_wanted
        self.api.writes.submit(self.call, self._command(lease, ttl_ms), self.on_outcome)

    def _keep_later(self) -> None:
        if self._ttl_s:
            self.api.loop.call_later(self._ttl_s / KEEPS, self._keep)

    def _keep(self) -> None:
        if self.wait is not None and not self.wait.over:
            self._say_keep(lambda reason, outcome: None)
            self._keep_later()

    def _say_keep(self, heard: Heard) -> None:
        try:
            self.api.writes.say(encode_command(c.LeaseKeep(self.lease)), heard, RELEASE_S)
        except ApiError:
            heard("busy", None)

    def _came(self, token: int, value: bytes, outcome: Outcome | None) -> None:
        """What was waited for is held. The lease lasts from now on for as long as was asked for."""

        def kept(reason: str, kept: Outcome | None) -> None:
            if self.call.answered:
                return
            if kept is not None and kept.error:
                self.call.fail(of_outcome(kept))
            else:
                self._held(token, value, outcome)

        if self._ttl_s:
            self._say_keep(kept)
        else:
            self._held(token, value, outcome)

    def _ask_again(self) -> None:
        """Without a state to look at, the same wish said again tells how it stands."""

        def heard(reason: str, outcome: Outcome | None) -> None:
            if self.wait is None or self.wait.over:
                return
            if reason or outcome is None:
                self._ask_again()
            elif outcome.error:
                self.api.waits.drop(self.wait)
                self.call.fail(of_outcome(outcome))
            else:
                _, token, position = value_of(outcome)
                if position == 0:
                    self.api.waits.drop(self.wait)
                    self._came(token, self.value, outcome)
                else:
                    self.on_outcome(self.call, outcome)

        def say() -> None:
            if self.wait is not None and not self.wait.over:
                try:
                    self.api.writes.say(encode_command(self._command(self.lease, 0)), heard, RELEASE_S)
                except ApiError:
                    self._ask_again()

        self.api.loop.call_later(POLL_S, say)

    def _known_seat(self) -> LockState | None:
        machine = self.api.service.machine
        return self._seats(machine).table.get(self.call.plan.name) if machine is not None else None

    def _held(self, token: int, value: bytes, outcome: Outcome | None) -> None:
        document = {
            **octets_json("name", self.call.plan.name),
            "lease": self.lease,
            "owner": self.body.owner,
            "token": token,
            **octets_json("value", value),
        }
        if outcome is not None:
            answer_outcome(self.call, document, outcome)
        else:
            self.call.answer(document)

    def _look(self, machine: Machine) -> bool:
        lock = self._seats(machine).table.get(self.call.plan.name)
        who = (self.lease, self.body.owner)
        if lock is not None and lock.holder == who:
            self._came(lock.token, lock.value, None)
            return True
        if lock is not None and who in lock.waiting:
            self._seen = True
            return False
        if self._seen:
            self.call.fail(ApiError(404, "lease_not_found", "the lease ended, or another request cancelled the wait", "no"))
        return self._seen

    def _late(self) -> None:
        """The wait is over: out of the queue, and only then is the client told."""
        self.call.on_gone = None
        self._say_release(self._released)

    def _released(self, reason: str, outcome: Outcome | None) -> None:
        if self.call.answered:
            return
        if reason:
            self.call.fail(of_reason(reason, True))
            return
        if self.api.service.client_only:
            self.api.questions.say(f"GET /v1/{self.kind}/{{name}}", self.call.plan.name, {}, RELEASE_S, self._asked)
        else:
            self._refuse(holder_json(self._known_seat()))

    def _asked(self, reason: str, told: ReadResponse | None) -> None:
        found = json.loads(told.body) if told is not None and told.status == 200 else {}
        self._refuse(found.get("holder" if self.kind == LOCKS else "leader"))

    def _refuse(self, holder: dict[str, Any] | None) -> None:
        if not self.call.answered:
            self.call.fail(ApiError(409, "locked", "timed out waiting for the current holder", "no", holder=holder))

    def _gone(self) -> None:
        if self.wait is not None:
            self.api.waits.drop(self.wait)
        self._give_up()

    def _give_up(self) -> None:
        self._say_release(lambda reason, outcome: None)

    def _say_release(self, heard: Heard) -> None:
        name = self.call.plan.name
        command: Struct = c.LockRelease(name, self.lease, self.body.owner)
        if self.kind == ELECTIONS:
            command = c.Resign(name, self.lease, self.body.owner)
        try:
            self.api.writes.say(encode_command(command), heard, RELEASE_S)
        except ApiError:
            heard("busy", None)


def acquire(api: StateContext, call: Call) -> None:
    body = call.read_body(_HOLD)
    wait_s = duration("wait", body.wait, WAIT_S_MAX) if body.wait is not None else 0.0
    lease, ttl_ms = lease_of(call, body)
    LockRequest(api, call, LOCKS, body, wait_s).submit(lease, ttl_ms)


def campaign(api: StateContext, call: Call) -> None:
    body = call.read_body(_HOLD)
    wait_s = duration("wait", body.wait, WAIT_S_MAX) if body.wait is not None else 0.0
    lease, ttl_ms = lease_of(call, body)
    LockRequest(api, call, ELECTIONS, body, wait_s).submit(lease, ttl_ms)


def still_wanted() -> None:
    """The outcome is wanted even when the client is gone: then the wait is given up."""


def _who(call: Call) -> HoldBody:
    """Who holds, from the body or the parameters."""
    plan = call.plan
    if call.body or not plan.parameters:
        return call.read_body(_HOLD)
    return HoldBody(lease=plan.number("lease", 0), owner=plan.text("owner"), token=plan.number("token", 0))


def release(api: StateContext, call: Call) -> None:
    body = _who(call)
    lease = counted("lease", body.lease) or (0 if body.token else call.plan.sender.session)
    if not lease and not body.token:
        raise bad("lease", "nothing", "lease, or token, or a Pilotfish-Session")
    api.writes.submit(call, c.LockRelease(call.plan.name, lease, body.owner, counted("token", body.token)), _let_go)


def _let_go(call: Call, outcome: Outcome) -> None:
    answer_outcome(call, {"released": True, "held": outcome.value}, outcome)


def resign(api: StateContext, call: Call) -> None:
    body = _who(call)
    lease, _ = lease_of(call, body)
    api.writes.submit(call, c.Resign(call.plan.name, lease, body.owner), _resigned)


def _resigned(call: Call, outcome: Outcome) -> None:
    answer_outcome(call, {"resigned": True, "led": outcome.value}, outcome)


def proclaim(api: StateContext, call: Call) -> None:
    body = call.read_body(_HOLD)
    lease, _ = lease_of(call, body)
    value = octets("value", body.value, body.value_base64)

    def done(call: Call, outcome: Outcome) -> None:
        document = {**octets_json("name", call.plan.name), "lease": lease, "owner": body.owner, "token": outcome.value}
        answer_outcome(call, {**document, **octets_json("value", value)}, outcome)

    api.writes.submit(call, c.Proclaim(call.plan.name, lease, body.owner, value), done)


def holder_json(lock: LockState | None) -> dict[str, Any] | None:
    if lock is None:
        return None
    lease, owner = lock.holder
    return {"lease": lease, "owner": owner, "token": lock.token, **octets_json("value", lock.value)}


def lock_json(machine: Machine, name: bytes) -> dict[str, Any]:
    lock = machine.locks.table.get(name)
    waiting = list(lock.waiting)[:WAITERS_TOLD_MAX] if lock is not None else []
    waiters = [{"lease": lease, "owner": owner} for lease, owner in waiting]
    return {**octets_json("name", name), "holder": holder_json(lock), "waiters": waiters, "waiting": len(lock.waiting) if lock else 0}


def election_json(machine: Machine, name: bytes) -> dict[str, Any]:
    lock = machine.elections.table.get(name)
    return {**octets_json("name", name), "leader": holder_json(lock), "candidates": len(lock.waiting) if lock else 0}


def one_lock(api: StateContext, call: Call) -> None:
    api.reads.add(call, lambda machine, call: call.answer(lock_json(machine, call.plan.name), machine.revision))


def one_election(api: StateContext, call: Call) -> None:
    api.reads.add(call, lambda machine, call: call.answer(election_json(machine, call.plan.name), machine.revision))
