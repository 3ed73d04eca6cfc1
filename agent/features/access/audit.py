"""Writes administrative changes and denials to the agent's log. Records name their target, but hold no credentials or values."""

import asyncio
from time import monotonic
from typing import Final

from agent.coordinator.access_control import Caller
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError
from agent.runtime.log import Logger

DENIALS_PER_S_MAX: Final = 50
"""Further denials are only counted, so that a flood cannot displace other log lines."""
POLL_S: Final = 0.02
"""How often audited requests are checked for a response. A callback would cost every other request time."""
TARGET_PARAMETERS: Final = ("prefix", "start", "end", "scope")
TARGET_BYTES_MAX: Final = 512


def target_of(call: Call) -> dict[str, str]:
    """The name in the path, and the parameters that select keys."""
    plan = call.plan
    parts = {"name": plan.name} if plan.name else {}
    parts |= {name: value for name, value in plan.parameters.items() if name in TARGET_PARAMETERS}
    return {name: value[:TARGET_BYTES_MAX].decode(errors="backslashreplace") for name, value in parts.items()}


class AuditLog:
    def __init__(self, log: Logger) -> None:
        self._log = log
        self._second = 0
        self._in_second = 0
        self._unanswered: list[tuple[Caller, str, Call]] = []
        self.denials = 0

    def allowed(self, caller: Caller, peer: str, action: str, status: int | None = None, target: dict[str, str] | None = None) -> None:
        self._log.info("audit", decision="allowed", caller=caller.name, peer=peer, action=action, target=target or {}, status=status)

    def follow(self, caller: Caller, peer: str, call: Call) -> None:
        """Record an allowed request with its response's status, which is None if the client leaves first."""
        if not self._unanswered:
            asyncio.get_running_loop().call_later(POLL_S, self.flush)
        self._unanswered.append((caller, peer, call))

    def flush(self, *, everything: bool = False) -> None:
        waiting, self._unanswered = self._unanswered, []
        for caller, peer, call in waiting:
            if call.answered or everything:
                self.allowed(caller, peer, call.plan.route.label, int(call.output[9:12]) if call.output else None, target_of(call))
            else:
                self.follow(caller, peer, call)

    def denied(self, caller: Caller, peer: str, action: str, error: ApiError, target: dict[str, str] | None = None) -> None:
        self.denials += 1
        second = int(monotonic())
        self._in_second = self._in_second + 1 if second == self._second else 1
        self._second = second
        if self._in_second <= DENIALS_PER_S_MAX:
            request = {"caller": caller.name, "peer": peer, "action": action, "target": target or {}}
            self._log.warning("audit", decision="denied", **request, status=error.status, reason=error.detail)
