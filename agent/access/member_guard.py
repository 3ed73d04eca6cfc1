"""Checks what other members ask of this agent's documents against the grants of their certificates."""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from agent.access.api_guard import needs_of
from agent.access.audit import AuditLog
from agent.access.member_rules import RULES, UNRECORDED, ApiRequest, equivalent, on_document
from agent.access.policy import Policy
from agent.access.readers import returns_data
from agent.access.targets import target_of, target_of_document
from agent.core.access import RequiredGrant
from agent.core.identity.policy import identity_matches
from agent.documents.api.requests import sender_of
from agent.documents.replication.members import OnResponse, member_identity
from agent.fleet.coordinator.access_control import ANONYMOUS, Caller
from agent.framework.config import Settings
from agent.runtime.api.call import BufferedCall, Call
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.plan import CallPlan, Route
from agent.runtime.api.router import Router

if TYPE_CHECKING:
    from agent.proxy.tls_contexts import WorkloadTls


def _agent_name(peer: str) -> str:
    """The name that the peer has claimed."""
    return peer.partition("#")[0]


class GrantGuard:
    """Implements `MemberGuard`."""

    def __init__(
        self,
        settings: Settings,
        audit: AuditLog,
        policy: Callable[[], Policy],
        router: Callable[[], Router],
        workload: Callable[[], WorkloadTls | None],
    ) -> None:
        assert settings.access is not None and settings.access.members is not None and settings.documents is not None
        self.is_strict = settings.access.members.mode == "strict"
        self.expects_certificate = settings.identity is not None
        self.on_grants_changed: Callable[[], None] = lambda: None
        self._data_agents = settings.access.members.data_agents
        self._has_store = settings.documents.role != "client"
        self._audit = audit
        self._policy = policy
        self._router = router
        self._workload = workload
        self._sender = sender_of("")

    def certificate(self) -> WorkloadTls | None:
        return self._workload()

    def is_data_agent(self, identity: str) -> bool:
        domain = identity.split("/")[2]  # the handshake has checked it
        return any(identity_matches(pattern, identity, domain) for pattern in self._data_agents)

    def is_unlisted_store(self) -> bool:
        workload = self._workload()
        return self._has_store and workload is not None and not self.is_data_agent(workload.identity)

    def check(self, peer: str, operation: str, query: Any) -> OnResponse | None:
        rule = RULES.get(operation)
        if rule is None:
            self.record_refusal(peer, operation)
            raise ApiError(403, "forbidden", f"{operation} is only for access.members.data_agents", NO)
        is_recorded = operation not in UNRECORDED
        on_response = None
        for demand in rule(query):
            if isinstance(demand, ApiRequest):
                on_response = self._check_request(peer, self._call_of(demand), is_recorded=is_recorded)
            else:
                self._check_document(peer, operation, demand, is_recorded=is_recorded)
        return on_response

    def may_read(self, peer: str, collection: str, name: str) -> bool:
        return not self.is_strict or self._first_unmet(self._caller(peer), [on_document("read", collection, name)]) is None

    def record_refusal(
        self, peer: str, action: str, reason: str = "this is only for access.members.data_agents", *, is_enforced: bool = True
    ) -> None:
        error = ApiError(403, "forbidden", reason, NO)
        self._audit.denied(self._caller(peer), _agent_name(peer), action, error, is_enforced=is_enforced)

    def _caller(self, peer: str) -> Caller:
        identity = member_identity(peer)
        return self._policy().workload(identity) if identity else ANONYMOUS

    def _call_of(self, request: ApiRequest) -> Call:
        endpoint = request.endpoint
        route = None if endpoint is None else self._router().route_of(endpoint)
        method = "POST" if endpoint is None else endpoint.method
        plan = CallPlan(self._sender, method, route or Route("request", None, endpoint=endpoint), request.name, request.parameters, 0.0)
        call = BufferedCall(plan)
        call.body = request.body
        return call

    def _check_request(self, peer: str, call: Call, *, is_recorded: bool) -> OnResponse | None:
        caller = self._caller(peer)
        if (unmet := self._first_unmet(caller, needs_of(call))) is not None:
            self._deny(peer, call.plan.route.label, unmet, target_of(call))
        elif is_recorded and self._audit.trail is not None and self._audit.covers(call):
            action = call.plan.route.label
            if returns_data(action) and "wait" not in call.plan.parameters:
                return self._audit.admitted_read(caller, _agent_name(peer), action, target_of(call))
            self._audit.admitted(caller, _agent_name(peer), action, target_of(call))
        return None

    def _check_document(self, peer: str, operation: str, need: RequiredGrant, *, is_recorded: bool) -> None:
        caller = self._caller(peer)
        if (unmet := self._first_unmet(caller, [need])) is not None:
            self._deny(peer, operation, unmet, target_of_document(need.name or b""))
        elif is_recorded and self._audit.covers_operation(need.operation):
            self._audit.admitted(caller, _agent_name(peer), operation, target_of_document(need.name or b""))

    def _first_unmet(self, caller: Caller, needs: Iterable[RequiredGrant]) -> RequiredGrant | None:
        policy = self._policy()
        for need in needs:
            if policy.allows(caller, need):
                continue
            other = equivalent(need)
            if other is None or not policy.allows(caller, other):
                return other or need
        return None

    def _deny(self, peer: str, action: str, unmet: RequiredGrant, target: dict[str, str]) -> None:
        caller = self._caller(peer)
        error = ApiError(403, "forbidden", f"{caller.name} needs {unmet} at the data agents", NO)
        self._audit.denied(caller, _agent_name(peer), action, error, target, is_enforced=self.is_strict)
        if self.is_strict:
            raise error
