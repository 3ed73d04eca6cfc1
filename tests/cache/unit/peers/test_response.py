"""Cached responses round-trip between agents or are rejected."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.cache.http.config import CachePolicy
from agent.cache.http.entry import Entry
from agent.cache.http.freshness import age_seconds
from agent.cache.http.storability import decide_storage, make_entry, obeys_sharing_rule
from agent.cache.peers.core import response
from agent.cache.peers.core.response import Copy, Unreadable, is_shareable
from agent.core.http.fields import make_field
from agent.core.http.head import parse_request_head, parse_response_head

NOW = 1_700_000_000.0
COMPARED = tuple(
    name
    for name in Entry.__slots__
    if name not in ("fields", "body", "hits", "wire", "wire_second", "request_started_at", "first", "last", "complete")
)


def entry_of(*lines: bytes, body: bytes = b"hello", request: tuple[bytes, ...] = (), policy: CachePolicy | None = None) -> Entry:
    head = parse_request_head(b"\r\n".join([b"GET /a?b=1 HTTP/1.1", b"Host: web.test", *request]) + b"\r\n\r\n")
    answer = parse_response_head(b"\r\n".join([b"HTTP/1.1 200 OK", *lines]) + b"\r\n\r\n", head.method)
    policy = policy or CachePolicy()
    decision = decide_storage(head, answer, policy, NOW)
    assert decision.store, decision.rule
    entry = make_entry(b"web web.test/a?b=1", "web", head, answer, policy, NOW - 0.5, NOW, decision)
    entry.body, entry.length = [body], len(body)
    return entry


def back(data: bytes, shift_s: float = 0.0) -> Copy:
    copy = response.decode(data, shift_s)
    assert isinstance(copy, Copy)
    return copy


def test_response_round_trips():
    entry = entry_of(
        b"Cache-Control: max-age=60, stale-while-revalidate=30, stale-if-error=90",
        b"Age: 7",
        b'ETag: "x"',
        b"Last-Modified: Tue, 14 Nov 2023 22:13:20 GMT",
        b"Vary: Accept-Encoding",
        b"Surrogate-Key: blue green",
        b"X-Odd: a  b",
        policy=CachePolicy(tag_headers=("Surrogate-Key",)),
        request=(b"Accept-Encoding: gzip",),
    )
    copy = back(response.encode(entry, NOW - 0.5))
    assert copy.asked == NOW - 0.5
    assert {name: getattr(copy.entry, name) for name in COMPARED} == {name: getattr(entry, name) for name in COMPARED}
    assert [field.line for field in copy.entry.fields] == [field.line for field in entry.fields]
    assert b"".join(copy.entry.body) == b"hello"
    assert age_seconds(copy.entry, NOW + 3.0) == age_seconds(entry, NOW + 3.0) >= 10


def test_times_are_translated_between_clocks():
    entry = entry_of(b"Cache-Control: max-age=60")
    copy = back(response.encode(entry, NOW - 0.5), -100.0)
    assert age_seconds(copy.entry, NOW - 100.0) == age_seconds(entry, NOW)
    assert copy.entry.fresh_until == entry.fresh_until - 100.0
    assert copy.entry.stale_if_error_until == entry.stale_if_error_until - 100.0


def test_private_responses_are_not_shared():
    assert is_shareable(entry_of(b"Cache-Control: max-age=60"), 100)
    assert not is_shareable(entry_of(b"Cache-Control: max-age=60", body=b"x" * 101), 100)
    cookie = entry_of(b"Cache-Control: public, max-age=60", b"Set-Cookie: a=b", policy=CachePolicy(set_cookie="pass"))
    assert not is_shareable(cookie, 100)
    part = entry_of(b"Cache-Control: max-age=60")
    part.first = 0
    assert not is_shareable(part, 100)
    assert not is_shareable(entry_of(b"Cache-Control: no-cache", b'ETag: "x"'), 100)


def test_vary_index_lists_the_headers():
    assert response.decode(response.encode_vary_marker((b"accept", b"cookie"))) == (b"accept", b"cookie")


@given(st.binary(max_size=200) | st.binary(max_size=200).map(lambda octets: b"R" + octets))
def test_invalid_bytes_are_rejected(octets):
    with pytest.raises(Unreadable):
        response.decode(octets)


@given(st.data())
def test_a_damaged_response_is_read_whole_or_not_at_all(data):
    payload = response.encode(entry_of(b"Cache-Control: max-age=60", b'ETag: "x"'), NOW)
    at = data.draw(st.integers(0, len(payload) - 1))
    damaged = payload[:at] + bytes([data.draw(st.integers(0, 255))]) + payload[at + 1 :]
    try:
        copy = response.decode(damaged)
    except Unreadable:
        return
    assert isinstance(copy, Copy | tuple)


def test_fields_that_would_break_a_message_are_refused():
    good = response.encode(entry_of(b"Cache-Control: max-age=60"), NOW)
    written = msgspec.msgpack.decode(good[1:], type=response.StoredResponse)
    for line in (b"X: a\r\nSet-Cookie: evil", b"no colon", b"Content-Length: 3", b"Transfer-Encoding: chunked", b"Connection: close"):
        with pytest.raises(Unreadable):
            response.decode(b"R" + msgspec.msgpack.encode(msgspec.structs.replace(written, fields=(line,))))
    with pytest.raises(Unreadable):
        response.decode(b"R" + msgspec.msgpack.encode(msgspec.structs.replace(written, reason=b"OK\r\nX: y")))


@pytest.mark.parametrize(
    ("control", "key", "is_usable"),
    [
        (b"max-age=60", b"web a.test/", False),
        (b"public", b"web a.test/", False),
        (b"public, max-age=0", b"web a.test/", False),
        (b"public, max-age=60", b"web a.test/", True),
        (b"s-maxage=60", b"web a.test/", True),
        (b"max-age=60", b"web public a.test/", True),
        (b"max-age=60", b"web a.test/\0 public x", False),
    ],
)
def test_a_copy_for_every_caller_must_be_public(control, key, is_usable):
    entry = entry_of(b"Cache-Control: max-age=60")
    entry.key, entry.vary, entry.fields = key, (), [make_field(b"Cache-Control", control)]
    assert obeys_sharing_rule(entry) == is_usable


def test_a_copy_that_an_earlier_release_has_left_is_recognized():
    data = response.encode(entry_of(b"Cache-Control: max-age=60"), NOW)
    assert back(data).knows_credentials
    older = back(data[:1] + msgspec.msgpack.encode(msgspec.msgpack.decode(data[1:])[:-1]))
    assert not older.knows_credentials
