"""A user's time zone, which decides what "yesterday" means and which dates a prompt shows."""

from datetime import UTC, date, datetime, time, tzinfo
from functools import lru_cache
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from agent.runtime.api.errors import bad

EXPECTED: Final = "an IANA time zone, such as America/Los_Angeles"
NAME_LENGTH_MAX: Final = 64


@lru_cache(maxsize=1024)
def find(name: str) -> tzinfo | None:
    """Return None for an unknown name. An empty one means UTC."""
    if name in ("", "UTC"):
        return UTC
    try:
        return ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError, TypeError:  # TypeError: the name leads to a module of `tzdata`
        return None


def checked(field: str, name: str) -> str:
    """Raises ApiError (400)."""
    if len(name) > NAME_LENGTH_MAX or find(name) is None:
        raise bad(field, name, EXPECTED)
    return name


def zone_of(name: str) -> tzinfo:
    """For a name that an agent has checked. Another agent's zone database may be newer, and then UTC applies."""
    return find(name) or UTC


def date_at(unix_time: float, zone: tzinfo) -> date:
    try:
        return datetime.fromtimestamp(unix_time, zone).date()
    except OverflowError, ValueError, OSError:  # an imported message can have any time
        return date.max if unix_time > 0 else date.min


def start_of(day: date, zone: tzinfo) -> float:
    return datetime.combine(day, time(), zone).timestamp()
