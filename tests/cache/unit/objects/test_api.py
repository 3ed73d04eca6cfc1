"""The object HTTP API. Every response is also validated against the OpenAPI document (tests/harness/objects/api.py)."""

import asyncio
import json
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from openapi_spec_validator import validate

from agent.cache.objects.core.config import NamespaceConfig
from agent.cache.redis.interfaces import TierError
from tests.harness.objects.api import DOCUMENT, ObjectsThread, ask
from tests.harness.proxy.client import RawClient
from tests.harness.redis.memory_tier import MemoryTier
from tests.harness.state.threaded_api import request
from tests.harness.wait import wait_until


@pytest.fixture(scope="module")
def api() -> Iterator[ObjectsThread]:
    spaces = {
        "stale": NamespaceConfig(ttl=0, stale=60),
        "aside": NamespaceConfig(write="aside"),
        "strict": NamespaceConfig(coherence="ttl"),
    }
    with ObjectsThread(namespaces=spaces, value_bytes_max=10_000) as made:
        yield made


@pytest.fixture(scope="module")
def alone() -> Iterator[ObjectsThread]:
    with ObjectsThread(l2=False, namespaces={"n": NamespaceConfig()}, strict=True) as made:
        yield made


def test_the_document_is_openapi_and_its_operations_are_routed(api: ObjectsThread) -> None:
    validate(DOCUMENT)
    assert api.json("GET", "/v1/openapi.json") == json.loads(json.dumps(DOCUMENT))
    for path, methods in DOCUMENT["paths"].items():
        for method in methods:
            route, _ = api.server.router.find(method.upper(), path.replace("{namespace}", "n").replace("{key}", "k").encode())
            assert route.error is None, (method, path)


def test_get_returns_value_and_metadata(api: ObjectsThread) -> None:
    put = api.ask("PUT", "/v1/objects/n/a%2Fb/c%00?ttl=60s", b'{"x": 1}', "Content-Type: application/json; charset=utf-8")
    assert put.status == 200
    made = json.loads(put.body)
    assert (
        made["stored"] == ["l1", "l2"]
        and put.header("etag") == f'"{made["version"]}"'
        and put.header("pilotfish-version") == made["version"]
    )
    got = api.ask("GET", "/v1/objects/n/a/b/c%00")
    assert (got.status, got.body, got.header("content-type")) == (200, b'{"x": 1}', "application/json")
    assert got.header("pilotfish-cache") == "l1" and got.header("age") == "0" and got.header("etag") == put.header("etag")
    head = api.ask("HEAD", "/v1/objects/n/a/b/c%00")
    assert head.status == 200 and head.header("content-length") == "8" and head.body == b""
    same = api.ask("GET", "/v1/objects/n/a/b/c%00", None, f"If-None-Match: {put.header('etag')}")
    assert same.status == 304 and same.header("etag") == put.header("etag")
    api.ask("PUT", "/v1/objects/n/packed", b"\x81\xa1x\x01", "Content-Type: application/msgpack")
    assert api.ask("GET", "/v1/objects/n/packed").header("content-type") == "application/msgpack"
    api.ask("PUT", "/v1/objects/n/octets", b"\0\xff")
    assert api.ask("GET", "/v1/objects/n/octets").header("content-type") == "application/octet-stream"


