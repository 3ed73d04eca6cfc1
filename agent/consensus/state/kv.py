"""Request handlers for the key-value store: single keys, ranges and compare-and-set."""

from functools import partial
from hashlib import sha256
from typing import Any, Final

import msgspec

from agent.consensus.machine import commands as c
from agent.consensus.machine.envelope import encode_command
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.records import Record
from agent.consensus.machine.sorted_keys import end_of_prefix
from agent.consensus.state.bodies import CasBody, Condition
from agent.consensus.state.context import StateContext
from agent.consensus.state.encoding import record_json
from agent.consensus.state.errors import of_outcome, of_reason
from agent.consensus.state.responses import Deleted, Item, Page, Put
from agent.consensus.state.service import ReadContext
from agent.consensus.state.system_keys import visible_spans
from agent.consensus.state.writes import answer_outcome, value_of
from agent.runtime.api import wire
from agent.runtime.api.bodies import bytes_field
from agent.runtime.api.call import Call
from agent.runtime.api.errors import UNKNOWN, ApiError, bad
from agent.runtime.api.json_bytes import from_base64, to_base64
from agent.runtime.api.plan import CallPlan, duration, parse_int

LIMIT: Final = 100
LIMIT_MAX: Final = 1_000
PAGE_BYTES: Final = 1_048_576
RETRY_WINDOW_MS: Final = 600_000
TTL_S_MAX: Final = 30 * 86_400.0
_CAS: Final = msgspec.json.Decoder(CasBody)
WRITE_PARAMETERS: Final = frozenset(
    ("if_revision", "if_version", "if_value", "if_absent", "ttl", "lease", "timeout", "scope", "consistency", "max_staleness")
)
MEMO_BYTES_MAX: Final = 1_024
"""Responses up to this size are cached with the parsed request, until the next write or the Date header changes."""


def get(api: ReadContext, call: Call) -> None:
    """The hottest operation, for which `setup.py` compiles this module."""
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


def put(api: StateContext, call: Call) -> None:
    plan = call.plan
    parameters = plan.parameters
    if not parameters and not plan.sender.conditional:
        api.writes.submit(call, c.Put(plan.name, call.body), _put_done)
        return
    ttl_ms = ttl_of(plan.text("ttl")) if "ttl" in parameters else 0
    api.writes.submit(call, c.Put(plan.name, call.body, plan.number("lease", 0), ttl_ms, _checks(plan)), _put_done)


def _put_done(call: Call, outcome: Outcome) -> None:
    # The fast path responds before the log position is known, so revision and version are both 0.
    version: Any = outcome.value if outcome.value is not None else 0
    fields = b'ETag: "%d"\r\n' % outcome.revision if outcome.revision else b""
    document: Put = {"revision": outcome.revision, "version": version}
    answer_outcome(call, document, outcome, fields=fields)


def delete(api: StateContext, call: Call) -> None:
    api.writes.submit(call, c.Delete(call.plan.name, _checks(call.plan)), _deleted)


def _deleted(call: Call, outcome: Outcome) -> None:
    document: Deleted = {"revision": outcome.revision, "deleted": value_of(outcome)}
    answer_outcome(call, document, outcome)


def cas(api: StateContext, call: Call) -> None:
    body = call.read_body(_CAS)
    condition = body.condition or Condition()
    checks: list[c.Check] = []
    if condition.revision is not None:
        checks.append(c.Check(c.MOD_REVISION, number=counted("if.revision", condition.revision)))
    if condition.version is not None:
        checks.append(c.Check(c.VERSION, number=counted("if.version", condition.version)))
    if condition.value is not None or condition.value_base64 is not None:
        checks.append(c.Check(c.VALUE, octets=bytes_field("if.value", condition.value, condition.value_base64)))
    if condition.absent is not None:
        checks.append(c.Check(c.VERSION, c.EQUAL if condition.absent else c.UNEQUAL))
    if not checks:
        raise bad("if", "nothing", "revision, version, value or absent")
    key = bytes_field("key", body.key, body.key_base64)
    value = bytes_field("value", body.value, body.value_base64)
    ttl_ms = ttl_of(body.ttl) if body.ttl is not None else 0
    api.writes.submit(call, c.Put(key, value, counted("lease", body.lease), ttl_ms, tuple(checks)), _put_done)


def ttl_of(value: Any) -> int:
    """Parse a TTL to ms. Raises ApiError (400), also for zero, which commands would read as no expiry."""
    ttl_ms = round(duration("ttl", value, TTL_S_MAX) * 1000)
    if not ttl_ms:
        raise bad("ttl", value, "a duration above 0; omit ttl for no expiry")
    return ttl_ms


def counted(name: str, number: int) -> int:
    """Validate a non-negative integer. Raises ApiError (400)."""
    if not 0 <= number <= 9_007_199_254_740_991:
        raise bad(name, number, "a whole number, 0 or more")
    return number


