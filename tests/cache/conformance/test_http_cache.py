"""RFC 9111, RFC 9110 and related rules, checked on the wire with a real agent and a counting upstream.

No test waits for expiry: Age and Date make responses stale on arrival.
"""

import pytest

from tests.harness.proxy.caching_agent import HIT, MISS, VALIDATED, Rig, answer, ask_twice, dated, outcome
from tests.harness.proxy.upstream import Close

FRESHNESS = [
    ("max-age", ["Cache-Control: max-age=60"], HIT),
    ("max-age 0", ["Cache-Control: max-age=0"], MISS),
    ("max-age 0 with a validator", ["Cache-Control: max-age=0", 'ETag: "a"'], VALIDATED),
    ("max-age too large for any counter", ["Cache-Control: max-age=99999999999999999999"], HIT),
    ("max-age in quotes", ['Cache-Control: max-age="60"'], HIT),
    ("max-age in another case", ["CACHE-CONTROL: MaX-aGe=60"], HIT),
    ("max-age that is no number", ["Cache-Control: max-age=abc"], MISS),
    ("max-age that is negative", ["Cache-Control: max-age=-60"], MISS),
    ("max-age that is a fraction", ["Cache-Control: max-age=60.5"], MISS),
    ("a directive nobody knows", ["Cache-Control: foo, bar=baz, max-age=60"], HIT),
    ("max-age inside another's quotes", ['Cache-Control: foo="bar, max-age=60"'], MISS),
    ("max-age behind another's quotes", ['Cache-Control: foo="b,ar", max-age=60'], HIT),
    ("two lines of Cache-Control", ["Cache-Control: public", "Cache-Control: max-age=60"], HIT),
    ("s-maxage before max-age", ["Cache-Control: max-age=0, s-maxage=60"], HIT),
    ("s-maxage 0 before max-age", ["Cache-Control: max-age=60, s-maxage=0"], MISS),
    ("Expires", ["Expires: {+60}", "Date: {0}"], HIT),
    ("Expires that is past", ["Expires: {-60}", "Date: {0}", 'ETag: "a"'], VALIDATED),
    ("Expires of 0", ["Expires: 0", "Last-Modified: {-99999}"], VALIDATED),
    ("Expires that is no date", ["Expires: soon", "Last-Modified: {-99999}"], VALIDATED),
    ("two lines of Expires", ["Expires: {+60}", "Expires: {+60}", "Last-Modified: {-99999}"], VALIDATED),
    ("max-age before Expires", ["Cache-Control: max-age=60", "Expires: {-60}"], HIT),
    ("max-age 0 before Expires", ["Cache-Control: max-age=0", "Expires: {+60}"], MISS),
    ("nothing said", [], MISS),
    ("heuristic freshness", ["Last-Modified: {-99999}"], HIT),
    ("Last-Modified in the future", ["Last-Modified: {+999}"], VALIDATED),
    ("Age beyond the lifetime", ["Cache-Control: max-age=60", "Age: 61", 'ETag: "a"'], VALIDATED),
    ("Age within the lifetime", ["Cache-Control: max-age=60", "Age: 30"], HIT),
    ("Age that is no number", ["Cache-Control: max-age=60", "Age: old", 'ETag: "a"'], HIT),
    ("Age twice, the first is too old", ["Cache-Control: max-age=60", "Age: 90", "Age: 0", 'ETag: "a"'], VALIDATED),
    ("Expires in the wrong case", ["Expires: THU, 18 aUG 2095 02:01:18 gmt"], HIT),
    ("Age twice", ["Cache-Control: max-age=60", "Age: 0", "Age: 0", 'ETag: "a"'], HIT),
    ("Age with a list, the first counts", ["Cache-Control: max-age=60", "Age: 0, 90", 'ETag: "a"'], HIT),
    ("Age with a list, the first is too old", ["Cache-Control: max-age=60", "Age: 90, 0", 'ETag: "a"'], VALIDATED),
    ("Age with a list that says nothing twice", ["Cache-Control: max-age=60", "Age: 0, 0", 'ETag: "a"'], HIT),
    ("Date so old that the lifetime is over", ["Cache-Control: max-age=60", "Date: {-90}", 'ETag: "a"'], VALIDATED),
    ("CDN-Cache-Control before Cache-Control", ["Cache-Control: no-store", "CDN-Cache-Control: max-age=60"], HIT),
    ("CDN-Cache-Control no-store", ["Cache-Control: max-age=60", "CDN-Cache-Control: no-store"], MISS),
    ("CDN-Cache-Control that does not parse", ["Cache-Control: max-age=60", "CDN-Cache-Control: &&"], HIT),
    ("Surrogate-Control is another field", ["Cache-Control: max-age=60", "Surrogate-Control: no-store"], HIT),
    ("immutable is no lifetime", ["Cache-Control: immutable"], MISS),
    ("Pragma of a response says nothing", ["Cache-Control: max-age=60", "Pragma: no-cache"], HIT),
]

