"""RFC 9111 and RFC 9110 on the wire: validation, conditional and partial requests, and what methods other than GET do."""

import pytest

from tests.harness.proxy.caching_agent import HIT, MISS, Rig, answer, date, dated, outcome
from tests.harness.proxy.upstream import Received


def validating(etag: str = '"a"', *after: str) -> tuple[bytes, bytes]:
    return (
        answer("Cache-Control: max-age=1", "Age: 90", f"ETag: {etag}", "X-Old: 1", "Content-Type: text/plain", "Content-Encoding: x"),
        answer("Cache-Control: max-age=60", f"ETag: {etag}", *after, body=b"", status=304).replace(b"Content-Length: 0\r\n", b""),
    )


def test_a_304_renews_the_stored_response(rig: Rig) -> None:
    """RFC 9111 sections 3.2 and 4.3.4."""
    target = rig.script(*validating('"a"', "X-New: 2", "Content-Type: text/html", "Content-Encoding: y"))
    rig.get(target)
    second = rig.get(target)
    assert (second.status, second.body) == (200, b"hello")
    assert rig.seen[target][1].header("if-none-match") == '"a"'
    assert (second.header("x-old"), second.header("x-new"), second.header("content-type")) == ("1", "2", "text/html")
    assert second.header("content-encoding") == "x", "it belongs to the stored octets"
    third = rig.get(target)
    assert (third.body, third.header("x-new"), rig.count(target)) == (b"hello", "2", 2)
    assert int(third.header("age") or "") < 60


def test_304_with_another_etag_applies_to_the_validated_response(rig: Rig) -> None:
    """See the deviations in docs/guides/caching.md: only one tag was sent and the origin confirmed it, so the stored one stays."""
    stale, _ = validating()
    _, other = validating('"b"', "X-New: 2")
    target = rig.script(stale, other)
    rig.get(target)
    for _ in range(2):
        reply = rig.get(target)
        assert (reply.status, reply.body, reply.header("etag"), reply.header("x-new")) == (200, b"hello", '"a"', "2")
    assert rig.count(target) == 2


def test_304_with_no_store_uses_the_stored_body_a_last_time(rig: Rig) -> None:
    stale, _ = validating()
    forbids = answer("Cache-Control: no-store", 'ETag: "a"', body=b"", status=304).replace(b"Content-Length: 0\r\n", b"")
    target = rig.script(stale, forbids, answer("Cache-Control: no-store", body="new"))
    rig.get(target)
    reply = rig.get(target)
    assert (reply.body, reply.header("cache-control"), rig.count(target)) == (b"hello", "no-store", 2)
    assert rig.get(target).body == b"new"
    assert rig.seen[target][2].header("if-none-match") is None


def test_full_validation_response_replaces_the_stored_one(rig: Rig) -> None:
    stale, _ = validating()
    target = rig.script(stale, answer("Cache-Control: max-age=60", 'ETag: "b"', body="new"))
    rig.get(target)
    assert rig.get(target).body == b"new"
    assert rig.get(target).body == b"new" and rig.count(target) == 2


CONDITIONS = [
    (['If-None-Match: "a"'], 304),
    (['If-None-Match: W/"a"'], 304),
    (['If-None-Match: "x", "a"'], 304),
    (["If-None-Match: *"], 304),
    (['If-None-Match: "x"'], 200),
    (["If-Modified-Since: {-3600}"], 304),
    (["If-Modified-Since: {0}"], 304),
    (["If-Modified-Since: {-7200}"], 200),
    (["If-Modified-Since: yesterday"], 200),
    (['If-None-Match: "x"', "If-Modified-Since: {0}"], 200),
    (['If-Match: "a"'], 200),
    (['If-Match: "x"'], 412),
    (["If-Unmodified-Since: {-7200}"], 412),
    (["If-Unmodified-Since: {0}"], 200),
]


@pytest.mark.parametrize(("lines", "status"), CONDITIONS)
def test_conditional_requests_are_answered_from_the_store(rig: Rig, lines: list[str], status: int) -> None:
    """RFC 9110 section 13.2.2."""
    modified = f"Last-Modified: {date(-3600)}"
    target = rig.script(answer("Cache-Control: max-age=60", 'ETag: "a"', modified, "X-More: 1"))
    rig.get(target)
    lines = [f"If-Modified-Since{modified[13:]}" if "{-3600}" in line else line for line in lines]
    reply = rig.get(target, *dated(lines))
    assert (reply.status, rig.count(target)) == (status, 1)
    if status == 304:
        assert (reply.body, reply.header("etag"), reply.header("content-length")) == (b"", '"a"', None)
        assert reply.header("cache-control") == "max-age=60" and reply.header("x-more") is None


RANGES = [
    ("bytes=0-3", 206, b"0123", "bytes 0-3/10"),
    ("bytes=7-", 206, b"789", "bytes 7-9/10"),
    ("bytes=-2", 206, b"89", "bytes 8-9/10"),
    ("bytes=-99", 206, b"0123456789", "bytes 0-9/10"),
    ("bytes=5-999", 206, b"56789", "bytes 5-9/10"),
    ("bytes=10-", 416, b"", "bytes */10"),
    ("bytes=-0", 416, b"", "bytes */10"),
    ("bytes=5-2", 200, b"0123456789", None),
    ("bytes=0-1,4-5", 200, b"0123456789", None),
    ("lines=0-3", 200, b"0123456789", None),
    ("bytes=x-3", 200, b"0123456789", None),
]


