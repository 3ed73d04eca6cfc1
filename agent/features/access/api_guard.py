"""Authorizes application API requests against the `access` section."""

from collections.abc import Callable, Iterable
from typing import Final, cast

from agent.coordinator.access_control import ANYBODY
from agent.features.access.api_rules import RULES
from agent.features.access.audit import AuditLog
from agent.features.access.policy import Need, Policy
from agent.features.access.system_guard import SystemGuard, peer_of
from agent.runtime.api.call import Call
from agent.runtime.api.connection import ApiConnection
from agent.runtime.api.errors import ApiError

AUDITED: Final = {"DELETE /v1/kv", "GET /v1/subjects/{name}", "DELETE /v1/subjects/{name}"}
"""In addition to the routes that need the admin role."""


class ApiGuard(SystemGuard):
    def __init__(self, audit: AuditLog, system_token: str, policy: Callable[[], Policy]) -> None:
        super().__init__(audit, [system_token])
        self._policy = policy

    def admit(self, call: Call) -> None:
        if not self._is_coordinator(call):
            rule = RULES.get(call.plan.route.label)
            self._check(call, rule(call) if rule is not None else [Need(None)])

    def _check(self, call: Call, needs: Iterable[Need]) -> None:
        policy, caller, label = self._policy(), ANYBODY, call.plan.route.label
        header = call.plan.sender.head.get(b"authorization")
        try:
            authorization = None if header is None else header.decode(errors="surrogateescape")
            caller = policy.identify(authorization, cast(ApiConnection, call.connection).transport)
            for need in needs:
                policy.require(caller, need)
        except ApiError as error:
            if error.status in (401, 403):
                self._audit.denied(caller, peer_of(call), label, error)
            raise
        if label in AUDITED or label not in RULES:
            self._audit.allowed(caller, peer_of(call), label)
