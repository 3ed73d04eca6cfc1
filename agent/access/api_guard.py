"""Authorizes application API requests against the `access` section, by the rules that their routes declare."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final, cast

from msgspec.json import Decoder

from agent.access.audit import AuditLog
from agent.access.policy import Policy, reserved
from agent.access.system_guard import SystemGuard
from agent.access.targets import target_of
from agent.consensus.machine.outcome import Outcome
from agent.consensus.state.context import StateContext
from agent.consensus.state.declaration import StateEndpoint
from agent.consensus.state.errors import of_outcome, of_reason
from agent.consensus.state.lease_owners import LEASE_INFO, LeaseInfo, describe
from agent.consensus.state.remote_reads import ReadResponse
from agent.core.access import Operation, RequiredGrant
from agent.fleet.coordinator.access_control import ANONYMOUS, Caller
from agent.runtime.api.call import Call
from agent.runtime.api.connection import ApiConnection
from agent.runtime.api.declaration import Endpoint, operation_of
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.guard import peer_of
from agent.runtime.api.plan import NUMBER_MAX
from agent.runtime.api.user_key import authorization_of

COORDINATOR: Final = "\0coordinator"
"""Owns the local coordinator's leases. The NUL keeps it apart from token names."""
_ADMIN_ROLE: Final = RequiredGrant(None)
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


def needs_of(call: Call) -> Iterator[RequiredGrant]:
    """A generator, so that credentials are checked before the request is parsed."""
    endpoint: Endpoint[Any] | None = call.plan.route.endpoint
    if endpoint is None or endpoint.access is None:
        yield _ADMIN_ROLE
    else:
        yield from endpoint.access(call)


class ApiGuard(SystemGuard):
    def __init__(self, audit: AuditLog, system_token: str, policy: Callable[[], Policy]) -> None:
        super().__init__(audit, [system_token])
        self._policy = policy

    def admit(self, call: Call) -> bool:
        if self._is_coordinator(call):
            return True
        caller, state = self._check(call, needs_of(call)), call.plan.route.owner
        if isinstance(state, StateContext) and (unknown := {lease for lease in leases_in(call) if state.owners.get(lease) != caller.name}):
            look_up(state, unknown, call.plan.timeout_s, partial(self._resume, state, call, caller))
            return False
        self._audit_allowed(call, caller)
        return True

    def check_again(self, call: Call) -> None:
        if not self._is_coordinator(call):
            self._check(call, needs_of(call))

    def owner(self, call: Call) -> str:
        return COORDINATOR if self._is_coordinator(call) else self._identify(call).name

    def _identify(self, call: Call) -> Caller:
        head, endpoint = call.plan.sender.head, call.plan.route.endpoint
        is_chat_client = endpoint is not None and endpoint.accepts_api_keys
        header = authorization_of(head) if is_chat_client else head.get(b"authorization")
        authorization = None if header is None else header.decode(errors="surrogateescape")
        return self._policy().identify(authorization, cast(ApiConnection, call.connection).transport)

    def _check(self, call: Call, needs: Iterable[RequiredGrant]) -> Caller:
        caller = ANONYMOUS
        try:
            caller = self._identify(call)
            for need in needs:
                self._policy().require(caller, need)
        except ApiError as error:
            if error.status in (401, 403):
                self._audit.denied(caller, peer_of(call), call.plan.route.label, error, target_of(call))
            raise
        return caller

    def _resume(self, state: StateContext, call: Call, caller: Caller, failure: str, leases: dict[int, LeaseInfo]) -> None:
        if call.answered:
            return
        try:
            if failure:
                cause = of_reason(failure, command=False)
                raise ApiError(cause.status, cause.code, cause.detail, NO)
            for lease, info in leases.items():
                if info.owner:
                    state.owners.remember(lease, info.owner)
                self._check_lease(call, caller, lease, info)
            self._check(call, needs_of(call))  # the policy may have changed meanwhile
            self._audit_allowed(call, caller)
            assert call.plan.route.handler is not None
            call.plan.route.handler(state, call)
        except ApiError as error:
            call.fail(error)

    def _check_lease(self, call: Call, caller: Caller, lease: int, info: LeaseInfo) -> None:
        """Another caller's session is reported as missing, so that a client whose identity changed opens a new one."""
        label = call.plan.route.label
        as_session = lease == call.plan.sender.session or "/sessions/" in label
        missing = of_outcome(Outcome("session_not_found" if as_session else "lease_not_found", info.revision))
        if not info.issued:  # another caller could get this ID before the command is applied
            raise missing
        try:
            require_lease(self._policy(), caller, operation_of(call), lease, info)
        except ApiError as error:
            self._audit.denied(caller, peer_of(call), label, error, target_of(call))
            raise (missing if as_session else error) from None

    def _audit_allowed(self, call: Call, caller: Caller) -> None:
        if self._audit.covers(call):
            self._audit.follow(caller, peer_of(call), call)