def _checks(plan: CallPlan) -> tuple[c.Check, ...]:
    """Parse a write's conditions from If-Match, If-None-Match and the query.

    Unknown parameters are rejected, since ignoring a misspelt condition or TTL would be harmful.
    """
    if not plan.parameters.keys() <= WRITE_PARAMETERS:
        unknown = ", ".join(sorted(plan.parameters.keys() - WRITE_PARAMETERS))
        raise bad("parameters", unknown, "if_revision, if_version, if_value, if_absent, ttl, lease, timeout or scope")
    checks: list[c.Check] = []
    match = plan.sender.head.get(b"if-match")
    if match is not None:
        if match == b"*":
            checks.append(c.Check(c.VERSION, c.UNEQUAL))
        else:
            checks.append(c.Check(c.MOD_REVISION, number=_parse_etag("If-Match", match)))
    absent = plan.sender.head.get(b"if-none-match")
    if absent is not None:
        if absent == b"*":
            checks.append(c.Check(c.VERSION))
        else:
            checks.append(c.Check(c.MOD_REVISION, c.UNEQUAL, _parse_etag("If-None-Match", absent)))
    parameters = plan.parameters
    if "if_revision" in parameters:
        checks.append(c.Check(c.MOD_REVISION, number=plan.number("if_revision", 0)))
    if "if_version" in parameters:
        checks.append(c.Check(c.VERSION, number=plan.number("if_version", 0)))
    if "if_value" in parameters:
        checks.append(c.Check(c.VALUE, octets=parameters["if_value"]))
    if "if_absent" in parameters:
        checks.append(c.Check(c.VERSION, c.EQUAL if plan.flag("if_absent") else c.UNEQUAL))
    return tuple(checks)


def _parse_etag(name: str, value: bytes) -> int:
    if len(value) < 3 or value[:1] != b'"' or value[-1:] != b'"':
        raise bad(name, value.decode("latin-1"), 'one entity tag such as "17", or *')
    return parse_int(name, value[1:-1])


# -- ranges


def bounds(plan: CallPlan) -> tuple[bytes, bytes]:
    """Return the range [start, end). An empty end is unbounded."""
    parameters = plan.parameters
    prefix = parameters.get("prefix")
    if prefix is not None:
        if "start" in parameters or "end" in parameters:
            raise bad("prefix", "start or end as well", "either prefix, or start and end")
        return prefix, end_of_prefix(prefix)
    return parameters.get("start", b""), parameters.get("end", b"")


def page(api: ReadContext, call: Call) -> None:
    """Validate the parameters and queue a range read."""
    bounds(call.plan)
    call.plan.number("limit", LIMIT, LIMIT_MAX)
    _cursor(call.plan)
    api.reads.add(call, _send_page)


def _cursor(plan: CallPlan) -> bytes:
    """Decode the cursor from the previous page."""
    text = plan.text("after")
    key = from_base64(text)
    if key is None or (text and not key):
        raise bad("after", text, "the `next` value of the previous page")
    return key


def _send_page(machine: Machine, call: Call) -> None:
    plan = call.plan
    spans = visible_spans(*bounds(plan))
    kv = machine.kv
    revision = machine.revision
    if plan.flag("count"):
        call.answer(Page(count=sum(kv.order.count(*span) for span in spans), revision=revision), revision)
        return
    after = _cursor(plan)
    limit = max(plan.number("limit", LIMIT, LIMIT_MAX), 1)
    found: list[tuple[bytes, Record]] = []
    for start, end in spans:
        budget = PAGE_BYTES - sum(len(key) + len(record.value) for key, record in found)
        part, more = kv.page(max(start, after + b"\0") if after else start, end, limit - len(found), budget)
        found += part
        if more:
            break
    values = not plan.flag("keys_only")
    document: Page = {
        "items": [record_json(key, record, values) for key, record in found],
        "revision": revision,
        "more": more,
    }
    if more:
        document["next"] = to_base64(found[-1][0])
    call.answer(document, revision)


def delete_range(api: StateContext, call: Call) -> None:
    plan = call.plan
    if not plan.parameters.keys() & {"prefix", "start", "end"}:
        raise bad("prefix", "nothing", "prefix, or start and end (an empty prefix is everything)")
    first, *rest = visible_spans(*bounds(plan))
    limit = plan.number("limit", LIMIT_MAX, LIMIT_MAX)
    done = partial(_delete_remaining_spans, api, rest, limit or LIMIT_MAX, 0) if rest else _range_deleted
    api.writes.submit(call, c.DeleteRange(*first, limit), done)


def _delete_remaining_spans(
    api: StateContext, spans: list[tuple[bytes, bytes]], limit: int, deleted: int, call: Call, last: Outcome
) -> None:
    """Continue above a reserved prefix. Replicas of every version understand several plain commands, unlike one with gaps."""
    count, more = value_of(last)
    deleted += count
    if more or deleted >= limit or not spans:
        answer_outcome(call, Deleted(deleted=deleted, more=bool(more or spans), revision=last.revision), last)
        return
    sender = call.plan.sender
    command = encode_command(c.DeleteRange(*spans[0], limit - deleted))
    if sender.idempotency or sender.session:  # a retry must not delete keys written since
        request = repr(sender.idempotency or (sender.session, sender.request))
        key = sha256(b"%d %b %b" % (last.revision, request.encode(), command)).hexdigest()
        command = encode_command(c.Idempotent(key, sender.idempotency_ttl_ms or RETRY_WINDOW_MS, msgspec.Raw(command)))

    def fail(error: ApiError) -> None:
        call.fail(ApiError(error.status, error.code, error.detail, UNKNOWN))

    def done(reason: str, outcome: Outcome | None) -> None:
        if reason or outcome is None:
            fail(of_reason(reason, command=True))
        elif outcome.error:
            fail(of_outcome(outcome))
        else:
            _delete_remaining_spans(api, spans[1:], limit, deleted, call, outcome)

    try:
        api.writes.submit_internal(command, done, call.plan.timeout_s)
    except ApiError as error:
        fail(error)


def _range_deleted(call: Call, outcome: Outcome) -> None:
    deleted, more = value_of(outcome)
    answer_outcome(call, Deleted(deleted=deleted, more=more, revision=outcome.revision), outcome)
