"""Single byte ranges out of a stored response (RFC 9110 section 14)."""

import re
from typing import Final

from agent.cache.http.entry import Entry
from agent.core.http.head import RequestHead

_RANGE: Final = re.compile(rb"bytes[ \t]*=[ \t]*(\d{0,18})[ \t]*-[ \t]*(\d{0,18})")
UNSATISFIABLE: Final = (-1, -1)


def parse_range(head: RequestHead) -> tuple[int, int] | None:
    """Return the (first, last) positions of a GET's range, or None if Range is absent, multiple or malformed.

    A last of -1 means to the end. A first of -1 marks a suffix range, whose length is in last.
    """
    value = head.get(b"range") if head.method == b"GET" else None
    match = _RANGE.fullmatch(value.strip().lower()) if value is not None else None
    if match is None:
        return None
    first, last = match.group(1), match.group(2)
    if not first:
        return (-1, int(last)) if last else None
    start = int(first)
    if not last:
        return start, -1
    end = int(last)
    return (start, end) if start <= end else None


def range_of(entry: Entry, head: RequestHead) -> tuple[int, int] | None:
    """Return the (first, last) positions to send from a complete entry, or `UNSATISFIABLE`.

    None means the full response: there is no usable range, the status is not 200, or If-Range does not match.
    """
    if entry.status != 200:
        return None
    wanted = parse_range(head)
    if wanted is None:
        return None
    guard = head.get(b"if-range")
    if guard is not None and not guard_holds(entry, guard):
        return None
    start, end = wanted
    length = entry.length
    if start < 0:
        return (max(length - end, 0), length - 1) if end and length else UNSATISFIABLE
    if start >= length:
        return UNSATISFIABLE
    return start, min(end, length - 1) if end >= 0 else length - 1


def guard_holds(entry: Entry, guard: bytes) -> bool:
    """Evaluate If-Range, which requires an exact match of a strong ETag or a date (RFC 9110 section 13.1.5)."""
    guard = guard.strip()
    if guard.startswith(b'"'):
        return guard == entry.etag
    if guard.startswith(b"W/"):
        return False
    return bool(entry.last_modified) and guard == entry.last_modified


def cut(body: list[bytes], start: int, end: int) -> list[bytes]:
    """Return bytes [`start`, `end`) of a body without copying whole chunks."""
    found: list[bytes] = []
    at = 0
    for piece in body:
        if at >= end:
            break
        after = at + len(piece)
        if after > start:
            found.append(piece if start <= at and after <= end else piece[max(start - at, 0) : end - at])
        at = after
    return found
