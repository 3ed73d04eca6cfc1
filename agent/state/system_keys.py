"""The key range reserved for Pilotfish itself. Ranges are half-open, and an empty end means unbounded."""

from typing import Final

START: Final = b"pilotfish/"
END: Final = b"pilotfish0"


def is_system_range(start: bytes, end: bytes) -> bool:
    return start >= START and b"" < end <= END


def visible_spans(start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
    """The one or two parts of a range that remain without the system's keys.

    A range of system keys alone stays whole: the access guard admits only the coordinator to it.
    """
    if start >= END or b"" < end <= START or is_system_range(start, end):
        return [(start, end)]
    below = [(start, START)] if start < START else []
    return [*below, (END, end)] if not end or end > END else below
