"""Objects that are hot on one agent are replicated to the others in advance."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import Mesh
from tests.harness.command import pilotfish
from tests.harness.proxy.client import RawClient
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("objects hot")
SPACES = {"catalogue": {"coherence": "ttl", "ttl": "10m"}}


@pytest.fixture(scope="module")
def mesh() -> Iterator[Mesh]:
    with RedisServer() as server:
        objects = {"namespaces": SPACES, "hot": {"rate": 20}}
        tiers = {"l2": {"nodes": [server.address], "timeout": "2s", "connect_timeout": "2s"}}
        with Mesh("a", "b", "c", objects=objects, tiers=tiers, api={"listen": "127.0.0.1:0"}) as running:
            running.wait_for(["a", "b", "c"], a="alive", b="alive", c="alive")
            for agent in running.agents.values():
                wait_until(lambda agent=agent: all(row["available"] for row in agent.get("/status")["tiers"]), "its tier")
            yield running


def api(agent: AgentProcess) -> str:
    return str(agent.addresses["api"][0])


def place(agent: AgentProcess) -> tuple[str, int]:
    host, _, port = api(agent).rpartition(":")
    return host, int(port)


def ask(agent: AgentProcess, method: str, target: str, body: bytes = b"") -> Any:
    with RawClient(place(agent)) as client:
        head = f"{method} {target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n"
        reply = client.send(head.encode() + body).reply()
        assert reply.status in (200, 201), reply.body
        return reply


def shown(agent: AgentProcess) -> dict[str, Any]:
    return dict(json.loads(ask(agent, "GET", "/v1/hot").body))


def row(agent: AgentProcess, key: str) -> dict[str, Any]:
    return next((each for each in shown(agent)["objects"] if each["key"] == key), {})


def read_often(agent: AgentProcess, key: str, times: int) -> None:
    with RawClient(place(agent)) as client:
        for _ in range(times):
            reply = client.send(f"GET /v1/objects/catalogue/{key} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()).reply()
            assert reply.status == 200


def test_hot_object_replicates_to_all_agents(mesh: Mesh) -> None:
    a, b, c = mesh.agents.values()
    ask(a, "PUT", "/v1/objects/catalogue/front", b"1")
    ask(a, "PUT", "/v1/objects/catalogue/cellar", b"1")

    def read_and_look() -> bool:
        read_often(a, "front", 200)
        return all(row(each, "front").get("held") for each in (b, c))

    wait_until(read_and_look, "the others to hold what is hot")
    assert row(b, "front")["here"] == 0.0
    assert row(b, "front")["agents"] == 1
    assert row(b, "cellar") == {}
    assert ask(b, "GET", "/v1/objects/catalogue/front").header("pilotfish-cache") == "l1"
    assert ask(b, "GET", "/v1/objects/catalogue/cellar").header("pilotfish-cache") == "l2"


def test_hot_object_is_refreshed_despite_a_long_ttl(mesh: Mesh) -> None:
    a, b, _ = mesh.agents.values()
    ask(a, "PUT", "/v1/objects/catalogue/front", b"2")

    def renewed() -> bool:
        read_often(a, "front", 100)
        return bool(ask(b, "GET", "/v1/objects/catalogue/front").body == b"2")

    wait_until(renewed, "the new value, ten minutes before the old one's time is over")


def test_hot_keys_reach_operators_and_the_slot_planner(mesh: Mesh) -> None:
    a = mesh.agents["a"]
    ask(a, "PUT", "/v1/objects/catalogue/front", b"3")

    def listed():
        read_often(a, "front", 200)
        output = pilotfish("objects", "hot", "--api", api(a)).stdout
        return "front" in output and "catalogue" in output and a.metric("pilotfish_object_hot") == 1

    wait_until(listed, "the command and the metric to show the hot object")
    for _ in range(30):  # every miss goes to Redis
        with RawClient(place(a)) as client:
            assert client.send(b"GET /v1/objects/catalogue/nowhere HTTP/1.1\r\nHost: localhost\r\n\r\n").reply().status == 404
    keys = shown(a)["keys"]
    assert max(keys, key=keys.__getitem__) == "pf:o:catalogue:{nowhere}"


@pytest.mark.slow
def test_hot_object_replicates_without_redis_after_an_owner_change() -> None:
    keys = [f"k{number}" for number in range(8)]
    objects = {"namespaces": SPACES, "hot": {"rate": 20}, "coherence": {"gossip": False}}

    def peers(name: str) -> dict[str, Any]:
        return {"peers": {"bind": f"{mesh.hosts[name]}:0", "timeout": "2s", "warm": {"enabled": False}}}

    mesh = Mesh("a", "b", "c", objects=objects, api={"listen": "127.0.0.1:0"}, each=peers)
    try:
        a = mesh.start("a")
        for key in keys:
            ask(a, "PUT", f"/v1/objects/catalogue/{key}", b"1")
        others = [mesh.start(name) for name in ("b", "c")]

        def read_and_look() -> bool:
            for key in keys:
                read_often(a, key, 50)
            return all(row(each, key).get("held") for each in others for key in keys)

        wait_until(read_and_look, "the others to hold what is hot")
        for key in keys:
            ask(others[0], "DELETE", f"/v1/objects/catalogue/{key}")
        kept = [key for key in keys if status(a, key) == 200]
        assert kept, "those that are at home elsewhere: no deletion is gossiped"

        def renewed() -> float:
            # A deletion reaches the key's owner asynchronously, so keys that `a` owns may still drop out.
            kept[:] = [key for key in kept if all(status(a, key) == 200 for _ in range(50))]
            assert kept
            return a.metric("pilotfish_object_hot_fetches_total", outcome="renewed")

        enough = renewed() + 3 * len(kept)
        wait_until(lambda: renewed() >= enough, "the first to renew what it has, and to tell of it")
        assert [status(others[0], key) for key in keys] == [404] * len(keys), "what was deleted is not brought back"
    finally:
        mesh.__exit__(None, None, None)


def status(agent: AgentProcess, key: str) -> int:
    with RawClient(place(agent)) as client:
        return client.send(f"GET /v1/objects/catalogue/{key} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()).reply().status
