"""Responses shared through Redis: unclustered agents load once, share purges and survive Redis outages."""

import itertools
import re
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from redis import Redis

from agent.cache.objects.core.version import first
from agent.proxy.remote_cache.tiers import make_record, open_record
from tests.harness.agent import AgentProcess
from tests.harness.net.slow_link import SlowLink
from tests.harness.proxy.upstream import Received, Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.shared_cache.agents import HOST, SharedCacheMesh, burst, get, stored_responses, with_tiers
from tests.harness.wait import wait_until

_numbers = itertools.count()


class Origin:
    """An upstream that responds with its request count, and waits while held."""

    def __init__(self) -> None:
        self.free = threading.Event()
        self.free.set()
        self.headers: list[tuple[str, str]] = []
        self.body = b""
        self.server = Upstream(self._answer)

    def _answer(self, request: Received) -> Any:
        number = len(self.asked(request.target))
        headers = [("Cache-Control", "public, max-age=600"), *self.headers]
        if request.target.startswith("/vary"):
            headers.append(("Vary", "X-Colour"))
        yield lambda: self.free.wait(60)
        yield response(self.body or f"{number} {request.header('X-Colour') or ''}", 200, headers)

    def asked(self, target: str) -> list[Received]:
        return [request for request in self.server.requests if request.target == target]


def configured(name: str, origin: Origin, *redis: RedisServer, **cache: Any) -> dict[str, Any]:
    tiers = {f"l{number}": {"nodes": [server.address], "timeout": "1s", "prefix": f"t{number}"} for number, server in enumerate(redis, 2)}
    policy = {"enabled": True, "tiers": True, "tag_headers": ["Cache-Tag"], **cache}
    return {
        "agent": {"id": name},
        "services": {"web": {"hosts": [HOST], "endpoints": [origin.server.address], "cache": policy, "retries": {"attempts": 0}}},
        "tiers": tiers,
    }


@pytest.fixture(scope="module")
def redis() -> Iterator[RedisServer]:
    with RedisServer() as server:
        yield server


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    origin = Origin()
    with origin.server:
        yield origin


@pytest.fixture(scope="module")
def pair(redis: RedisServer, origin: Origin) -> Iterator[list[AgentProcess]]:
    with AgentProcess(configured("a", origin, redis)) as a, AgentProcess(configured("b", origin, redis)) as b:
        yield [with_tiers(a), with_tiers(b)]


@pytest.fixture(autouse=True)
def as_ever(origin: Origin) -> Iterator[None]:
    yield
    origin.headers, origin.body = [], b""
    origin.free.set()


def fresh(kind: str = "x") -> str:
    return f"/{kind}/{next(_numbers)}"


def written(agent: AgentProcess) -> float:
    return agent.metric("pilotfish_remote_cache_writes_total", tier="l2", outcome="stored")


def loaded(agent: AgentProcess, target: str, *fields: str, writes: int = 1) -> bytes:
    """Get it, and wait until the tier has it."""
    before = written(agent)
    body = get(agent, target, *fields).body
    wait_until(lambda: written(agent) >= before + writes, "the response to be in Redis")
    return body


def keys(redis: RedisServer, target: str) -> list[Any]:
    """A URL's keys in Redis."""
    return list(redis.cli("KEYS", f"*{target}}}"))


def test_response_is_shared_through_redis(pair: list[AgentProcess], origin: Origin) -> None:
    a, b = pair
    target = fresh()
    body = loaded(a, target)
    found = get(b, target, "X-Request-Id: l2-1")
    assert found.body == body
    assert re.fullmatch(r"pilotfish-l2; hit; ttl=\d+, pilotfish; fwd=uri-miss; stored", found.header("Cache-Status") or "")
    assert next(step["layer"] for step in b.get("/why?id=l2-1")["steps"] if step["step"] == "beyond") == "l2"
    assert re.fullmatch(r"pilotfish; hit; ttl=\d+", get(b, target).header("Cache-Status") or "")
    assert len(origin.asked(target)) == 1


def test_agents_that_do_not_know_each_other_load_once(pair: list[AgentProcess], origin: Origin) -> None:
    target = fresh()
    origin.free.clear()
    many = burst(pair, target, 30)
    wait_until(lambda: origin.asked(target), "one of them to load it")
    origin.free.set()
    assert {(status, body) for status, _, body in many.replies()} == {(200, b"1 ")}
    assert len(origin.asked(target)) == 1


def test_variants_use_a_vary_index(pair: list[AgentProcess], origin: Origin) -> None:
    a, b = pair
    target = fresh("vary")
    for number, colour in enumerate(("red", "blue"), 1):
        assert loaded(a, target, f"X-Colour: {colour}", writes=2) == f"{number} {colour}".encode()
    for number, colour in enumerate(("red", "blue"), 1):
        assert get(b, target, f"X-Colour: {colour}").body == f"{number} {colour}".encode()
    assert len(origin.asked(target)) == 2


