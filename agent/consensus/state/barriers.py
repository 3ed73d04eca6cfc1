"""Request handlers for double barriers."""

from typing import Final

import msgspec
from msgspec import Struct

from agent.consensus.machine import commands as c
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.state.bodies import BarrierBody
from agent.consensus.state.claims import WAIT_S_MAX, Claim, lease_of, still_wanted
from agent.consensus.state.conditions import BarrierEmpty, BarrierOpen
from agent.consensus.state.context import StateContext
from agent.consensus.state.kv import counted
from agent.consensus.state.responses import Barrier, Entered, ErrorDetails, Left
from agent.consensus.state.waits import Wait
from agent.consensus.state.writes import answer_outcome, value_of
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.api.json_bytes import name_json
from agent.runtime.api.plan import duration

WAIT_S: Final = 30.0
PARTIES_LISTED_MAX: Final = 100
_BARRIER: Final = msgspec.json.Decoder(BarrierBody)


class Entry(Claim):
    """A request to enter a barrier, pending until the barrier opens."""

    def on_outcome(self, call: Call, outcome: Outcome) -> None:
        self.lease, generation = value_of(outcome)
        if generation:
            self.respond_granted(generation)
        elif call.connection.disconnected:
            self.abandon()
        elif self.wait_s <= 0.0 or self.api.waits.full:
            self.time_out()
        else:
            self.wait_for(BarrierOpen(self.name, self.lease, self.owner))

    def withdrawal(self) -> Struct:
        return c.BarrierLeave(self.name, self.lease, self.owner)

    def respond_granted(self, token: int) -> None:
        self.call.answer(Entered(entered=True, generation=token, lease=self.lease))

    def respond_timed_out(self) -> None:
        detail = "not all parties arrived in time; this party was removed from the barrier"
        self.call.fail(ApiError(409, "waiting", detail, "no", **ErrorDetails(lease=self.lease)))


def enter(api: StateContext, call: Call) -> None:
    body = call.read_body(_BARRIER)
    entry = Entry(api, call, body, duration("wait", body.wait, WAIT_S_MAX) if body.wait is not None else WAIT_S)
    parties = counted("parties", body.parties)
    if not parties:
        raise bad("parties", body.parties, "the number of parties, 1 or more")
    call.on_gone = still_wanted
    api.writes.submit(call, c.BarrierEnter(entry.name, entry.lease, parties, entry.owner, entry.ttl_ms), entry.on_outcome)


def leave(api: StateContext, call: Call) -> None:
    body = call.read_body(_BARRIER)
    wait_s = duration("wait", body.wait, WAIT_S_MAX) if body.wait is not None else WAIT_S
    lease, _ = lease_of(call, body)
    name = call.plan.name

    def done(call: Call, outcome: Outcome) -> None:
        generation, inside = value_of(outcome)
        if not generation or not inside:
            answer_outcome(call, Left(left=True), outcome)
            return

        def on_timeout() -> None:
            call.fail(ApiError(409, "waiting", "this party has left; others are still inside", "no"))

        if wait_s <= 0.0 or api.waits.full:
            on_timeout()
            return
        wait = Wait(BarrierEmpty(name, generation), lambda generation: call.answer(Left(left=True)))
        call.on_gone = lambda: api.waits.drop(wait)
        api.waits.add(wait, wait_s, on_timeout)

    api.writes.submit(call, c.BarrierLeave(name, lease, body.owner), done)


def one(api: StateContext, call: Call) -> None:
    api.reads.add(call, _describe)


def _describe(machine: Machine, call: Call) -> None:
    name = call.plan.name
    barrier = machine.barriers.table.get(name)
    document: Barrier = {**name_json(name), "parties": 0, "inside": [], "state": "none", "generation": 0}
    if barrier is not None:
        inside = list(barrier.inside)[:PARTIES_LISTED_MAX]
        document["parties"] = barrier.parties
        document["inside"] = [{"lease": lease, "owner": owner} for lease, owner in inside]
        document["state"] = barrier.state
        document["generation"] = barrier.generation
    call.answer(document, machine.revision)
