"""Serves byte ranges of stored responses, and stores, combines and completes 206 responses."""

import re
from typing import Final

from agent.cache.http.entry import Entry
from agent.core.http import fields as f
from agent.core.http.fields import Field, make_field
from agent.core.http.head import LENGTH, RequestHead, ResponseHead

_CONTENT_RANGE: Final = re.compile(rb"bytes[ \t]+(\d{1,18})-(\d{1,18})/(\d{1,18})")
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


def part_key(key: bytes) -> bytes:
    """The primary key of a URL's parts."""
    return key + b"\x00part"


def content_range(head: ResponseHead) -> tuple[int, int, int] | None:
    """Return the first position, last position and complete length of a single-part 206.

    Returns None if it is multipart, has an unknown complete length or is invalid (RFC 9110 section 14.4).
    """
    value = head.get(b"content-range")
    match = _CONTENT_RANGE.fullmatch(value.strip().lower()) if value is not None else None
    if match is None:
        return None
    first, last, complete = int(match.group(1)), int(match.group(2)), int(match.group(3))
    return (first, last, complete) if first <= last < complete else None


def full_response_head(head: ResponseHead, length: int) -> ResponseHead:
    """The head of the 200 that a 206 is a part of."""
    fields = [field for field in head.fields if not field.flags & f.CONTENT_RANGE]
    whole = ResponseHead(head.minor, fields, head.flags & ~f.CONTENT_RANGE, 200, b"OK")
    whole.content_length = length
    whole.body = LENGTH
    whole.status_line = b"HTTP/1.1 200 OK"
    return whole


def is_exact(part: Entry) -> bool:
    """Return whether the body length matches Content-Range. A mismatched part is served as received and never combined."""
    return part.length == part.last + 1 - part.first


def piece_of_part(part: Entry, head: RequestHead) -> tuple[int, int, list[bytes]] | None:
    """Return the first position, last position and chunks to send, or None unless the part covers the requested range."""
    wanted = parse_range(head)
    if wanted is None:
        return None
    guard = head.get(b"if-range")
    if guard is not None and not guard_holds(part, guard):
        return None
    first, last = wanted
    from_end = first < 0
    if from_end:
        if last <= 0:
            return None
        first, last = max(part.complete - last, 0), part.complete - 1
    elif last < 0 or last >= part.complete:
        last = part.complete - 1
    if first > last or first < part.first or last > part.last:
        return None
    # Counting from the end or from the start differs only if the part is not exact.
    start = max(part.length - (last + 1 - first), 0) if from_end else first - part.first
    data = cut(part.body, start, start + last + 1 - first)
    return (first, last, data) if data else None


def selected(entry: Entry, head: RequestHead) -> tuple[int, list[bytes], Field | None]:
    """Return the status, chunks and Content-Range (None for a full response) for a Range request.

    The entry must be complete or a part that covers the range (`piece_of_part`).
    """
    if entry.first >= 0:
        piece = piece_of_part(entry, head)
        if piece is None:
            raise ValueError("the stored part does not contain the requested range")
        first, last, data = piece
        return 206, data, make_field(b"Content-Range", b"bytes %d-%d/%d" % (first, last, entry.complete))
    span = range_of(entry, head)
    if span is None:
        return entry.status, entry.body, None
    if span == UNSATISFIABLE:
        return 416, [], make_field(b"Content-Range", b"bytes */%d" % entry.length)
    first, last = span
    return 206, cut(entry.body, first, last + 1), make_field(b"Content-Range", b"bytes %d-%d/%d" % (first, last, entry.length))


def joinable(one: Entry, other: Entry) -> bool:
    """Whether two parts are of the same representation (the same strong validator) and leave no gap between them."""
    return (
        is_strong(one.etag)
        and one.etag == other.etag
        and one.complete == other.complete
        and is_exact(one)
        and is_exact(other)
        and one.first <= other.last + 1
        and other.first <= one.last + 1
    )


def is_strong(etag: bytes) -> bool:
    """A strong validator (RFC 9110 section 8.8.1)."""
    return etag.startswith(b'"')


def join(stored: Entry, fresh: Entry) -> None:
    """Add to `fresh` the bytes and fields that only the joinable `stored` has (RFC 9111 section 3.4)."""
    if stored.first < fresh.first:
        before = cut(stored.body, 0, fresh.first - stored.first)
        fresh.body = before + fresh.body
        fresh.first = stored.first
    if stored.last > fresh.last:
        fresh.body = fresh.body + cut(stored.body, fresh.last + 1 - stored.first, stored.length)
        fresh.last = stored.last
    fresh.length = fresh.last + 1 - fresh.first
    fresh.fields = joined_fields(stored.fields, fresh.fields)


def joined_fields(stored: list[Field], fresh: list[Field]) -> list[Field]:
    """Merge fields, with new ones replacing stored ones of the same name."""
    names = {field.name for field in fresh}
    return [field for field in stored if field.name not in names] + fresh


def promote_to_full(part: Entry, key: bytes) -> bool:
    """Convert a part that covers the whole representation to a complete entry under `key`. Returns False for any other part."""
    if part.first != 0 or part.length != part.complete:
        return False
    part.key = key
    part.ident = hash(key)
    part.status = 200
    part.reason = b"OK"
    part.first = -1
    return True


def completing_fields(part: Entry) -> list[Field]:
    """Return the request fields that fetch the missing bytes; empty unless they form one range that can be combined."""
    if not is_strong(part.etag) or not is_exact(part):
        return []
    if part.first == 0:
        wanted = b"bytes=%d-" % part.length
    elif part.last == part.complete - 1:
        wanted = b"bytes=0-%d" % (part.first - 1)
    else:
        return []
    return [make_field(b"Range", wanted), make_field(b"If-Range", part.etag)]


def completes(part: Entry, head: ResponseHead) -> bool:
    """Return whether a 206 contains all the bytes that the part is missing."""
    span = content_range(head)
    if span is None or head.get(b"etag") != part.etag or span[2] != part.complete:
        return False
    first, last, complete = span
    if head.body != LENGTH or head.content_length != last + 1 - first:
        return False
    return (first, last) == ((part.last + 1, complete - 1) if part.first == 0 else (0, part.first - 1))


def completed(part: Entry, head: ResponseHead) -> ResponseHead:
    """Return the head of the full response formed by a part and the 206 that completes it (RFC 9111 section 3.4)."""
    whole = full_response_head(head, part.complete)
    whole.fields = joined_fields(part.fields, whole.fields)
    for field in part.fields:
        whole.flags |= field.flags
    return whole