def test_response_names_the_serving_layer(api: ObjectsThread) -> None:
    api.ask("PUT", "/v1/objects/n/layers", b"v")
    api.do(lambda: api.service.invalidate("n", b"layers"))
    assert [api.ask("GET", "/v1/objects/n/layers").header("pilotfish-cache") for _ in range(2)] == ["l2", "l1"]
    assert api.ask("GET", "/v1/objects/n/none").header("pilotfish-cache") == "miss"
    api.ask("PUT", "/v1/objects/stale/k", b"v")
    wait_until(lambda: api.ask("GET", "/v1/objects/stale/k").header("pilotfish-cache") == "stale", "the object to expire")
    assert api.ask("GET", "/v1/objects/stale/k?fresh=true").status == 404
    tier = api.tiers[0]
    assert isinstance(tier, MemoryTier)
    tier.failing = "timeout"
    try:
        missed = api.ask("GET", "/v1/objects/n/none")
        assert missed.status == 404 and missed.header("pilotfish-degraded") == "l2 timeout"
        put = api.ask("PUT", "/v1/objects/n/layers", b"w")
        assert put.status == 200 and put.header("pilotfish-degraded") == "l2 timeout" and json.loads(put.body)["degraded"] == "l2 timeout"
        refused = api.ask("PUT", "/v1/objects/n/layers", b"w", "If-None-Match: *")
        assert refused.status == 503 and json.loads(refused.body)["applied"] == "unknown"
    finally:
        tier.failing = None


def test_compare_and_set(api: ObjectsThread) -> None:
    first = api.ask("PUT", "/v1/objects/n/cas", b"1", "If-None-Match: *")
    assert first.status == 200
    again = api.json("PUT", "/v1/objects/n/cas", b"1", "If-None-Match: *", status=412)
    assert again["error"] == "compare_failed" and f'"{again["current"]}"' == first.header("etag") and again["applied"] == "no"
    assert api.ask("PUT", "/v1/objects/n/cas", b"2", f"If-Match: {first.header('etag')}").status == 200
    assert api.ask("PUT", "/v1/objects/n/cas", b"3", f"If-Match: {first.header('etag')}").status == 412
    assert api.ask("PUT", "/v1/objects/n/cas", b"3", "If-Match: 17").status == 400


def test_delete_and_purge(api: ObjectsThread) -> None:
    for key in ("p1", "p2", "p3"):
        api.ask("PUT", f"/v1/objects/purges/{key}?tags=red,{key}", b"v")
    assert "version" in api.json("DELETE", "/v1/objects/purges/p1")
    assert api.ask("GET", "/v1/objects/purges/p1").status == 404
    assert api.json("DELETE", "/v1/objects/purges?tag=p2") == {"purged_here": 1}
    assert api.ask("GET", "/v1/objects/purges/p2").status == 404 and api.ask("GET", "/v1/objects/purges/p3").status == 200
    assert api.json("DELETE", "/v1/objects/purges?all=true") == {"purged_here": 1}
    assert api.ask("GET", "/v1/objects/purges/p3").status == 404
    assert api.ask("DELETE", "/v1/objects/purges").status == 400


def test_batch_operations(api: ObjectsThread) -> None:
    put = {"put": [{"key": "m1", "value": "one", "tags": ["t"]}, {"key_base64": "AP8=", "json": {"x": 1}}, {"key": "m3", "negative": True}]}
    done = api.json("POST", "/v1/objects/many", put)
    assert [each["stored"] for each in done["results"]] == [["l1", "l2"]] * 3
    found = api.json("POST", "/v1/objects/many", {"get": ["m1", {"key_base64": "AP8="}, "m3", "none"]})["objects"]
    assert [each["found"] for each in found] == [True, True, False, False]
    assert found[0]["value"] == "one" and found[1]["kind"] == "json" and json.loads(found[1]["value"]) == {"x": 1} and found[2]["negative"]
    assert found[3] == {"key": "none", "cache": "miss", "found": False}
    assert len(api.json("POST", "/v1/objects/many", {"delete": ["m1", "m3"]})["results"]) == 2
    assert not api.json("POST", "/v1/objects/many", {"get": ["m1"]})["objects"][0]["found"]
    for bad in ({}, {"get": ["a"], "delete": ["b"]}, {"get": ["k"] * 257}, {"put": [{"key": "k"}]}, {"get": [""]}):
        assert api.ask("POST", "/v1/objects/many", bad).status == 400, bad