STORAGE = [
    ("no-store", ["Cache-Control: no-store, max-age=60"], MISS),
    ("private", ["Cache-Control: private, max-age=60"], MISS),
    ("private and public", ["Cache-Control: public, private, max-age=60"], MISS),
    ("no-cache", ["Cache-Control: no-cache, max-age=60", 'ETag: "a"'], VALIDATED),
    ("no-cache with Last-Modified", ["Cache-Control: no-cache", "Last-Modified: {-60}"], VALIDATED),
    ("no-cache of a field", ['Cache-Control: max-age=60, no-cache="x-secret"', "X-Secret: 1"], HIT),
    ("private of a field", ['Cache-Control: max-age=60, private="x-secret"', "X-Secret: 1"], HIT),
    ("must-understand with a status that is understood", ["Cache-Control: must-understand, no-store, max-age=60"], HIT),
    ("Vary of everything", ["Cache-Control: max-age=60", "Vary: *"], MISS),
    ("Vary of everything among others", ["Cache-Control: max-age=60", "Vary: Accept, *"], MISS),
    ("Set-Cookie is refused by default", ["Cache-Control: max-age=60", "Set-Cookie: a=b"], MISS),
]


@pytest.mark.parametrize(("lines", "expected"), [pytest.param(*case[1:], id=case[0]) for case in FRESHNESS + STORAGE])
def test_a_second_get(rig: Rig, lines: list[str], expected: str) -> None:
    assert ask_twice(rig, dated(lines)) == expected


STATUSES = [
    (200, "", HIT),
    (203, "", HIT),
    (299, "", MISS),
    (301, "", HIT),
    (302, "", MISS),
    (302, "max-age=60", HIT),
    (302, "public", HIT),
    (307, "max-age=60", HIT),
    (308, "", HIT),
    (400, "", MISS),
    (404, "", HIT),
    (405, "", HIT),
    (410, "", HIT),
    (414, "", HIT),
    (500, "", MISS),
    (500, "max-age=60", HIT),
    (501, "", HIT),
    (503, "", MISS),
    (599, "max-age=60", HIT),
    (599, "max-age=60, must-understand", MISS),
]


@pytest.mark.parametrize(("status", "control", "expected"), STATUSES)
def test_which_status_codes_have_heuristic_freshness(rig: Rig, status: int, control: str, expected: str) -> None:
    """RFC 9110 section 15.1; all the others need explicit freshness."""
    lines = ["Last-Modified: {-99999}"] + ([f"Cache-Control: {control}"] if control else [])
    found = ask_twice(rig, dated(lines), status)
    assert found in ({MISS, VALIDATED} if expected == MISS else {HIT})


WISHES = [
    ("nothing", [], HIT),
    ("no-cache", ["Cache-Control: no-cache"], VALIDATED),
    ("Pragma alone", ["Pragma: no-cache"], VALIDATED),
    ("Pragma beside Cache-Control", ["Pragma: no-cache", "Cache-Control: max-age=600"], HIT),
    ("max-age that is kept", ["Cache-Control: max-age=600"], HIT),
    ("max-age that is exceeded", ["Cache-Control: max-age=5"], VALIDATED),
    ("max-age 0", ["Cache-Control: max-age=0"], VALIDATED),
    ("min-fresh that is kept", ["Cache-Control: min-fresh=30"], HIT),
    ("min-fresh that is not", ["Cache-Control: min-fresh=80"], VALIDATED),
    ("no-store is answered from the store", ["Cache-Control: no-store"], HIT),
    ("only-if-cached", ["Cache-Control: only-if-cached"], HIT),
]


@pytest.mark.parametrize(("wish", "expected"), [pytest.param(*case[1:], id=case[0]) for case in WISHES])
def test_request_directives_on_a_fresh_response(rig: Rig, wish: list[str], expected: str) -> None:
    """The stored response is 20 s old and stays fresh for just under 80 s."""
    assert ask_twice(rig, ["Cache-Control: max-age=99", "Age: 20", 'ETag: "a"'], then=wish) == expected


STALE_WISHES = [
    ("nothing", "", [], VALIDATED),
    ("max-stale without a number", "", ["Cache-Control: max-stale"], HIT),
    ("max-stale that suffices", "", ["Cache-Control: max-stale=600"], HIT),
    ("max-stale that does not", "", ["Cache-Control: max-stale=5"], VALIDATED),
    ("max-stale against must-revalidate", ", must-revalidate", ["Cache-Control: max-stale=600"], VALIDATED),
    ("max-stale against proxy-revalidate", ", proxy-revalidate", ["Cache-Control: max-stale=600"], VALIDATED),
    ("max-stale against s-maxage", ", s-maxage=50", ["Cache-Control: max-stale=600"], VALIDATED),
    ("max-stale against no-cache", ", no-cache", ["Cache-Control: max-stale=600"], VALIDATED),
]


