"""Request handler for reading one key. It is the hottest operation, so `setup.py` compiles it."""

from typing import Final

from agent.consensus.machine.machine import Machine
from agent.consensus.state.record_encoding import record_json
from agent.consensus.state.responses import Item
from agent.consensus.state.service import ReadContext
from agent.runtime.api import wire
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError

MEMO_BYTES_MAX: Final = 1_024
"""Responses up to this size are cached with the parsed request, until the next write or the Date header changes."""


def get(api: ReadContext, call: Call) -> None:
    api.reads.add(call, _respond)


def _respond(machine: Machine, call: Call) -> None:
    plan = call.plan
    record = machine.kv.records.get(plan.name)
    revision = machine.revision
    cached = plan.memo
    if cached is not None and cached[0] is record and cached[1] == revision and cached[2] is wire.date():
        call.write(cached[3])
        return
    if record is None:
        raise ApiError(404, "not_found", "there is no such key", revision=revision)
    if plan.sender.json:
        item: Item = {**record_json(plan.name, record), "revision": revision}
        call.answer(item, revision)
        return
    fields = b'ETag: "%d"\r\nPilotfish-Create: %d\r\nPilotfish-Version: %d\r\nPilotfish-Revision: %d\r\n' % (
        record.mod,
        record.create,
        record.version,
        revision,
    )
    if record.lease:
        fields += b"Pilotfish-Lease: %d\r\n" % record.lease
    call.reply(200, wire.OCTETS, record.value, fields)
    if call.output is not None and len(call.output) <= MEMO_BYTES_MAX:
        plan.memo = (record, revision, wire.date(), call.output)
