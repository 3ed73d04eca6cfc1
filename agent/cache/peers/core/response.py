"""Serializes cached HTTP responses for peers and tiers.

Times use the writer's wall clock; readers may correct for skew. For a URL with `Vary`, the primary key holds a marker that lists the
request headers which select the variant.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from agent.cache.http.entry import Entry
from agent.core.http.errors import BadMessage
from agent.core.http.fields import SET_COOKIE, parse_line

FORMAT: Final = 1
TAGS_MAX: Final = 256
_FORBIDDEN: Final = frozenset({b"content-length", b"transfer-encoding", b"connection", b"age"})
"""Headers that the agent generates, which never appear in a stored response."""

BoundedBytes = Annotated[bytes, Meta(max_length=65_536)]
Moment = Annotated[float, Meta(ge=0.0, le=1e11)]


class StoredResponse(Struct, frozen=True, array_like=True, gc=False):
    """A serialized response. `asked` is the upstream request time, `stored` the response time, and `born` the time of age 0."""

    format: Annotated[int, Meta(ge=1, le=255)]
    key: BoundedBytes
    service: Annotated[str, Meta(max_length=253)]
    host: BoundedBytes
    target: BoundedBytes
    status: Annotated[int, Meta(ge=200, le=599)]
    reason: BoundedBytes
    fields: Annotated[tuple[BoundedBytes, ...], Meta(max_length=1_024)]
    body: bytes
    vary: Annotated[tuple[BoundedBytes, ...], Meta(max_length=64)]
    variant: BoundedBytes
    asked: Moment
    stored: Moment
    born: Annotated[float, Meta(ge=-1e11, le=1e11)]
    fresh_until: Moment
    revalidate_until: Moment
    error_until: Moment
    unreachable_until: Moment
    must_revalidate: bool
    no_cache: bool
    etag: BoundedBytes
    last_modified: BoundedBytes
    tags: Annotated[tuple[BoundedBytes, ...], Meta(max_length=TAGS_MAX)]
    knows_credentials: bool = False
    """False in what releases before 0.9 have left in Redis. Such a response may be one user's, so it is a miss."""


class VaryMarker(Struct, frozen=True, array_like=True, gc=False):
    """The Vary header names of a URL."""

    format: Annotated[int, Meta(ge=1, le=255)]
    names: Annotated[tuple[BoundedBytes, ...], Meta(min_length=1, max_length=64)]


class Unreadable(Exception):
    """A shared response is malformed or has an unknown format."""


_encoder: Final = msgspec.msgpack.Encoder()
_written: Final = msgspec.msgpack.Decoder(StoredResponse)
_marker_decoder: Final = msgspec.msgpack.Decoder(VaryMarker)
_BAD: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError, MemoryError)
_RESPONSE: Final = b"R"
_VARY_MARKER: Final = b"V"


def is_shareable(entry: Entry, bytes_max: int) -> bool:
    """Return whether an entry may be sent to peers and tiers.

    Every stored entry is valid for a shared cache (RFC 9111 section 3), but those that set a cookie, are partial, are too large, have
    too many tags or have no-cache stay local.
    """
    if entry.first >= 0 or entry.length > bytes_max or entry.no_cache or len(entry.tags) > TAGS_MAX:
        return False
    return not any(field.flags & SET_COOKIE for field in entry.fields)


def encode(entry: Entry, asked: float) -> bytes:
    """Serialize an entry. `asked` is the wall-clock time of its upstream request."""
    return _RESPONSE + _encoder.encode(
        StoredResponse(
            FORMAT,
            entry.key,
            entry.service,
            entry.host,
            entry.target,
            entry.status,
            entry.reason,
            tuple([field.line for field in entry.fields]),
            b"".join(entry.body),
            entry.vary,
            entry.variant,
            max(asked, 0.0),
            entry.stored_at,
            entry.age_base,
            max(entry.fresh_until, 0.0),
            max(entry.stale_while_revalidate_until, 0.0),
            max(entry.stale_if_error_until, 0.0),
            max(entry.stale_if_unreachable_until, 0.0),
            entry.must_revalidate,
            entry.no_cache,
            entry.etag,
            entry.last_modified,
            entry.tags,
            knows_credentials=True,
        )
    )


def encode_vary_marker(names: tuple[bytes, ...]) -> bytes:
    return _VARY_MARKER + _encoder.encode(VaryMarker(FORMAT, names))


class Copy:
    """A received entry and its upstream request time on the local wall clock."""

    __slots__ = ("asked", "entry", "knows_credentials")

    def __init__(self, entry: Entry, asked: float, knows_credentials: bool = True) -> None:
        self.entry = entry
        self.asked = asked
        self.knows_credentials = knows_credentials


def decode(data: bytes, shift_s: float = 0.0) -> Copy | tuple[bytes, ...]:
    """Decode a response or its Vary names. `shift_s` converts its times to the local clock. Raises Unreadable."""
    kind, rest = data[:1], memoryview(data)[1:]
    try:
        if kind == _VARY_MARKER:
            signpost = _marker_decoder.decode(rest)
            if signpost.format != FORMAT:
                raise Unreadable(f"format {signpost.format}, expected {FORMAT}")
            return signpost.names
        if kind != _RESPONSE:
            raise Unreadable("no stored response")
        stored = _written.decode(rest)
    except _BAD as error:
        raise Unreadable(str(error)) from None
    if stored.format != FORMAT:
        raise Unreadable(f"format {stored.format}, expected {FORMAT}")
    return Copy(_entry(stored, shift_s), max(stored.asked + shift_s, 0.0), stored.knows_credentials)


def _entry(stored: StoredResponse, shift_s: float) -> Entry:
    entry = Entry(stored.key, stored.service, stored.host, stored.target, stored.status, stored.reason)
    if b"\r" in stored.reason or b"\n" in stored.reason:
        raise Unreadable("a reason phrase with a line end in it")
    try:
        entry.fields = [parse_line(line) for line in stored.fields]
    except BadMessage as error:
        raise Unreadable(error.reason) from None
    if any(field.name in _FORBIDDEN for field in entry.fields):
        raise Unreadable("a field that no stored response has")
    entry.body = [stored.body] if stored.body else []
    entry.length = len(stored.body)
    entry.vary = stored.vary
    entry.variant = stored.variant
    entry.stored_at = stored.stored + shift_s
    entry.age_base = stored.born + shift_s
    entry.fresh_until = stored.fresh_until + shift_s
    entry.stale_while_revalidate_until = _shifted(stored.revalidate_until, shift_s)
    entry.stale_if_error_until = _shifted(stored.error_until, shift_s)
    entry.stale_if_unreachable_until = _shifted(stored.unreachable_until, shift_s)
    entry.must_revalidate = stored.must_revalidate
    entry.no_cache = stored.no_cache
    entry.etag = stored.etag
    entry.last_modified = stored.last_modified
    entry.tags = stored.tags
    return entry


def _shifted(until: float, shift_s: float) -> float:
    """Shift a time, preserving 0, which means never."""
    return until + shift_s if until > 0.0 else 0.0


def purge_names(entry: Entry) -> list[bytes]:
    """Return every name by which a purge can match the entry (`agent.cache.http.purge_watermarks`)."""
    names = [
        b"s:" + entry.service.encode(),
        b"h:" + entry.host,
        url_name(entry.host, entry.target),
        b"k:" + entry.key.partition(b"\x00")[0],
    ]
    names.extend(b"t:" + tag for tag in entry.tags)
    return names


def url_name(host: bytes, target: bytes) -> bytes:
    return b"u:" + host + target