@pytest.mark.parametrize(("control", "wish", "expected"), [pytest.param(*case[1:], id=case[0]) for case in STALE_WISHES])
def test_request_directives_on_a_stale_response(rig: Rig, control: str, wish: list[str], expected: str) -> None:
    lines = [f"Cache-Control: max-age=50{control}", "Age: 90", 'ETag: "a"']
    assert ask_twice(rig, lines, then=wish) == expected


AUTHORIZATION = [
    ("max-age=60", MISS),
    ("max-age=60, public", HIT),
    ("max-age=60, must-revalidate", HIT),
    ("s-maxage=60", HIT),
]


@pytest.mark.parametrize(("control", "expected"), AUTHORIZATION)
def test_responses_to_requests_with_authorization(rig: Rig, control: str, expected: str) -> None:
    """RFC 9111 section 3.5."""
    key = ["Authorization: Basic eDp5"]
    assert ask_twice(rig, [f"Cache-Control: {control}"], first=key, then=key) == expected


def test_a_request_that_forbids_storing_is_not_stored(rig: Rig) -> None:
    assert ask_twice(rig, ["Cache-Control: max-age=60"], first=["Cache-Control: no-store"]) == MISS


VARIANTS = [
    ("the same", "Accept-Language", "en", "en", HIT),
    ("another", "Accept-Language", "en", "de", MISS),
    ("absent both times", "Foo", None, None, HIT),
    ("absent and given", "Foo", None, "1", MISS),
    ("given and absent", "Foo", "1", None, MISS),
    ("other white space", "Foo", "1, 2", "1 ,  2", HIT),
    ("other order of what has one", "Foo", "1, 2", "2, 1", MISS),
    ("other order of languages", "Accept-Language", "en, de", "de, en", HIT),
    ("other case of codings", "Accept-Encoding", "GZIP, br", "br,gzip", HIT),
    ("other weights", "Accept-Language", "en;q=1, de;q=0.5", "en;q=0.5, de;q=1", MISS),
]


@pytest.mark.parametrize(("name", "one", "two", "expected"), [pytest.param(*case[1:], id=case[0]) for case in VARIANTS])
def test_variants(rig: Rig, name: str, one: str | None, two: str | None, expected: str) -> None:
    lines = ["Cache-Control: public, max-age=60", f"Vary: {name}"]
    first = [f"{name}: {one}"] if one is not None else []
    then = [f"{name}: {two}"] if two is not None else []
    assert ask_twice(rig, lines, first=first, then=then) == expected


def test_variants_coexist(rig: Rig) -> None:
    target = rig.script(lambda request: answer("Cache-Control: max-age=60", "Vary: Foo", body=f"for {request.header('foo')}"))
    for value in ("1", "2", "1", "2"):
        assert rig.get(target, f"Foo: {value}").body == f"for {value}".encode()
    assert rig.count(target) == 2


def test_head_is_answered_from_a_stored_get_and_a_post_never(rig: Rig) -> None:
    target = rig.script(answer("Cache-Control: max-age=60"))
    rig.get(target)
    head = rig.get(target, method="HEAD")
    assert (head.status, head.header("content-length"), rig.count(target)) == (200, "5", 1)
    rig.post(target)
    assert rig.count(target) == 2


def test_hit_reports_age_and_cache_status(rig: Rig) -> None:
    target = rig.script(answer("Cache-Control: max-age=60", "Age: 20", "Connection: x-hop", "X-Hop: 1", "X-End: 2"))
    first = rig.get(target)
    assert first.header("cache-status") == "pilotfish; fwd=uri-miss; fwd-status=200; stored"
    second = rig.get(target)
    age = int(second.header("age") or "")
    assert 20 <= age < 40
    assert (second.header("cache-status") or "").startswith("pilotfish; hit; ttl=")
    assert (second.header("x-hop"), second.header("x-end"), second.header("content-length")) == (None, "2", "5")
    assert second.header("via") == "1.1 pilotfish"
    assert second.header("date") is not None, "RFC 9110 section 6.6.1: a recipient adds the Date that is missing"


