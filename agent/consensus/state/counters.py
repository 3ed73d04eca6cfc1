"""Request handlers for counters."""

from typing import Final

import msgspec
from msgspec import UNSET

from agent.consensus.machine import commands as c
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.state.bodies import CounterBody
from agent.consensus.state.context import StateContext
from agent.consensus.state.responses import Added, Counter, CounterDeleted
from agent.consensus.state.writes import answer_outcome, value_of
from agent.runtime.api.call import Call
from agent.runtime.api.errors import bad
from agent.runtime.api.json_bytes import name_json

_COUNTER: Final = msgspec.json.Decoder(CounterBody)
SIGNED_MAX: Final = (1 << 63) - 1


def add(api: StateContext, call: Call) -> None:
    body = call.read_body(_COUNTER)
    plan = call.plan
    delta = 1
    if body.add is not UNSET:
        assert isinstance(body.add, int)
        delta = body.add
    elif "add" in plan.parameters:
        text = plan.text("add")
        digits = text.removeprefix("-")
        if not (digits.isascii() and digits.isdigit() and len(digits) <= 19):
            raise bad("add", text, "a whole number")
        delta = int(text)
    if not -SIGNED_MAX - 1 <= delta <= SIGNED_MAX:
        raise bad("add", delta, "a 64-bit integer")
    read = body.value if isinstance(body.value, bool) else plan.flag("value", default=True)
    api.writes.submit(call, c.CounterAdd(plan.name, delta, read), _added)


def _added(call: Call, outcome: Outcome) -> None:
    answer_outcome(call, Added(value=value_of(outcome)) if outcome.value is not None else Added(), outcome)


def get(api: StateContext, call: Call) -> None:
    api.reads.add(call, _got)


def _got(machine: Machine, call: Call) -> None:
    name = call.plan.name
    document: Counter = {**name_json(name), "value": machine.counters.table.get(name, 0)}
    call.answer(document, machine.revision)


def delete(api: StateContext, call: Call) -> None:
    api.writes.submit(call, c.CounterDelete(call.plan.name), _deleted)


def _deleted(call: Call, outcome: Outcome) -> None:
    if outcome.value is None:
        answer_outcome(call, CounterDeleted(deleted=False, value=0), outcome)
    else:
        answer_outcome(call, CounterDeleted(deleted=True, value=value_of(outcome)), outcome)
