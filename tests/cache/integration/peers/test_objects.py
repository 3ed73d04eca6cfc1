"""Objects shared between agents without Redis: a key's owner stores puts and grants fill leases."""

import itertools
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from tests.harness.proxy.client import RawClient, Reply
from tests.harness.proxy.upstream import Upstream
from tests.harness.redis.servers import RedisServer
from tests.harness.shared_cache.agents import SharedCacheMesh, with_tiers
from tests.harness.wait import wait_until

NAMES = ("a", "b", "c")
_numbers = itertools.count()


@pytest.fixture(scope="module")
def fleet() -> Iterator[SharedCacheMesh]:
    spaces = {"plain": {"ttl": "10m", "coherence": "ttl"}, "kept": {"ttl": "10m", "coherence": "invalidate"}}
    with Upstream() as upstream, SharedCacheMesh(upstream, *NAMES, api={"listen": "127.0.0.1:0"}, objects={"namespaces": spaces}) as fleet:
        fleet.wait_for_all()
        yield fleet


def call(fleet: SharedCacheMesh, name: str, method: str, target: str, body: bytes = b"", *fields: str) -> Reply:
    host, _, port = fleet.agents[name].addresses["api"][0].rpartition(":")
    with RawClient((host, int(port))) as client:
        lines = [f"{method} /v1/objects/{target} HTTP/1.1", "Host: 127.0.0.1", "Connection: close", f"Content-Length: {len(body)}", *fields]
        return client.send("\r\n".join(lines).encode() + b"\r\n\r\n" + body).reply(method)


def fresh(space: str = "plain") -> str:
    return f"{space}/key-{next(_numbers)}"


def layer(reply: Reply) -> str:
    return reply.header("Pilotfish-Cache") or ""


def met(fleet: SharedCacheMesh, name: str, target: str) -> bool:
    return call(fleet, name, "GET", target).status == 200


@pytest.mark.parametrize("space", ["plain", "kept"])
def test_put_is_readable_on_other_agents(fleet: SharedCacheMesh, space: str) -> None:
    for _ in range(4):  # covers different owners
        target = fresh(space)
        assert call(fleet, "a", "PUT", target, b"value").status in (200, 201, 204)
        for name in NAMES:
            wait_until(lambda name=name, target=target: met(fleet, name, target), "it to be there")
            assert call(fleet, name, "GET", target).body == b"value"
            assert layer(call(fleet, name, "GET", target)) == "l1"


def test_owner_does_not_resurrect_a_deleted_object(fleet: SharedCacheMesh) -> None:
    for _ in range(4):
        target = fresh("kept")
        call(fleet, "a", "PUT", target, b"value")
        wait_until(lambda target=target: met(fleet, "b", target), "it to be there")
        call(fleet, "b", "DELETE", target)
        wait_until(lambda target=target: not any(met(fleet, name, target) for name in NAMES), "it to be gone everywhere")


def test_newer_value_replaces_peer_copies(fleet: SharedCacheMesh) -> None:
    target = fresh("kept")
    call(fleet, "a", "PUT", target, b"old")
    for name in NAMES:
        wait_until(lambda name=name: met(fleet, name, target), "it to be there")
    call(fleet, "c", "PUT", target, b"new")
    wait_until(lambda: {call(fleet, name, "GET", target).body for name in NAMES} == {b"new"}, "all to have the new one")


def test_concurrent_misses_load_once(fleet: SharedCacheMesh) -> None:
    for _ in range(3):
        loaded_once(fleet, fresh())