def test_one_loads_and_the_others_wait(api: ObjectsThread) -> None:
    missed = api.ask("GET", "/v1/objects/n/load?lease=10s")
    token = missed.header("pilotfish-fill")
    assert missed.status == 404 and token
    over = api.ask("GET", "/v1/objects/n/load?lease=&wait=0")
    assert over.status == 404 and over.header("pilotfish-fill") is None and 0 < int(over.header("pilotfish-loading") or 0) <= 10_000
    found: list[bytes] = []
    waiting = [
        threading.Thread(target=lambda: found.append(api.ask("GET", "/v1/objects/n/load?lease=10s&wait=20s").body)) for _ in range(3)
    ]
    for each in waiting:
        each.start()
    wait_until(lambda: api.do(lambda: api.service.filler.waiting) == 3, "the others to wait")
    assert api.ask("PUT", "/v1/objects/n/load", b"loaded", f"Pilotfish-Fill: {token}").status == 200
    for each in waiting:
        each.join(60)
    assert found == [b"loaded"] * 3
    late = api.ask("PUT", "/v1/objects/n/load", b"again", f"Pilotfish-Fill: {token}")
    assert late.status == 409 and json.loads(late.body)["error"] == "fill_void"


def test_failed_loader_releases_the_lease(api: ObjectsThread) -> None:
    token = api.ask("GET", "/v1/objects/n/give?lease=10s").header("pilotfish-fill")
    assert api.json("DELETE", f"/v1/objects/n/give?fill={token}") == {"released": True}
    assert api.json("DELETE", f"/v1/objects/n/give?fill={token}") == {"released": False}
    assert api.ask("GET", "/v1/objects/n/give?lease=10s").header("pilotfish-fill")


def test_loader_can_report_absence(api: ObjectsThread) -> None:
    token = api.ask("GET", "/v1/objects/n/negative?lease=10s").header("pilotfish-fill")
    assert api.ask("PUT", "/v1/objects/n/negative?negative=true", b"", f"Pilotfish-Fill: {token}").status == 200
    known = api.ask("GET", "/v1/objects/n/negative?lease=10s")
    assert known.status == 404 and json.loads(known.body)["error"] == "known_absent" and known.header("pilotfish-fill") is None


def test_stale_value_is_served_during_reload(api: ObjectsThread) -> None:
    api.ask("PUT", "/v1/objects/stale/anew", b"old")
    wait_until(lambda: api.ask("GET", "/v1/objects/stale/anew").header("pilotfish-cache") == "stale", "the object to expire")
    one = api.ask("GET", "/v1/objects/stale/anew?lease=10s")
    assert (one.status, one.body, one.header("pilotfish-cache")) == (200, b"old", "stale") and one.header("pilotfish-fill")
    other = api.ask("GET", "/v1/objects/stale/anew?lease=10s&wait=20s")
    assert other.body == b"old" and other.header("pilotfish-fill") is None and other.header("pilotfish-loading")
    fill = api.ask("PUT", "/v1/objects/stale/anew?ttl=60s", b"new", f"Pilotfish-Fill: {one.header('pilotfish-fill')}")
    assert fill.status == 200
    fresh = api.ask("GET", "/v1/objects/stale/anew?lease=10s")
    assert (fresh.body, fresh.header("pilotfish-cache")) == (b"new", "l1")
    assert api.ask("GET", "/v1/objects/stale/anew?refresh=true").header("pilotfish-fill")


def test_a_waiter_that_goes_away_is_forgotten(api: ObjectsThread) -> None:
    api.ask("GET", "/v1/objects/n/gone?lease=60s")
    with RawClient(api.place) as client:
        client.send(request("GET", "/v1/objects/n/gone?lease=60s&wait=60s"))
        wait_until(lambda: api.do(lambda: api.service.filler.waiting) == 1, "the wait")
    wait_until(lambda: api.do(lambda: api.service.filler.waiting) == 0, "its end")


