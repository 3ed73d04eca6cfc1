"""Checks the conditions of a write."""

from types import EllipsisType

from pilotfish.errors import InvalidRequest


def given_conditions(*, if_absent: bool, **comparisons: str | int | EllipsisType | None) -> dict[str, str]:
    """Return the comparisons that have a value. Raises InvalidRequest if one was passed, but the write would have no condition.

    That follows from `if_match=found and found.etag` when nothing was found, and the write would replace a concurrent one.
    """
    passed = {name: value for name, value in comparisons.items() if value is not ...}
    given = {name: str(value) for name, value in passed.items() if value not in (None, "")}
    if passed and not (given or if_absent):
        name, value = passed.popitem()
        raise InvalidRequest(f"{name}: found {value!r}, expected a value from a read; to create, pass if_absent", "bad_request")
    return given
