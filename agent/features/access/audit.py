"""Writes administrative changes and denials to the agent's log. Records hold no credentials, query strings or values."""

from time import monotonic
from typing import Final

from agent.coordinator.access_control import Caller
from agent.runtime.api.errors import ApiError
from agent.runtime.log import Logger

DENIALS_PER_S_MAX: Final = 50
"""Further denials are only counted, so that a flood cannot displace other log lines."""


class AuditLog:
    def __init__(self, log: Logger) -> None:
        self._log = log
        self._second = 0
        self._in_second = 0
        self.denials = 0

    def allowed(self, caller: Caller, peer: str, action: str, status: int | None = None) -> None:
        self._log.info("audit", decision="allowed", caller=caller.name, peer=peer, action=action, status=status)

    def denied(self, caller: Caller, peer: str, action: str, error: ApiError) -> None:
        self.denials += 1
        second = int(monotonic())
        self._in_second = self._in_second + 1 if second == self._second else 1
        self._second = second
        if self._in_second <= DENIALS_PER_S_MAX:
            self._log.warning(
                "audit", decision="denied", caller=caller.name, peer=peer, action=action, status=error.status, reason=error.detail
            )