def test_large_response_is_compressed_in_redis(pair: list[AgentProcess], origin: Origin, redis: RedisServer) -> None:
    a, b = pair
    target = fresh()
    origin.body = b"all the same " * 10_000
    loaded(a, target)
    assert int(redis.cli("STRLEN", *keys(redis, target))) < 5_000
    assert get(b, target).body == origin.body


@pytest.mark.parametrize("wish", [{"url": ""}, {"prefix": ""}, {"host": HOST}, {"tag": "blue"}, {"service": "web"}, {"all": True}])
def test_purge_invalidates_the_redis_copy(pair: list[AgentProcess], origin: Origin, wish: dict[str, Any]) -> None:
    a, b = pair
    origin.headers = [("Cache-Tag", "blue, green")]
    target = fresh()
    loaded(a, target)
    if set(wish) & {"url", "prefix"}:
        wish = dict.fromkeys(wish, f"http://{HOST}{target}")
    before = a.metric("pilotfish_remote_cache_writes_total", tier="purge", outcome="done")
    a.post("/cache/purge", wish)
    wait_until(lambda: a.metric("pilotfish_remote_cache_writes_total", tier="purge", outcome="done") > before, "Redis to know")
    assert get(b, target).body == b"2 "
    wait_until(lambda: get(a, target).body == b"2 ", "the new one to be found")
    assert len(origin.asked(target)) == 2


@pytest.mark.parametrize("kind", ["url", "tag"])
def test_a_purge_reaches_another_agents_memory(redis: RedisServer, origin: Origin, kind: str) -> None:
    origin.headers = [("Cache-Tag", "red")]
    target = fresh()
    with AgentProcess(configured("a", origin, redis)) as a, AgentProcess(configured("b", origin, redis)) as b:
        assert get(with_tiers(b), target).body == b"1 "
        with_tiers(a).post("/cache/purge", {kind: f"http://{HOST}{target}" if kind == "url" else "red"})
        wait_until(lambda: get(b, target).body == b"2 ", "the purge to arrive")


def test_a_purge_from_the_log_voids_a_fill_in_flight(redis: RedisServer, origin: Origin) -> None:
    origin.headers = [("Cache-Tag", "amber")]
    witness, target = fresh(), fresh()
    with AgentProcess(configured("a", origin, redis)) as a, AgentProcess(configured("b", origin, redis)) as b:
        get(with_tiers(b), witness)
        origin.free.clear()
        in_flight = burst([b], target, 1)
        wait_until(lambda: origin.asked(target), "the fill to start")
        with_tiers(a).post("/cache/purge", {"tag": "amber"})
        wait_until(lambda: b.get("/cache")["services"]["web"]["purged"], "the purge to arrive")
        origin.free.set()
        assert in_flight.replies()[0][2] == b"1 "
        assert get(b, target).body == b"2 "


def test_killed_loader_is_replaced_after_lease_expiry(redis: RedisServer, origin: Origin) -> None:
    target = fresh()
    origin.free.clear()
    with AgentProcess(configured("c", origin, redis)) as a:
        with_tiers(a)
        b = with_tiers(AgentProcess(configured("d", origin, redis)).start())
        with burst([b], target, 1).alone():
            wait_until(lambda: len(origin.asked(target)) == 1, "it to be loaded")
            waits = burst([a], target, 5)
            b.kill()
            redis.cli("PEXPIRE", keys(redis, target)[0], "1")  # expire its ten-second lease
            wait_until(lambda: len(origin.asked(target)) == 2, "another to load it")
            origin.free.set()
            assert {(status, body) for status, _, body in waits.replies()} == {(200, b"2 ")}


def test_killed_loader_is_replaced_immediately_in_a_cluster(redis: RedisServer, origin: Origin) -> None:
    tiers = {"l2": {"nodes": [redis.address], "timeout": "2s"}}
    with SharedCacheMesh(origin.server, "a", "b", peers={"lease": "10m"}, tiers=tiers) as fleet:
        fleet.wait_for_all()
        for agent in fleet.agents.values():
            with_tiers(agent)
        target = next(target for _ in range(200) if fleet.owner("a", target := fresh()) == "a")
        origin.free.clear()
        with burst([fleet.agents["b"]], target, 1).alone():
            wait_until(lambda: len(origin.asked(target)) == 1, "b to load it")
            waits = burst([fleet.agents["a"]], target, 5)
            wait_until(lambda: fleet.agents["a"].metric("pilotfish_peer_cache_waiting") == 1, "a to wait")
            fleet.agents["b"].kill()
            wait_until(lambda: len(origin.asked(target)) == 2, "a to load it, long before any lease is over")
            origin.free.set()
            assert {(status, body) for status, _, body in waits.replies()} == {(200, b"2 ")}


