"""Maps consensus and state machine failures to API errors."""

from typing import Final

from agent.consensus.machine.outcome import Outcome
from agent.consensus.state.encoding import item_json
from agent.consensus.state.responses import ErrorDetails
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.api.json_bytes import value_json

_REASONS: Final[dict[str, tuple[int, str, str]]] = {
    "not_leader": (503, "no_leader", "the group has no leader that is reachable; try again"),
    "transferring": (503, "no_leader", "a leadership transfer is in progress; try again"),
    "lost": (503, "no_leader", "the leader changed meanwhile; try again"),
    "read_only": (503, "read_only", "the leader cannot write to its disk (full or failed); free space there, then try again"),
    "stopped": (503, "stopped", "this agent's replica has stopped; use another agent, and check this agent's log"),
    "busy": (429, "busy", "too many commands are in flight; try again later"),
    "too_large": (413, "too_large", "the command and its values exceed the log entry limit: 1 MiB, or 256 KiB for global state"),
    "pending_change": (503, "no_leader", "the group is changing its members; try again"),
    "invalid": (400, "bad_request", "the group rejected this command"),
    "off": (503, "stopped", "this agent is not participating in its group (GET /v1/status shows why): use another agent"),
    "no_copy": (
        503,
        "not_ready",
        "this region has no copy of the global state yet: GET /v1/status?scope=global says what it waits for",
    ),
    "stale": (503, "too_stale", "the state here may be older than max_staleness allows; try again, or ask with another consistency"),
}


def of_reason(reason: str, *, command: bool) -> ApiError:
    """Convert a consensus failure reason for a command or read to an API error."""
    if reason in ("timeout", "unknown"):
        if command and reason == "timeout":
            return ApiError(504, "timeout", "the command was not accepted in time: is there a leader? (GET /v1/status)", NO)
        if command:
            text = _UNKNOWN_TEXT
            return ApiError(504, "timeout", text, UNKNOWN)
        return ApiError(504, "timeout", "no answer in time: is there a leader? (GET /v1/status)")
    if reason == "too_large" and not command:
        return ApiError(413, "too_large", "the response is too large to forward between agents; request fewer items (limit)")
    status, code, detail = _REASONS.get(reason, (503, "not_ready", f"the group does not answer: {reason}"))
    return ApiError(status, code, detail, NO if command else "")


def leader_lost(*, command: bool) -> ApiError:
    """The error for a request that does not wait, once the group has had no leader for longer than an election takes."""
    detail = "this agent has had no leader for several seconds (`pilotfish doctor` shows why); use another agent, or set a timeout to wait"
    return ApiError(503, "no_leader", detail, NO if command else "", lasting=True)


_UNKNOWN_TEXT: Final = (
    "no answer from the leader in time; it may have been applied or may still be: "
    "try again with the same session and request number, or the same idempotency key"
)
_OUTCOMES: Final[dict[str, tuple[int, str]]] = {
    "malformed": (400, "the command was not understood"),
    "not_found": (404, "there is nothing of that name"),
    "compare_failed": (412, "the condition failed; `current` has the current state"),
    "too_large": (413, ""),
    "full": (507, ""),
    "lease_not_found": (404, "the lease does not exist or has expired: create one and keep it alive"),
    "session_not_found": (404, "the session does not exist or has expired: not executed; the outcome of any earlier attempt is unknown"),
    "request_too_old": (422, "the request is no longer in the session's window: not executed (again), its outcome is not kept"),
    "idempotency_mismatch": (422, "this idempotency key was already used for another command: use a new key for each command"),
    "locked": (409, "held by another owner (`holder`); wait for it (`wait`), or try again later"),
    "not_owner": (409, "it is not held (or entered) by that owner"),
    "conflict": (409, "the barrier is full or has a different number of parties"),
    "invalid": (400, ""),
}


def of_outcome(outcome: Outcome) -> ApiError:
    """Convert a failed outcome to an API error."""
    code = outcome.error
    status, detail = _OUTCOMES.get(code, (500, f"unexpected outcome {code}"))
    value = outcome.value
    if not detail:
        # Outcomes are replicated state, so their stored wording must match that of older replicas.
        detail = value.replace(" octets", " bytes") if isinstance(value, str) else code
    extra: ErrorDetails = {"revision": outcome.revision}
    if code == "compare_failed":
        extra["current"] = item_json(value) if isinstance(value, (tuple, list)) else None
    elif code in ("locked", "not_owner") and isinstance(value, (tuple, list)) and len(value) == 4:
        extra["holder"] = {"lease": value[0], "owner": value[1], "token": value[2], **value_json(value[3])}
    elif code == "conflict" and isinstance(value, (tuple, list)):
        extra["parties"], extra["inside"] = value
    elif code == "invalid":
        code = "bad_request"
    applied = UNKNOWN if code in ("session_not_found", "request_too_old") else NO
    return ApiError(status, code, detail, applied, **extra)