def loaded_once(fleet: SharedCacheMesh, target: str) -> None:
    found: list[Reply] = []
    asking = [
        threading.Thread(target=lambda name=name: found.append(call(fleet, name, "GET", f"{target}?lease=10s&wait=10s")))
        for name in NAMES
        for _ in range(5)
    ]
    for thread in asking:
        thread.start()
    wait_until(lambda: found, "one of them to be told to load it")
    token = found[0].header("Pilotfish-Fill")
    assert found[0].status == 404 and token, "the one that is to load it"
    loader = next(name for name in NAMES if call(fleet, name, "PUT", target, b"loaded", f"Pilotfish-Fill: {token}").status < 300)
    for thread in asking:
        thread.join(60)
    assert sorted((reply.status, reply.body) for reply in found[1:]) == [(200, b"loaded")] * 14, loader


def test_failed_loader_hands_over(fleet: SharedCacheMesh) -> None:
    target = fresh()
    first = call(fleet, "a", "GET", f"{target}?lease=10s")
    token = first.header("Pilotfish-Fill")
    assert first.status == 404 and token
    assert not call(fleet, "b", "GET", f"{target}?lease=10s&wait=0s").header("Pilotfish-Fill")
    call(fleet, "a", "DELETE", f"{target}?fill={token}")
    wait_until(lambda: call(fleet, "b", "GET", f"{target}?lease=10s").header("Pilotfish-Fill"), "b to be given leave")


@pytest.mark.slow
def test_former_waiter_can_load_next_time(fleet: SharedCacheMesh) -> None:
    host, _, port = fleet.agents["c"].addresses["api"][0].rpartition(":")
    for _ in range(6):  # covers different owners
        target = fresh()
        token = call(fleet, "a", "GET", f"{target}?lease=60s").header("Pilotfish-Fill")
        with RawClient((host, int(port))) as waits:
            waits.send(f"GET /v1/objects/{target}?lease=60s&wait=30s HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode())
            wait_until(lambda: fleet.agents["c"].metric("pilotfish_object_waiting") == 1, "it to wait")
            call(fleet, "a", "PUT", f"{target}?ttl=1s", b"value", f"Pilotfish-Fill: {token}")
            assert waits.reply().body == b"value"
        wait_until(lambda target=target: not met(fleet, "c", target), "its time to be over")
        assert call(fleet, "c", "GET", f"{target}?lease=60s&wait=5s").header("Pilotfish-Fill")


def test_a_loader_whose_agent_is_killed_lets_the_next_try(fleet: SharedCacheMesh) -> None:
    """Runs last because it kills an agent."""
    targets = [fresh() for _ in range(6)]
    for target in targets:
        assert call(fleet, "c", "GET", f"{target}?lease=60s").header("Pilotfish-Fill")
    fleet.agents["c"].kill()
    for target in targets:
        wait_until(lambda target=target: leave(fleet, target), "somebody else to be given leave")


def leave(fleet: SharedCacheMesh, target: str) -> Any:
    return call(fleet, "a", "GET", f"{target}?lease=10s").header("Pilotfish-Fill")


def l2(redis: RedisServer) -> dict[str, Any]:
    return {"l2": {"nodes": [redis.address], "timeout": "2s"}}


@pytest.mark.slow
def test_peer_hit_after_a_redis_miss_releases_the_lease() -> None:
    more: dict[str, Any] = {"api": {"listen": "127.0.0.1:0"}, "objects": {"namespaces": {"plain": {"coherence": "ttl"}}}}
    with RedisServer() as redis, Upstream() as upstream, SharedCacheMesh(upstream, "a", "b", tiers=l2(redis), **more) as fleet:
        fleet.wait_for_all()
        for agent in fleet.agents.values():
            with_tiers(agent)
        targets = [fresh() for _ in range(8)]
        for target in targets:
            call(fleet, "a", "PUT", f"{target}?ttl=3s", b"value")
        redis.cli("FLUSHALL")
        found = [target for target in targets if layer(call(fleet, "b", "GET", f"{target}?lease=60s")) == "peer"]
        assert found, "those that are at home where they were put"
        for target in found:
            wait_until(lambda target=target: not met(fleet, "b", target), "its time to be over")
            assert call(fleet, "b", "GET", f"{target}?lease=60s&wait=5s").header("Pilotfish-Fill")