def test_read_your_writes(api: ObjectsThread) -> None:
    version = api.ask("PUT", "/v1/objects/n/seen", b"1").header("pilotfish-version")
    assert api.ask("GET", "/v1/objects/n/seen", None, f"Pilotfish-Seen: {version}").status == 200
    later = "eu=fffffffffffff@elsewhere"
    assert api.ask("GET", "/v1/objects/n/seen", None, f"Pilotfish-Seen: {later}").status in (200, 404)
    newest = "eu=ffffffffffffffff@elsewhere"
    assert api.ask("GET", "/v1/objects/n/seen", None, f"Pilotfish-Seen: {newest}").status == 404
    assert api.ask("GET", "/v1/objects/n/seen", None, "Pilotfish-Seen: what").status == 400
    assert api.ask("GET", "/v1/objects/n/seen?lease=1s", None, f"Pilotfish-Seen: {version}").status == 200
    assert api.ask("GET", "/v1/objects/n/seen?lease=1s", None, f"Pilotfish-Seen: {newest}").status == 404


def test_repeated_request_is_idempotent(api: ObjectsThread) -> None:
    lines = ("If-None-Match: *", "Idempotency-Key: once-1")
    first = api.ask("PUT", "/v1/objects/n/once", b"v", *lines)
    again = api.ask("PUT", "/v1/objects/n/once", b"v", *lines)
    assert first.status == again.status == 200 and first.body == again.body and again.header("pilotfish-replayed") == "true"
    assert api.json("PUT", "/v1/objects/n/once", b"w", *lines, status=422)["error"] == "idempotency_mismatch"
    other = api.ask("PUT", "/v1/objects/n/once", b"v", "If-None-Match: *", "Idempotency-Key: once-2")
    assert other.status == 412
    assert api.ask("PUT", "/v1/objects/n/once", b"v", "If-None-Match: *", "Idempotency-Key: once-2").status == 412


def test_duplicate_request_waits_for_the_first(api: ObjectsThread) -> None:
    tier = api.tiers[0]
    puts, go_on, put = [], threading.Event(), tier.put

    async def slow(*given: Any, **named: Any) -> Any:
        puts.append(given)
        await asyncio.to_thread(go_on.wait)
        return await put(*given, **named)

    with pytest.MonkeyPatch.context() as patched, RawClient(api.place) as one, RawClient(api.place) as other:
        patched.setattr(tier, "put", slow)
        for client in (one, other):
            client.send(request("PUT", "/v1/objects/n/twice", b"v", "If-None-Match: *", "Idempotency-Key: twice-1"))
            wait_until(lambda client=client: len(api.api.works) == 1 + (client is other), "it to be under way")
        go_on.set()
        first, again = one.reply("PUT"), other.reply("PUT")
    assert (first.status, again.status, len(puts)) == (200, 200, 1)
    assert first.body == again.body


def test_internal_error_gets_a_response(api: ObjectsThread) -> None:
    with pytest.MonkeyPatch.context() as patched, RawClient(api.place) as client:
        patched.setattr(api.tiers[0], "get", lambda key: 1 / 0)
        reply = ask(client, "GET", "/v1/objects/n/faulty")
        assert (reply.status, json.loads(reply.body)["error"]) == (500, "fault")
        assert ask(client, "GET", "/v1/objects").status == 200


def test_lost_tier_reply_is_not_mistaken_for_a_conflict(api: ObjectsThread) -> None:
    tier = api.tiers[0]
    put = tier.put

    async def lost(*given: Any, **named: Any) -> Any:
        await put(*given, **named)
        raise TierError("timeout")

    lines = ("If-None-Match: *", "Idempotency-Key: lost-1")
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(tier, "put", lost)
        assert api.json("PUT", "/v1/objects/n/lost", b"v", *lines, status=503)["applied"] == "unknown"
    assert api.json("PUT", "/v1/objects/n/lost", b"v", *lines)["stored"] == ["l1", "l2"]
    assert api.ask("PUT", "/v1/objects/n/lost", b"v", "If-None-Match: *", "Idempotency-Key: lost-2").status == 412


