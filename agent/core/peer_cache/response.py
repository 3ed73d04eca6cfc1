"""Serializes cached HTTP responses for peers and tiers.

Times use the writer's wall clock; readers may correct for skew. For a URL with `Vary`, the primary key holds a marker that lists the
request headers which select the variant.
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from agent.core.cache.entry import Entry
from agent.core.http.errors import BadMessage
from agent.core.http.fields import SET_COOKIE, parse_line

FORMAT: Final = 1
_FORBIDDEN: Final = frozenset({b"content-length", b"transfer-encoding", b"connection", b"age"})
"""What the agent writes itself: it stands in no stored response."""

Octets = Annotated[bytes, Meta(max_length=65_536)]
Moment = Annotated[float, Meta(ge=0.0, le=1e11)]


class StoredResponse(Struct, frozen=True, array_like=True, gc=False):
    """A response. asked, stored: when the upstream was asked, and when the response had come. born: when its age was 0."""

    format: Annotated[int, Meta(ge=1, le=255)]
    key: Octets
    service: Annotated[str, Meta(max_length=253)]
    host: Octets
    target: Octets
    status: Annotated[int, Meta(ge=200, le=599)]
    reason: Octets
    fields: Annotated[tuple[Octets, ...], Meta(max_length=1_024)]
    body: bytes
    vary: Annotated[tuple[Octets, ...], Meta(max_length=64)]
    variant: Octets
    asked: Moment
    stored: Moment
    born: Annotated[float, Meta(ge=-1e11, le=1e11)]
    fresh_until: Moment
    revalidate_until: Moment
    error_until: Moment
    unreachable_until: Moment
    must_revalidate: bool
    no_cache: bool
    etag: Octets
    last_modified: Octets
    tags: Annotated[tuple[Octets, ...], Meta(max_length=256)]


class VaryMarker(Struct, frozen=True, array_like=True, gc=False):
    """What the responses of a URL vary on."""

    format: Annotated[int, Meta(ge=1, le=255)]
    names: Annotated[tuple[Octets, ...], Meta(min_length=1, max_length=64)]


class Unreadable(Exception):
    """No stored response, or none of a format that is known here."""


_encoder: Final = msgspec.msgpack.Encoder()
_written: Final = msgspec.msgpack.Decoder(StoredResponse)
_signposts: Final = msgspec.msgpack.Decoder(VaryMarker)
_BAD: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError, MemoryError)
_RESPONSE: Final = b"R"
_SIGNPOST: Final = b"V"


def is_shareable(entry: Entry, bytes_max: int) -> bool:
    """Whether other agents may have it. That it is stored here at all says that it is for a shared cache (RFC 9111 section 3); what a
    cookie goes with stays where it is all the same, and so does what is only a part, too large, or would be of use to nobody."""
    if entry.first >= 0 or entry.length > bytes_max or entry.no_cache:
        return False
    return not any(field.flags & SET_COOKIE for field in entry.fields)


def encode(entry: Entry, asked: float) -> bytes:
    """asked: wall seconds at which the upstream was asked for it."""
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
        )
    )


def encode_vary_marker(names: tuple[bytes, ...]) -> bytes:
    return _SIGNPOST + _encoder.encode(VaryMarker(FORMAT, names))


class Copy:
    """A response that came: the entry, and when it was asked for (wall seconds of this agent)."""

    __slots__ = ("asked", "entry")

    def __init__(self, entry: Entry, asked: float) -> None:
        self.entry = entry
        self.asked = asked


def decode(data: bytes, shift_s: float = 0.0) -> Copy | tuple[bytes, ...]:
    """The response, or the names that it varies on. shift_s: what to add to its times to have them by our clock. Raises Unreadable."""
    kind, rest = data[:1], memoryview(data)[1:]
    try:
        if kind == _SIGNPOST:
            signpost = _signposts.decode(rest)
            if signpost.format != FORMAT:
                raise Unreadable(f"format {signpost.format}, expected {FORMAT}")
            return signpost.names
        if kind != _RESPONSE:
            raise Unreadable("no stored response")
        written = _written.decode(rest)
    except _BAD as error:
        raise Unreadable(str(error)) from None
    if written.format != FORMAT:
        raise Unreadable(f"format {written.format}, expected {FORMAT}")
    return Copy(_entry(written, shift_s), max(written.asked + shift_s, 0.0))


def _entry(written: StoredResponse, shift_s: float) -> Entry:
    entry = Entry(written.key, written.service, written.host, written.target, written.status, written.reason)
    if b"\r" in written.reason or b"\n" in written.reason:
        raise Unreadable("a reason phrase with a line end in it")
    try:
        entry.fields = [parse_line(line) for line in written.fields]
    except BadMessage as error:
        raise Unreadable(error.reason) from None
    if any(field.name in _FORBIDDEN for field in entry.fields):
        raise Unreadable("a field that no stored response has")
    entry.body = [written.body] if written.body else []
    entry.length = len(written.body)
    entry.vary = written.vary
    entry.variant = written.variant
    entry.stored_at = written.stored + shift_s
    entry.age_base = written.born + shift_s
    entry.fresh_until = written.fresh_until + shift_s
    entry.stale_while_revalidate_until = _moved(written.revalidate_until, shift_s)
    entry.stale_if_error_until = _moved(written.error_until, shift_s)
    entry.stale_if_unreachable_until = _moved(written.unreachable_until, shift_s)
    entry.must_revalidate = written.must_revalidate
    entry.no_cache = written.no_cache
    entry.etag = written.etag
    entry.last_modified = written.last_modified
    entry.tags = written.tags
    return entry


def _moved(until: float, shift_s: float) -> float:
    """0 means never."""
    return until + shift_s if until > 0.0 else 0.0


def purge_names(entry: Entry) -> list[bytes]:
    """All that a purge may mean it by (agent.core.peer_cache.purge_watermarks)."""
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