@pytest.mark.parametrize(
    "control",
    [
        "must-revalidate",
        "must-revalidate, stale-if-error=600",
        "proxy-revalidate",
        "proxy-revalidate, stale-if-error=600",
        "no-cache",
        "no-cache, stale-if-error=600",
        "s-maxage=1",
    ],
)
def test_stale_is_not_served_when_forbidden(rig: Rig, control: str) -> None:
    """RFC 9111 sections 5.2.2.2, 5.2.2.4, 5.2.2.8 and 5.2.2.10: an error rather than a stale response."""
    stale = answer(f"Cache-Control: max-age=1, {control}", "Age: 90", 'ETag: "a"')
    target = rig.script(stale, answer(status=503), answer(status=500), Close)
    rig.get(target, host="stale.test")
    for status in (503, 500, 502):
        assert rig.get(target, host="stale.test").status == status


@pytest.mark.parametrize("control", ["", ", s-maxage=1, stale-if-error=600"])
def test_stale_is_served_when_allowed(rig: Rig, control: str) -> None:
    """RFC 5861 section 4: by configuration, or by the response itself."""
    stale = answer(f"Cache-Control: max-age=1{control}", "Age: 90", 'ETag: "a"')
    target = rig.script(stale, answer(status=503), Close, answer(status=500))
    rig.get(target, host="stale.test")
    for _ in range(3):
        reply = rig.get(target, host="stale.test")
        assert (reply.status, reply.body) == (200, b"hello")
        assert "hit; ttl=-" in (reply.header("cache-status") or "")
    assert rig.count(target) == 4


@pytest.mark.parametrize(
    ("host", "age", "wish", "expected"),
    [
        ("unreachable", 90, [], 200),
        ("web", 50, [], 200),  # a minute by default
        ("web", 90, [], 502),
        ("unreachable", 150, [], 502),
        ("strict", 2, [], 502),
        ("unreachable", 90, ["Cache-Control: no-cache"], 502),
    ],
)
def test_stale_is_served_on_upstream_failure(rig: Rig, host: str, age: int, wish: list[str], expected: int) -> None:
    """RFC 9111 section 4.2.4: a disconnected cache. The upstream's own responses are forwarded."""
    target = rig.script(answer("Cache-Control: max-age=1", f"Age: {age}", 'ETag: "a"'), answer(status=503), Close)
    rig.get(target, host=f"{host}.test")
    assert rig.get(target, host=f"{host}.test").status == 503
    reply = rig.get(target, *wish, host=f"{host}.test")
    assert reply.status == expected
    if expected == 200:
        assert "hit; ttl=-" in (reply.header("cache-status") or "")


@pytest.mark.parametrize(
    ("host", "second", "expected"),
    [
        ("language", "fr;q=0.5, de;q=1.0", HIT),
        ("language", "DE", HIT),
        ("language", "fr, de;q=0.9", MISS),
        ("language", "fr, de", MISS),
        ("language", "*", MISS),
        ("language", "de;q=x", MISS),
        ("web", "fr;q=0.5, de;q=1.0", MISS),
    ],
)
def test_a_response_in_the_preferred_language(rig: Rig, host: str, second: str, expected: str) -> None:
    target = rig.script(answer("Cache-Control: max-age=60", "Vary: Accept-Language, X-Kind", "Content-Language: de"))
    rig.get(target, "Accept-Language: en, de", "X-Kind: 1", host=f"{host}.test")
    rig.get(target, f"Accept-Language: {second}", "X-Kind: 1", host=f"{host}.test")
    assert outcome(rig, target) == expected
    rig.get(target, f"Accept-Language: {second}", "X-Kind: 2", host=f"{host}.test")
    assert outcome(rig, target, before=1 if expected == HIT else 2) == MISS, "all else must be alike"


@pytest.mark.parametrize(
    ("host", "control", "first_cookie", "second_cookie", "expected"),
    [
        ("web", "max-age=60", "a=b", "a=b", MISS),
        ("strip", "max-age=60", "a=b", None, HIT),
        ("pass", "max-age=60", "a=b", "a=b", HIT),
        ("pass", 'max-age=60, no-cache="set-cookie"', "a=b", None, HIT),
        ("pass", 'max-age=60, private="set-cookie"', "a=b", None, HIT),
    ],
)
def test_cookies(rig: Rig, host: str, control: str, first_cookie: str | None, second_cookie: str | None, expected: str) -> None:
    """The client that fetched the response gets its cookie; later clients only if the policy allows."""
    target = rig.script(answer(f"Cache-Control: {control}", "Set-Cookie: a=b"))
    assert rig.get(target, host=f"{host}.test").header("set-cookie") == first_cookie
    assert rig.get(target, host=f"{host}.test").header("set-cookie") == second_cookie
    assert outcome(rig, target) == expected


def test_heuristics_can_be_switched_off(rig: Rig) -> None:
    assert ask_twice(rig, dated(["Last-Modified: {-99999}"]), host="plain") == VALIDATED
