"""API errors: an HTTP status, a machine-readable code and a message."""

from typing import Any, Final

NO: Final = "no"
UNKNOWN: Final = "unknown"


class ApiError(Exception):
    """applied: of a command: `no` (it had no effect and will have none), `unknown`; empty where that is no question. more: further members
    of the answer."""

    def __init__(self, status: int, code: str, detail: str, applied: str = "", **more: Any) -> None:
        super().__init__(detail)
        self.status = status
        self.code = code
        self.detail = detail
        self.applied = applied
        self.more = more

    def document(self) -> dict[str, Any]:
        made: dict[str, Any] = {"error": self.code, "detail": self.detail}
        if self.applied:
            made["applied"] = self.applied
        made.update(self.more)
        return made


def bad(name: str, found: object, expected: str) -> ApiError:
    """400: a parameter that makes no sense."""
    shown = repr(found)
    return ApiError(400, "bad_request", f"{name}: found {shown if len(shown) <= 80 else shown[:77] + '...'}, expected {expected}", NO)
