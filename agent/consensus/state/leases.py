"""Request handlers for leases and sessions."""

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

import msgspec

from agent.consensus.machine import commands as c
from agent.consensus.machine.leases import Lease
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.state.bodies import LeaseBody, SessionBody
from agent.consensus.state.context import MachineClock, StateContext
from agent.consensus.state.kv import ttl_of
from agent.consensus.state.lease_owners import attached_keys
from agent.consensus.state.responses import (
    Kept,
    LeaseDetails,
    LeaseGranted,
    Leases,
    LeaseSummary,
    Revoked,
    Session,
    SessionEnded,
    SessionOpened,
)
from agent.consensus.state.writes import answer_outcome, value_of
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.api.json_bytes import key_json
from agent.runtime.api.plan import parse_int

LEASE_TTL: Final = "10s"
SESSION_TTL: Final = "60s"
KEYS_MAX: Final = 1_000
LEASES_MAX: Final = 1_000
_LEASE: Final = msgspec.json.Decoder(LeaseBody)
_SESSION: Final = msgspec.json.Decoder(SessionBody)


def _id(call: Call, what: str) -> int:
    return parse_int(what, call.plan.name, 1)


def _create(
    api: StateContext, call: Call, command: c.LeaseGrant | c.SessionOpen, response: Callable[[int], LeaseGranted | SessionOpened]
) -> None:
    owner = api.server.guard.owner(call) if api.server.guard is not None else ""

    def done(call: Call, outcome: Outcome) -> None:
        respond = partial(answer_outcome, call, response(value_of(outcome)), outcome, 201)
        if owner and isinstance(outcome.value, int):
            api.owners.record(call, outcome.value, owner, respond)
        else:
            respond()

    api.writes.submit(call, command, done)


def _end(api: StateContext, call: Call, command: type[c.LeaseRevoke | c.SessionEnd], lease: int) -> None:
    owner_records = int(api.owners.has_record(lease))

    def done(call: Call, outcome: Outcome) -> None:
        assert isinstance(outcome.value, int)
        deleted = outcome.value - owner_records
        if command is c.LeaseRevoke:
            answer_outcome(call, Revoked(revoked=True, deleted=deleted, revision=outcome.revision), outcome)
        else:
            answer_outcome(call, SessionEnded(ended=True, deleted=deleted, revision=outcome.revision), outcome)

    api.writes.submit(call, command(lease), done)


# -- leases


def grant(api: StateContext, call: Call) -> None:
    ttl = call.read_body(_LEASE).ttl
    ttl_ms = ttl_of(LEASE_TTL if ttl is None else ttl)
    _create(api, call, c.LeaseGrant(ttl_ms), lambda lease: LeaseGranted(lease=lease, ttl_s=ttl_ms / 1000))


def keep(api: StateContext, call: Call) -> None:
    api.writes.submit(call, c.LeaseKeep(_id(call, "lease")), _kept)


def _kept(call: Call, outcome: Outcome) -> None:
    assert isinstance(outcome.value, int)
    answer_outcome(call, Kept(ttl_s=outcome.value / 1000), outcome)


def revoke(api: StateContext, call: Call) -> None:
    _end(api, call, c.LeaseRevoke, _id(call, "lease"))


def one_lease(api: StateContext, call: Call) -> None:
    _id(call, "lease")
    api.reads.add(call, partial(_lease, api.clock))


def _lease(clock: MachineClock, machine: Machine, call: Call) -> None:
    lease = machine.leases.table.get(_id(call, "lease"))
    if lease is None:
        raise ApiError(404, "lease_not_found", "the lease does not exist or has expired", revision=machine.revision)
    keys = sorted(attached_keys(machine, lease.id))
    document: LeaseDetails = {
        **_lease_json(clock, machine, lease),
        "keys": [key_json(key) for key in keys[:KEYS_MAX]],
        "more": len(keys) > KEYS_MAX,
    }
    call.answer(document, machine.revision)


def _lease_json(clock: MachineClock, machine: Machine, lease: Lease) -> LeaseSummary:
    return {"lease": lease.id, "ttl_s": lease.ttl_ms / 1000, "left_s": clock.left_s(machine, lease.expires_ms)}


def all_leases(api: StateContext, call: Call) -> None:
    api.reads.add(call, partial(_leases, api.clock))


def _leases(clock: MachineClock, machine: Machine, call: Call) -> None:
    after = call.plan.number("after", 0)
    table = machine.leases.table
    # IDs only increase, so the table is sorted.
    ids = list(islice((id for id in table if id > after), LEASES_MAX + 1))
    document: Leases = {"leases": [_lease_json(clock, machine, table[id]) for id in ids[:LEASES_MAX]], "more": len(ids) > LEASES_MAX}
    call.answer(document, machine.revision)


# -- sessions


def open_session(api: StateContext, call: Call) -> None:
    body = call.read_body(_SESSION)
    ttl_ms = ttl_of(SESSION_TTL if body.ttl is None else body.ttl)
    if body.window < 1:
        raise bad("window", body.window, "1 or more requests")
    _create(
        api,
        call,
        c.SessionOpen(ttl_ms, body.window),
        lambda session: SessionOpened(session=session, ttl_s=ttl_ms / 1000, window=body.window),
    )


def keep_session(api: StateContext, call: Call) -> None:
    api.writes.submit(call, c.SessionKeep(_id(call, "session"), call.plan.number("acked", 0)), _kept)


def end_session(api: StateContext, call: Call) -> None:
    _end(api, call, c.SessionEnd, _id(call, "session"))


def one_session(api: StateContext, call: Call) -> None:
    _id(call, "session")
    api.reads.add(call, partial(_session, api.clock))


def _session(clock: MachineClock, machine: Machine, call: Call) -> None:
    id = _id(call, "session")
    session = machine.sessions.table.get(id)
    if session is None:
        raise ApiError(404, "session_not_found", "the session does not exist or has expired", revision=machine.revision)
    lease = session.lease
    document: Session = {
        "session": id,
        "ttl_s": lease.ttl_ms / 1000,
        "left_s": clock.left_s(machine, lease.expires_ms),
        "window": session.window,
        "highest": session.highest,
        "acked": session.floor,
    }
    call.answer(document, machine.revision)
