"""SDK exceptions, grouped by what the caller should do.

AgentUnreachable   Check the address and that the agent is running.
Unavailable        The call had no effect. Retry later.
OutcomeUnknown     The command timed out and may still take effect. Read the state before retrying.
InvalidRequest     Fix the request or the configuration.
All others         Results from the store, such as a failed comparison, a held lock or an expired lease.
"""

from typing import Any

from pilotfish.types import Holder, Item


class SidecarError(Exception):
    """Base class. `code` is the agent's error code; `status` is the HTTP status, or 0 if there was no response."""

    def __init__(self, detail: str, code: str = "", status: int = 0) -> None:
        super().__init__(f"{detail} [{code}]" if code else detail)
        self.detail = detail
        self.code = code
        self.status = status


class AgentUnreachable(SidecarError):
    """The client could not connect to the agent before the timeout."""


class Unavailable(SidecarError):
    """The agent could not serve the call before the timeout (no leader, full disk, overload). The call had no effect."""


class OutcomeUnknown(SidecarError):
    """No response arrived in time. The command may have been applied, or may be applied later: read the state before retrying."""


class InvalidRequest(SidecarError):
    """The agent rejected the request. Retrying it unchanged will fail again."""


class AccessDenied(InvalidRequest):
    """The credentials are missing or invalid (status 401), or lack the right (403)."""


class NotFound(SidecarError):
    """The named resource does not exist."""


class NotConfigured(NotFound):
    """The feature, such as the cluster or consensus, is not enabled on this agent."""


class LeaseLost(SidecarError):
    """The lease expired or was revoked. Its keys are deleted and its locks released."""


class LockLost(LeaseLost):
    """The lock was lost or can no longer be confirmed. Stop the work it protects."""


class CompareFailed(SidecarError):
    """A conditional write failed. `current` is the stored item, or None if absent. For cached objects only `version` is set."""

    def __init__(self, detail: str, current: Item | None, version: str = "") -> None:
        super().__init__(detail, "compare_failed", 412)
        self.current = current
        self.version = version


class Locked(SidecarError):
    """Another client still held the lock when the wait ended."""

    def __init__(self, detail: str, holder: Holder | None) -> None:
        super().__init__(detail, "locked", 409)
        self.holder = holder


class NotOwner(SidecarError):
    """The lease or token does not belong to the current holder."""


class Conflict(SidecarError):
    """The resource already exists with different properties."""


class WaitOver(SidecarError):
    """The wait ended before enough participants arrived."""


class Compacted(SidecarError):
    """The requested history was compacted. Read the range again, then watch after the revision of that read.

    `oldest` is the oldest retained revision and `revision` the current one.
    """

    def __init__(self, detail: str, oldest: int, revision: int) -> None:
        super().__init__(detail, "compacted", 410)
        self.oldest = oldest
        self.revision = revision


class TooLarge(InvalidRequest):
    """A key, value or transaction exceeds its size limit."""


class PlanExceeded(SidecarError):
    """The user's plan is used up. The turn was not stored."""


class Full(SidecarError):
    """The store reached its limit on keys, leases, sessions or waiters. Delete some, or raise the limit."""


UNAVAILABLE = frozenset({"no_leader", "not_ready", "read_only", "too_stale", "stopped", "busy"})
"""Error codes of requests that had no effect and can be retried."""


def error_of(status: int, body: Any, item_of: Any) -> SidecarError:
    """Return the exception for an error response. `item_of` builds an `Item` from JSON."""
    fields: dict[str, Any] = body if isinstance(body, dict) else {}
    error = fields.get("error", "")
    if isinstance(error, dict):  # OpenAI's format
        error = error.get("code") or ""
    code = str(error) or f"http_{status}"
    detail = str(fields.get("detail", "")) or f"the agent answered {status} {code}"
    if code == "plan_exceeded":
        return PlanExceeded(detail, code, status)
    if code in UNAVAILABLE or status == 429 or (status == 504 and fields.get("applied") == "no"):
        return Unavailable(detail, code, status)
    if code == "compare_failed":
        current = fields.get("current")
        return CompareFailed(detail, item_of(current) if current else None)
    if code == "locked":
        return Locked(detail, Holder.of(fields.get("holder")))
    if code == "compacted":
        return Compacted(detail, int(fields.get("oldest", 0)), int(fields.get("revision", 0)))
    if code == "not_found" and detail.startswith("no /v1/"):
        part = "objects" if detail.startswith("no /v1/objects") else "consensus"
        return NotConfigured(f"does the agent's configuration have `{part}:`? It responded: {detail}", code, status)
    kind = _BY_CODE.get(code) or _BY_STATUS.get(status, SidecarError)
    return kind(detail, code, status)


_BY_CODE: dict[str, type[SidecarError]] = {
    "lease_not_found": LeaseLost,
    "not_found": NotFound,
    "not_owner": NotOwner,
    "conflict": Conflict,
    "waiting": WaitOver,
    "too_large": TooLarge,
    "full": Full,
}
_BY_STATUS: dict[int, type[SidecarError]] = {
    400: InvalidRequest,
    401: AccessDenied,
    403: AccessDenied,
    404: NotFound,
    405: InvalidRequest,
    408: Unavailable,
    409: Conflict,
    413: TooLarge,
    421: InvalidRequest,
    422: InvalidRequest,
    503: Unavailable,
    504: OutcomeUnknown,
    507: Full,
}