@pytest.mark.parametrize(("wanted", "status", "body", "content_range"), RANGES)
def test_ranges_of_a_stored_response(rig: Rig, wanted: str, status: int, body: bytes, content_range: str | None) -> None:
    """RFC 9110 section 14. One range gets a slice; several get the full response, which is allowed."""
    target = rig.script(answer("Cache-Control: max-age=60", 'ETag: "a"', body=b"0123456789"))
    rig.get(target)
    reply = rig.get(target, f"Range: {wanted}")
    assert (reply.status, reply.body, reply.header("content-range"), rig.count(target)) == (status, body, content_range, 1)


@pytest.mark.parametrize(("guard", "status"), [('"a"', 206), ('"b"', 200), ('W/"a"', 200), ("{lm}", 206), ("{-99}", 200)])
def test_if_range(rig: Rig, guard: str, status: int) -> None:
    modified = date(-3600)
    target = rig.script(answer("Cache-Control: max-age=60", 'ETag: "a"', f"Last-Modified: {modified}", body=b"0123456789"))
    rig.get(target)
    line = f"If-Range: {modified}" if guard == "{lm}" else dated([f"If-Range: {guard}"])[0]
    assert rig.get(target, "Range: bytes=0-3", line).status == status
    assert rig.count(target) == 1


def test_a_partial_response_is_never_stored_as_the_whole(rig: Rig) -> None:
    part = answer("Cache-Control: max-age=60", "Content-Range: bytes 0-3/10", body=b"0123", status=206)
    whole = answer("Cache-Control: max-age=60", body=b"0123456789")
    target = rig.script(lambda request: part if request.header("range") else whole)
    assert rig.get(target, "Range: bytes=0-3").body == b"0123"
    assert rig.get(target).body == b"0123456789"
    assert rig.get(target, "Range: bytes=0-3").body == b"0123"
    assert rig.count(target) == 2


# -- HEAD and unsafe methods


def test_head_refreshes_matching_and_expires_changed_responses(rig: Rig) -> None:
    """RFC 9111 section 4.3.5."""
    stored = answer("Cache-Control: max-age=60", 'ETag: "a"', "Age: 10")
    same = answer("Cache-Control: max-age=600", 'ETag: "a"', "X-New: 1")
    other = answer("Cache-Control: max-age=60", 'ETag: "b"')

    def renewed(request: Received) -> bytes:
        return (same[: same.index(b"\r\n\r\n") + 4]) if request.method == "HEAD" else stored

    target = rig.script(renewed)
    rig.get(target)
    assert rig.get(target, "Cache-Control: no-cache", method="HEAD").status == 200
    hit = rig.get(target)
    assert (hit.header("x-new"), hit.header("cache-control"), hit.body, rig.count(target)) == ("1", "max-age=600", b"hello", 2)

    target = rig.script(lambda request: other[: other.index(b"\r\n\r\n") + 4] if request.method == "HEAD" else stored)
    rig.get(target)
    rig.get(target, "Cache-Control: no-cache", method="HEAD")
    rig.get(target)
    assert rig.count(target) == 3


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE", "PATCH", "M-SEARCH"])
@pytest.mark.parametrize(("status", "expected"), [(200, MISS), (204, MISS), (303, MISS), (404, HIT), (500, HIT)])
def test_unsafe_methods_that_succeed_invalidate(rig: Rig, method: str, status: int, expected: str) -> None:
    """RFC 9111 section 4.4; unknown methods count as unsafe."""
    stored = answer("Cache-Control: max-age=60")
    changed = answer(status=status, body=b"")
    target = rig.script(lambda request: stored if request.method == "GET" else changed)
    rig.get(target)
    assert rig.post(target, method=method).status == status
    rig.get(target)
    assert outcome(rig, target, before=2) == expected


@pytest.mark.parametrize("name", ["Location", "Content-Location"])
def test_unsafe_methods_invalidate_same_origin_locations(rig: Rig, name: str) -> None:
    near = rig.script(answer("Cache-Control: max-age=60"))
    absolute = rig.script(answer("Cache-Control: max-age=60"))
    far = rig.script(answer("Cache-Control: max-age=60"))
    for target in (near, absolute):
        rig.get(target)
    rig.get(far, host="plain.test")
    for value in (near, f"http://web.test{absolute}", f"http://plain.test{far}"):
        assert rig.post(rig.script(answer(f"{name}: {value}", status=201))).status == 201
    for target in (near, absolute):
        rig.get(target)
        assert rig.count(target) == 2
    rig.get(far, host="plain.test")
    assert rig.count(far) == 1


def test_only_if_cached_without_anything_stored(rig: Rig) -> None:
    target = rig.script(answer("Cache-Control: max-age=60"))
    assert rig.get(target, "Cache-Control: only-if-cached").status == 504
    assert rig.count(target) == 0