def test_redis_outage_limits_upstream_concurrency_until_recovery(origin: Origin) -> None:
    with RedisServer() as redis, AgentProcess(configured("e", origin, redis, tiers_down_max=2)) as agent:
        loaded(with_tiers(agent), fresh())
        redis.kill()
        assert get(agent, fresh()).body == b"1 "
        origin.free.clear()
        before = len(origin.server.requests)
        targets = [fresh() for _ in range(6)]
        many = [burst([agent], target, 1) for target in targets]
        wait_until(lambda: agent.metric("pilotfish_remote_cache_upstream_waits_total") == 4, "four to wait")
        wait_until(lambda: len(origin.server.requests) - before == 2, "two to come to the upstream")
        origin.free.set()
        assert [replies[0][0] for replies in (each.replies() for each in many)] == [200] * 6
        redis.restart()
        stored = written(agent)
        wait_until(lambda: get(agent, fresh()).status == 200 and written(agent) > stored, "Redis to be used again")


def test_l3_hit_is_copied_to_l2(redis: RedisServer, origin: Origin) -> None:
    target = fresh()
    with RedisServer() as far, AgentProcess(configured("f", origin, redis, far)) as a:
        get(with_tiers(a), target)
        wait_until(lambda: a.metric("pilotfish_remote_cache_writes_total", tier="l3", outcome="stored") == 1, "both to have it")
        redis.cli("DEL", *keys(redis, target))
        with AgentProcess(configured("g", origin, redis, far)) as b:
            assert "pilotfish-l3; hit" in (get(with_tiers(b), target).header("Cache-Status") or "")
            wait_until(lambda: keys(redis, target), "a copy in the second")
    assert len(origin.asked(target)) == 1


def test_purge_reaches_l3_while_l2_is_down(redis: RedisServer, origin: Origin) -> None:
    target = fresh()
    with RedisServer() as near, RedisServer() as far, AgentProcess(configured("h", origin, near, far)) as a:
        get(with_tiers(a), target)
        wait_until(lambda: keys(far, target), "the third tier to have it")
        near.kill()
        a.post("/cache/purge", {"url": f"http://{HOST}{target}"})
        wait_until(lambda: far.cli("KEYS", "t3:t:*"), "the third tier to know")
        with AgentProcess(configured("i", origin, redis, far)) as b:
            assert get(with_tiers(b), target).body == b"2 "


@pytest.mark.parametrize("evicted", ["t2:t:*", "t2:p:*", "t2:[tp]:*"])
def test_a_purge_survives_eviction_of_its_bookkeeping(pair, redis, evicted):
    a, b = pair
    target, other = fresh(), fresh()
    loaded(a, target)
    loaded(a, other)
    a.post("/cache/purge", {"url": f"http://{HOST}{target}"})
    wait_until(lambda: redis.cli("KEYS", f"t2:t:*{target}}}"), "the purge stamp")
    redis.cli("DEL", *redis.cli("KEYS", evicted))
    later = fresh()
    loaded(a, later)  # recreates a lost ledger
    assert get(b, target).body == b"2 "
    assert get(b, later).body == b"1 "
    assert get(b, other).body == (b"1 " if evicted == "t2:t:*" else b"2 ")


def test_a_response_in_the_released_format_is_served_without_a_ledger(pair, redis):
    a, b = pair
    target = fresh()
    loaded(a, target)
    (key,) = keys(redis, target)
    with Redis(redis.host, redis.port) as client:
        version, payload = open_record(client.get(key))
        client.set(key, make_record(first("local", version.newest, version.origin), payload, compress=False))
        client.delete(*client.keys("t2:p:*"))
    assert get(b, target).body == b"1 "


@pytest.mark.slow
def test_a_purge_that_reaches_redis_late_also_clears_an_agent_that_started_meanwhile(redis: RedisServer) -> None:
    origin, target = Origin(), f"/late/{next(_numbers)}"
    with origin.server, SlowLink((redis.host, redis.port)) as link, AgentProcess(configured("a", origin, link)) as first:
        get(with_tiers(first), target)
        wait_until(lambda: stored_responses(redis, target), "the response in Redis")
        link.refuse()
        assert first.post("/cache/purge", {"url": f"http://{HOST}{target}", "wait": "1s"})["missing"] == ["tier l2"]
        with AgentProcess(configured("b", origin, redis)) as later:
            assert get(with_tiers(later), target).body == b"1 "
            link.accept()
            wait_until(lambda: get(later, target).body == b"2 ", "the purge to arrive")
