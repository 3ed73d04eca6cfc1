"""Records which caller created a lease or session, for access control.

The record is a system key attached to the lease. It ends with the lease, and needs no new command or snapshot format, so replicas of
every version store it. Lease IDs never repeat and owners never change, so a known owner is never stale.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

import msgspec

from agent.consensus.machine.commands import VERSION, Check, Put
from agent.consensus.machine.envelope import encode_command
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.state import system_keys
from agent.consensus.state.errors import of_outcome, of_reason
from agent.consensus.state.service import ReadContext, Service
from agent.consensus.state.writes import value_of
from agent.runtime.api.call import Call
from agent.runtime.api.errors import UNKNOWN, ApiError
from agent.runtime.api.plan import Route, parse_int

CACHED_MAX: Final = 8_192


class LeaseInfo(msgspec.Struct, frozen=True):
    """What decides which callers may use a lease. Sent between agents as JSON."""

    revision: int
    issued: bool
    owner: str = ""
    session: bool = False
    holds_system_keys: bool = False
    names: tuple[bytes, ...] = ()
    """Of the keys, locks, elections and barriers that a lease without an owner holds."""


def owner_key(lease: int) -> bytes:
    return b"%b%d" % (system_keys.LEASE_OWNERS, lease)


def attached_keys(machine: Machine, lease: int) -> set[bytes]:
    return machine.kv.leased.get(lease, set()) - {owner_key(lease)}


def _stored_owner(machine: Machine, lease: int) -> str:
    record = machine.kv.records.get(owner_key(lease))
    return "" if record is None else record.value.decode(errors="replace")


def describe(machine: Machine, lease: int) -> LeaseInfo:
    owner, keys = _stored_owner(machine, lease), attached_keys(machine, lease)
    held = (name for part in (machine.locks, machine.elections, machine.barriers) for name in part.by_lease.get(lease, ()))
    return LeaseInfo(
        revision=machine.revision,
        issued=lease <= machine.leases.last,
        owner=owner,
        session=lease in machine.sessions.table,
        holds_system_keys=any(system_keys.is_system_key(key) for key in keys),
        names=() if owner else (*keys, *held),
    )


def _serve_info(api: ReadContext, call: Call) -> None:
    api.reads.add(call, lambda machine, call: call.answer(describe(machine, parse_int("lease", call.plan.name))))


LEASE_INFO: Final = Route("lease info", _serve_info)
"""A remote read for agents without a replica. Clients cannot reach it."""


class LeaseOwners:
    def __init__(self, service: Service) -> None:
        self._service = service
        self._cache: OrderedDict[int, str] = OrderedDict()
        self._unstored: set[int] = set()

    def get(self, lease: int) -> str:
        """The owner, if this agent knows one without querying the group."""
        machine = self._service.machine
        return self._cache.get(lease) or ("" if machine is None else _stored_owner(machine, lease))

    def has_record(self, lease: int) -> bool:
        return bool(self.get(lease)) and lease not in self._unstored

    def remember(self, lease: int, owner: str) -> None:
        self._cache[lease] = owner
        if len(self._cache) > CACHED_MAX:
            self._unstored.discard(self._cache.popitem(last=False)[0])

    def record(self, call: Call, lease: int, owner: str, respond: Callable[[], None]) -> None:
        """Store a new lease's owner and call `respond`, or fail the call."""

        def done(reason: str, outcome: Outcome | None) -> None:
            if reason or outcome is None:
                error = of_reason(reason, command=True)
                call.fail(ApiError(error.status, error.code, error.detail, UNKNOWN))
            elif outcome.error == "compare_failed" and value_of(outcome)[1] != owner.encode():  # another caller's request was replayed
                call.fail(of_outcome(Outcome("idempotency_mismatch", outcome.revision)))
            else:
                if outcome.error not in ("", "compare_failed"):  # a client needs a session to delete keys from a full store
                    self._unstored.add(lease)
                self.remember(lease, owner)
                respond()

        command = Put(owner_key(lease), owner.encode(), lease, checks=(Check(VERSION),))
        self._service.submit(encode_command(command), done, call.plan.timeout_s, safe=True)
