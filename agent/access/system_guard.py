"""Keeps applications away from the system's keys. It is the only guard of an agent without an `access` section."""

import hmac
from collections.abc import Iterable

from agent.access.audit import AuditLog
from agent.access.policy import reserved
from agent.access.targets import target_of
from agent.consensus.state import system_keys
from agent.consensus.state.declaration import StateEndpoint
from agent.consensus.state.rules import named_key, range_need
from agent.core.access import RequiredGrant
from agent.fleet.coordinator.access_control import ANONYMOUS, Caller
from agent.runtime.api.call import Call
from agent.runtime.api.guard import peer_of


class SystemGuard:
    """`tokens` admit a coordinator."""

    def __init__(self, audit: AuditLog, tokens: Iterable[str]) -> None:
        self._audit = audit
        self._headers = [f"Bearer {token}".encode() for token in tokens]

    def admit(self, call: Call) -> bool:
        plan = call.plan
        endpoint = plan.route.endpoint
        if not isinstance(endpoint, StateEndpoint) or endpoint.keys is None:
            return True
        if endpoint.keys is named_key and not system_keys.is_system_key(plan.name):
            return True  # spares reads and writes of one key the general check
        if not self._is_coordinator(call):
            self._check(call, endpoint.keys(call))
        return True

    def check_again(self, call: Call) -> None:
        """The reservation never changes."""

    def owner(self, call: Call) -> str:
        return ""

    def admit_watch(self, call: Call, start: bytes, end: bytes) -> None:
        if not self._is_coordinator(call):
            self._check(call, [range_need("read", start, end)])

    def _is_coordinator(self, call: Call) -> bool:
        header = call.plan.sender.head.get(b"authorization")
        return header is not None and any(hmac.compare_digest(header, known) for known in self._headers)

    def _check(self, call: Call, needs: Iterable[RequiredGrant]) -> Caller:
        if any(need.resource == "system" for need in needs):
            error = reserved()
            self._audit.denied(ANONYMOUS, peer_of(call), call.plan.route.label, error, target_of(call))
            raise error
        return ANONYMOUS
