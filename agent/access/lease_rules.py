"""Finds the leases and sessions that a request uses, and decides whether its caller may use them."""

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.json import Decoder

from agent.access.policy import Policy, reserved
from agent.consensus.state.context import StateContext
from agent.consensus.state.declaration import StateEndpoint
from agent.consensus.state.lease_owners import LEASE_INFO, LeaseInfo, describe
from agent.consensus.state.remote_reads import ReadResponse
from agent.core.access import Operation, RequiredGrant
from agent.fleet.coordinator.access_control import Caller
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.plan import NUMBER_MAX

LEASES_MAX: Final = 256
"""In one request. Each can cost a query to another agent."""
_INFO: Final = Decoder(LeaseInfo)


def leases_in(call: Call) -> set[int]:
    """Raises ApiError. Invalid IDs are left for the handler to refuse."""
    endpoint = call.plan.route.endpoint
    named = [call.plan.sender.session]
    if isinstance(endpoint, StateEndpoint) and endpoint.leases is not None:
        named += endpoint.leases(call)
    leases = {lease for lease in named if 0 < lease <= NUMBER_MAX}
    if len(leases) > LEASES_MAX:
        raise ApiError(413, "too_large", f"the request uses more than {LEASES_MAX} leases", NO)
    return leases


def look_up(state: StateContext, leases: set[int], timeout_s: float, done: Callable[[str, dict[int, LeaseInfo]], None]) -> None:
    """Read the leases linearizably. Calls `done` once, with the reason for a failure or an empty one."""
    found: dict[int, LeaseInfo] = {}
    failures: list[str] = []

    def read_locally(reason: str, index: int) -> None:
        if reason or (machine := state.service.machine) is None:
            done(reason or "stopped", {})
        else:
            done("", {lease: describe(machine, lease) for lease in leases})

    def receive(lease: int, reason: str, response: ReadResponse | None) -> None:
        if response is not None and response.status == 200:
            found[lease] = _INFO.decode(response.body)
        else:
            failures.append(reason or "its replica did not report the lease's owner")
        if len(found) + len(failures) == len(leases):
            done(failures[0] if failures else "", found)

    if state.service.client_only:
        for lease in leases:
            state.remote_reads.query(LEASE_INFO.label, b"%d" % lease, {}, timeout_s, partial(receive, lease))
    else:
        state.service.read("linearizable", read_locally, timeout_s)


def require_lease(policy: Policy, caller: Caller, operation: Operation, lease: int, info: LeaseInfo) -> None:
    """Raises ApiError (403), which does not reveal what the lease holds."""
    if info.owner == caller.name:
        return
    if info.holds_system_keys and not policy.allows(caller, RequiredGrant("system", operation)):
        raise reserved()
    # A session that holds nothing may be an agent's own, and keeps other callers' responses.
    private = info.owner or (info.session and not info.names)
    needs = [RequiredGrant(None)] if private else [RequiredGrant("state", operation, name) for name in info.names]
    if not all(policy.allows(caller, need) for need in needs):
        raise ApiError(403, "forbidden", f"{'session' if info.session else 'lease'} {lease} belongs to another caller", NO)
