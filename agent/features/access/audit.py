"""Records administrative changes and denials in the agent's log. With `access.audit`, they and ordinary requests go to the trail.

Records name their target, but hold no credentials or values.
"""

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from agent.coordinator.access_control import Caller
from agent.runtime.api.call import Call
from agent.runtime.api.connection import ApiConnection
from agent.runtime.api.declaration import Endpoint, operation_of
from agent.runtime.api.errors import ApiError
from agent.runtime.log import Logger

if TYPE_CHECKING:
    from agent.features.access.trail import AuditTrail

DENIALS_PER_S_MAX: Final = 50
"""Further denials are only counted, so that a flood cannot displace other log lines or records."""
POLL_S: Final = 0.02
"""How often audited requests are checked for a response. A callback would cost every other request time."""
READ_FOLLOWED_S: Final = 1.0
"""An ordinary read is recorded without a status after this long. Checking every long poll would cost time for each waiting user."""
TARGET_PARAMETERS: Final = ("prefix", "start", "end", "scope", "conversation", "id")
TARGET_BYTES_MAX: Final = 512


def peer_of(call: Call) -> str:
    address = cast(ApiConnection, call.connection).transport.get_extra_info("peername")
    return str(address[0]) if isinstance(address, tuple) else ""


def target_of(call: Call) -> dict[str, str]:
    """The name in the path, and the parameters that select keys."""
    plan = call.plan
    parts = {"name": plan.name} if plan.name else {}
    parts |= {name: value for name, value in plan.parameters.items() if name in TARGET_PARAMETERS}
    return {name: value[:TARGET_BYTES_MAX].decode(errors="backslashreplace") for name, value in parts.items()}


def _is_administrative(call: Call) -> bool:
    endpoint: Endpoint[Any] | None = call.plan.route.endpoint
    return endpoint is None or endpoint.access is None or endpoint.is_audited


class _Followed(NamedTuple):
    """An allowed request that is waiting for its response."""

    caller: Caller
    peer: str
    call: Call
    began: float
    """A Unix time."""
    is_logged: bool

    def is_due(self, now: float) -> bool:
        is_ordinary_read = not self.is_logged and operation_of(self.call) == "read"
        return self.call.answered or (is_ordinary_read and now - self.began > READ_FOLLOWED_S)


def _record(decision: str, caller: Caller, peer: str, action: str, target: dict[str, str] | None, status: int | None) -> dict[str, Any]:
    return {"decision": decision, "caller": caller.name, "peer": peer, "action": action, "target": target or {}, "status": status}


class AuditLog:
    def __init__(self, log: Logger, trail: "AuditTrail | None" = None) -> None:
        self.trail = trail
        self.denials = 0
        self._log = log
        self._second = 0
        self._in_second = 0
        self._unanswered: list[_Followed] = []

    def allowed(self, caller: Caller, peer: str, action: str, status: int | None) -> None:
        """Record a request to the admin API."""
        record = _record("allowed", caller, peer, action, None, status)
        self._log.info("audit", **record)
        self._add_to_trail(record, time.time())

    def covers(self, call: Call) -> bool:
        """Whether to `follow` an allowed request to the application API."""
        if _is_administrative(call):
            return True
        if self.trail is None or self.trail.requests == "admin":
            return False
        return self.trail.requests == "all" or operation_of(call) == "write"

    def follow(self, caller: Caller, peer: str, call: Call, *, may_log: bool = True) -> None:
        """Record an allowed request with its response's status, which is None if the client leaves first."""
        self._wait_for(_Followed(caller, peer, call, time.time(), may_log and _is_administrative(call)))

    def _wait_for(self, followed: _Followed) -> None:
        if not self._unanswered:
            asyncio.get_running_loop().call_later(POLL_S, self.flush)
        self._unanswered.append(followed)

    def flush(self, *, everything: bool = False) -> None:
        waiting, self._unanswered = self._unanswered, []
        now = time.time()
        for followed in waiting:
            if everything or followed.is_due(now):
                self._finish(followed)
            else:
                self._wait_for(followed)

    def _finish(self, followed: _Followed) -> None:
        call = followed.call
        status = int(call.output[9:12]) if call.output else None
        record = _record("allowed", followed.caller, followed.peer, call.plan.route.label, target_of(call), status)
        if followed.is_logged:
            self._log.info("audit", **record)
        self._add_to_trail(record, followed.began)

    def denied(self, caller: Caller, peer: str, action: str, error: ApiError, target: dict[str, str] | None = None) -> None:
        self.denials += 1
        second = int(time.monotonic())
        self._in_second = self._in_second + 1 if second == self._second else 1
        self._second = second
        if self._in_second <= DENIALS_PER_S_MAX:
            record = {**_record("denied", caller, peer, action, target, error.status), "reason": error.detail}
            self._log.warning("audit", **record)
            self._add_to_trail(record, time.time())

    def _add_to_trail(self, record: dict[str, Any], at: float) -> None:
        if self.trail is not None:
            self.trail.add(record, at)