@pytest.mark.parametrize(
    ("method", "target", "lines"),
    [
        ("GET", "/v1/objects/n%20n/k", ()),
        ("GET", "/v1/objects/http.web/k", ()),
        ("GET", "/v1/objects/n", ()),
        ("PUT", "/v1/objects/n", ()),
        ("PUT", "/v1/objects/n/k?ttl=soon", ()),
        ("PUT", "/v1/objects/n/k?ttl=500d", ()),
        ("PUT", "/v1/objects/n/k?type=nothing", ()),
        ("PUT", "/v1/objects/n/k?tags=" + ",".join(map(str, range(33))), ()),
        ("PUT", "/v1/objects/n/k?negative=maybe", ()),
        ("PUT", "/v1/objects/n/k", ("Pilotfish-Fill: x",)),
        ("PUT", "/v1/objects/n/k", ("Pilotfish-Fill: 1", "If-None-Match: *")),
        ("PUT", "/v1/objects/n/k", ("If-None-Match: 1",)),
        ("GET", "/v1/objects/n/k?lease=1h", ()),
        ("GET", "/v1/objects/n/k?lease=1s&wait=2m", ()),
        ("DELETE", "/v1/objects/n/k?fill=0", ()),
        ("DELETE", "/v1/objects/n?tag=", ()),  # an empty variable must not purge everything
        ("DELETE", "/v1/objects/n?tag=a,b", ()),  # no object has that tag
        ("DELETE", "/v1/objects/n/k", ('If-Match: "eu=1@a"',)),
        ("POST", "/v1/objects/n/k", ()),
    ],
)
def test_invalid_request_reports_the_expected_value(api: ObjectsThread, method: str, target: str, lines: tuple[str, ...]) -> None:
    body = None if method in ("GET", "DELETE") else b'{"get": ["k"]}' if method == "POST" else b"v"
    refused = api.json(method, target, body, *lines, status=400)
    assert refused["error"] == "bad_request" and "expected" in refused["detail"]


def test_oversized_request_is_rejected(api: ObjectsThread) -> None:
    assert api.ask("PUT", "/v1/objects/n/large", bytes(10_001)).status == 413
    assert api.ask("GET", "/v1/objects/n/" + "k" * 1_025).status == 413


def test_batch_response_size_is_bounded(api: ObjectsThread, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.cache.objects.api.BATCH_BYTES_MAX", 100)
    api.json("POST", "/v1/objects/many", {"put": [{"key": f"b{number}", "value": "v" * 40} for number in range(4)]})
    assert api.ask("POST", "/v1/objects/many", {"get": ["b0", "b1"]}).status == 200
    assert api.json("POST", "/v1/objects/many", {"get": ["b0", "b1", "b2"]}, status=413)["error"] == "too_large"


def test_without_tiers(alone: ObjectsThread) -> None:
    assert alone.ask("PUT", "/v1/objects/n/k", b"v").status == 200
    got = alone.ask("GET", "/v1/objects/n/k")
    assert (got.body, got.header("pilotfish-cache")) == (b"v", "l1")
    assert alone.ask("GET", "/v1/objects/n/none").header("pilotfish-cache") == "miss"
    assert alone.json("GET", "/v1/objects/other/k", status=404)["error"] == "unknown_namespace"
    found = alone.json("GET", "/v1/objects")
    assert found["entries"] == found["namespaces"]["n"]["entries"] == 1 and found["tiers"] == []


def test_responses_keep_request_order(api: ObjectsThread) -> None:
    api.ask("GET", "/v1/objects/n/order?lease=10s")
    api.ask("PUT", "/v1/objects/n/there", b"v")
    with RawClient(api.place) as client:
        client.send(request("GET", "/v1/objects/n/order?lease=10s&wait=100ms") + request("GET", "/v1/objects/n/there"))
        assert client.reply("GET").status == 404
        assert client.reply("GET").body == b"v"


def test_a_put_through_one_connection_is_seen_by_the_next_request_of_another(api: ObjectsThread) -> None:
    with RawClient(api.place) as one, RawClient(api.place) as other:
        for number in range(20):
            assert ask(one, "PUT", "/v1/objects/n/turn", b"%d" % number).status == 200
            assert ask(other, "GET", "/v1/objects/n/turn").body == b"%d" % number
