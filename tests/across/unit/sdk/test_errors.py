"""Every API error code maps to an actionable exception."""

import pytest

from agent.consensus.machine.outcome import Outcome
from agent.consensus.state.errors import _OUTCOMES, _REASONS, of_outcome, of_reason
from pilotfish import (
    CompareFailed,
    Conflict,
    Full,
    InvalidRequest,
    LeaseLost,
    Locked,
    NotFound,
    NotOwner,
    OutcomeUnknown,
    SidecarError,
    TooLarge,
    Unavailable,
    WaitOver,
)
from pilotfish.errors import error_of
from pilotfish.types import Holder, Item

KINDS: dict[str, type[SidecarError]] = {
    "bad_request": InvalidRequest,
    "malformed": InvalidRequest,
    "not_found": NotFound,
    "lease_not_found": LeaseLost,
    "session_not_found": NotFound,
    "compare_failed": CompareFailed,
    "too_large": TooLarge,
    "full": Full,
    "request_too_old": InvalidRequest,
    "idempotency_mismatch": InvalidRequest,
    "locked": Locked,
    "not_owner": NotOwner,
    "conflict": Conflict,
    "waiting": WaitOver,
    "no_leader": Unavailable,
    "read_only": Unavailable,
    "stopped": Unavailable,
    "busy": Unavailable,
    "too_stale": Unavailable,
    "not_ready": Unavailable,
    "timeout": OutcomeUnknown,
}


@pytest.mark.parametrize("reason", sorted({*_REASONS, "timeout", "unknown"}))
def test_group_errors_map_to_exceptions(reason: str) -> None:
    told = of_reason(reason, command=True)
    error = error_of(told.status, told.document(), Item.of)
    in_vain = told.status == 504 and told.document().get("applied") == "no"  # no leader accepted it in time
    assert type(error) is (Unavailable if in_vain else KINDS[told.code])
    assert error.detail == told.detail and error.code == told.code and told.code in str(error)


@pytest.mark.parametrize("code", sorted(_OUTCOMES))
def test_command_outcomes_map_to_exceptions(code: str) -> None:
    told = of_outcome(Outcome(error=code))
    error = error_of(told.status, told.document(), Item.of)
    assert type(error) is KINDS[told.code]


def test_exceptions_carry_details() -> None:
    current = {"key": "a", "value_base64": "/w==", "create_revision": 1, "mod_revision": 2, "version": 2, "lease": 0}
    failed = error_of(412, {"error": "compare_failed", "detail": "no", "current": current}, Item.of)
    assert isinstance(failed, CompareFailed) and failed.current == Item(b"a", b"\xff", 1, 2, 2)
    locked = error_of(409, {"error": "locked", "holder": {"lease": 5, "owner": "me", "token": 7, "value": "x"}}, Item.of)
    assert isinstance(locked, Locked) and locked.holder == Holder(5, "me", 7, "x")


@pytest.mark.parametrize("body", [None, {}, [], "text", 7, {"error": None}, {"error": {"code": 1}}])
def test_foreign_errors_are_mapped_by_status(body: object) -> None:
    """For example, from an intermediate proxy or another program on the port."""
    assert type(error_of(404, body, Item.of)) is NotFound
    assert type(error_of(503, body, Item.of)) is Unavailable
    assert type(error_of(500, body, Item.of)) is SidecarError
    assert "500" in str(error_of(500, None, Item.of))
