"""API errors: an HTTP status, a machine-readable code and a message."""

from collections.abc import Callable
from typing import Annotated, Any, Final, NotRequired, TypedDict

from agent.core.schema import choice

NO: Final = "no"
UNKNOWN: Final = "unknown"


class ErrorBody(TypedDict):
    error: str
    detail: str
    applied: NotRequired[Annotated[str, choice((NO, UNKNOWN))]]


class ApiError(Exception):
    """An error response. `more` holds additional JSON fields, such as `lasting`: the outage has outlasted an ordinary failover.

    For a command, `applied` is `no` (it has not taken and will not take effect) or `unknown`. It is empty if not applicable.
    """

    def __init__(self, status: int, code: str, detail: str, applied: str = "", **more: Any) -> None:
        super().__init__(detail)
        self.status = status
        self.code = code
        self.detail = detail
        self.applied = applied
        self.more = more

    def document(self) -> dict[str, Any]:
        return {**self.body(), **self.more}

    def body(self) -> ErrorBody:
        """Without the additional fields."""
        document: ErrorBody = {"error": self.code, "detail": self.detail}
        if self.applied:
            document["applied"] = self.applied
        return document


Concealer = Callable[[ApiError], ApiError]
"""Turns a server error into one that an untrusted client may see."""


def bad(name: str, found: object, expected: str) -> ApiError:
    """Return a 400 error for an invalid parameter."""
    shown = repr(found)
    return ApiError(400, "bad_request", f"{name}: found {shown if len(shown) <= 80 else shown[:77] + '...'}, expected {expected}", NO)
