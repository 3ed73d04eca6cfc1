"""Object caches on real agents and Redis: layers, write-behind, kills, fill leases and operator views."""

import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from agent.app.reference import sample_names
from agent.cache.redis.cluster.slots import SLOTS, key_slot
from agent.cli import main as cli
from agent.cli.commands.status import lines
from agent.features.objects.coherence_metrics import METRICS as COHERENCE
from agent.features.objects.metrics import METRICS
from pilotfish import OCTETS, Sidecar
from tests.harness.objects.agents import ObjectAgent, fleet, settings
from tests.harness.redis.servers import RedisCluster, RedisServer
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("objects")


@pytest.fixture(scope="module")
def server() -> Iterator[RedisServer]:
    with RedisServer() as running:
        yield running


@pytest.fixture(scope="module")
def agents(server: RedisServer) -> Iterator[list[ObjectAgent]]:
    """Two of one region and one of another."""
    with fleet(server, "a", "b", "far@us") as running:
        for agent in running:
            wait_until(lambda agent=agent: all(row["available"] for row in agent.get("/status")["tiers"]), "its tiers")
        yield running


def test_reads_promote_objects_to_nearer_tiers(agents: list[ObjectAgent]) -> None:
    a, b, far = agents
    assert a.put("through/k", b"value")["stored"] == ["l1", "l2", "l3"]
    assert a.read("through/k") == ("l1", b"value")
    assert [b.read("through/k") for _ in range(2)] == [("l2", b"value"), ("l1", b"value")]
    assert [far.read("through/k") for _ in range(2)] == [("l3", b"value"), ("l1", b"value")]
    assert a.read("through/none") == ("miss", None)
    a.ask("DELETE", "/v1/objects/through/k")
    assert a.read("through/k") == ("miss", None)


def test_remote_writes_become_visible(agents: list[ObjectAgent]) -> None:
    a, b, _ = agents
    for number in range(5):
        a.put("held/k", b"%d" % number)
        wait_until(lambda number=number: b.read("held/k")[1] == b"%d" % number, "the new value")
    wait_until(lambda: b.read("held/k") == ("l1", b"4"), "it to be kept")


def test_only_one_process_loads(agents: list[ObjectAgent]) -> None:
    """A hundred callers through two agents: one load."""
    loads: list[int] = []
    gate = threading.Barrier(100)

    def load() -> str:
        loads.append(1)
        return "loaded"

    with Sidecar(agents[0].api) as one, Sidecar(agents[1].api) as other:
        spaces = [sidecar.objects.namespace("through") for sidecar in (one, other)]

        def call(number: int) -> object:
            gate.wait(60)
            return spaces[number % 2].get_or_load("stampede", load, wait_s=20)

        with ThreadPoolExecutor(100) as pool:
            assert set(pool.map(call, range(100))) == {"loaded"}
    assert len(loads) == 1


def test_a_loader_that_dies_is_replaced_when_its_lease_is_over(agents: list[ObjectAgent]) -> None:
    a, b, _ = agents
    assert a.ask("GET", "/v1/objects/through/dies?lease=300ms").header("pilotfish-fill")
    second = b.ask("GET", "/v1/objects/through/dies?lease=10s&wait=20s")
    token = second.header("pilotfish-fill")
    assert second.status == 404 and token
    assert b.ask("PUT", "/v1/objects/through/dies", b"v", f"Pilotfish-Fill: {token}").status == 200
    assert a.read("through/dies")[1] == b"v"


def test_killed_agent_loads_are_taken_over_before_lease_expiry(server: RedisServer, agents: list[ObjectAgent]) -> None:
    with fleet(server, "loads") as (loader,):
        wait_until(lambda: loader.get("/status")["tiers"][0]["writable"], "its tier")
        assert loader.ask("GET", "/v1/objects/through/orphan?lease=10m").header("pilotfish-fill")
        loader.kill()
    second = agents[1].ask("GET", "/v1/objects/through/orphan?lease=10m&wait=1m")
    assert second.header("pilotfish-fill")


def test_compare_and_set_by_two_agents_at_once_has_one_winner(agents: list[ObjectAgent]) -> None:
    with ThreadPoolExecutor(8) as pool:
        won = list(
            pool.map(
                lambda number: agents[number % 2].ask("PUT", "/v1/objects/through/cas", b"%d" % number, "If-None-Match: *").status, range(8)
            )
        )
    assert sorted(won) == [200] + [412] * 7


def test_tag_purge_reaches_all_agents(agents: list[ObjectAgent]) -> None:
    a, b, far = agents
    for agent, key in ((a, "x"), (b, "y")):
        agent.ask("PUT", f"/v1/objects/held/tagged-{key}?tags=red", b"v")
    assert far.read("held/tagged-x")[1] == b"v"
    assert a.ask("DELETE", "/v1/objects/held?tag=red").status == 200
    for agent in agents:
        wait_until(lambda agent=agent: agent.read("held/tagged-x")[1] is None and agent.read("held/tagged-y")[1] is None, "the purge")


def test_related_user_objects_are_prefetched(server: RedisServer, agents: list[ObjectAgent]) -> None:
    with fleet(server, "ahead", ahead={"fetch_price": "0s"}) as (agent,):
        wait_until(lambda: agent.get("/status")["tiers"][0]["available"], "its tier")
        for number in range(200):  # one user in sixteen is sampled
            for kind in ("profile", "cart"):
                agents[0].put(f"through/{kind}:u{number}", b"v")
        users = iter(range(200))

        def next_user() -> str | None:
            user = next(users)
            agent.read(f"through/profile:u{user}")
            found = agent.get("/prefetch")["objects:"]
            layer = agent.read(f"through/cart:u{user}")[0]
            return layer if found["fetched"] else None

        wait_until(lambda: next_user() == "l1", "a cart to be fetched ahead")
        assert agent.metric("pilotfish_prefetch_fetches_total", service="objects:", outcome="used") >= 1


def test_object_cache_is_visible_to_operators(agents: list[ObjectAgent]) -> None:
    a = agents[0]
    a.put("through/seen", b"value")
    for _ in range(64):  # of which one is measured
        a.read("through/seen")
    assert a.metric("pilotfish_object_reads_total", namespace="through", data_type="generic", layer="l1") >= 1
    assert a.metric("pilotfish_object_writes_total", namespace="through", data_type="generic") >= 1
    text = a.call("/metrics")[1].decode()
    names = {
        line.split("{")[0].split(" ")[0].removesuffix("_created") for line in text.splitlines() if line.startswith("pilotfish_object_")
    }
    known = {sample for name in METRICS.keys() - COHERENCE.keys() for sample in sample_names(name)}
    assert known <= names <= known | {sample for name in COHERENCE for sample in sample_names(name)}
    row = a.get("/status")["objects"]
    assert row["entries"] > 0 and row["reads"]["l1"] >= 1 and row["writes_lost"] == 0
    told = lines({"status": a.get("/status"), "cache": a.get("/cache"), "clusters": []})
    assert any(line.startswith("  objects: ") for line in told)


def test_the_command_line(agents: list[ObjectAgent], capfd: pytest.CaptureFixture[str]) -> None:
    def pilotfish(*words: str, code: int = 0) -> tuple[str, str]:
        assert cli.main(["objects", *words, "--api", agents[0].api]) == code
        return capfd.readouterr()

    assert pilotfish("put", "through", "a/b c", "value", "--ttl", "5m", "--tags", "cli")[0].rstrip().endswith("in l1, l2, l3")
    value, known = pilotfish("get", "through", "a/b c")
    assert value == "value" and known.startswith("cache l1, age 0, ")
    table = pilotfish("status")[0]
    assert "through" in table and "l2: healthy" in table
    assert json.loads(pilotfish("status", "--json")[0])["entries"] > 0
    assert "purged; 1 " in pilotfish("purge", "through", "--tag", "cli")[0]
    pilotfish("delete", "through", "a/b c")
    assert "not_found" in pilotfish("get", "through", "a/b c", code=1)[1]


def test_shutdown_flushes_write_behind(server: RedisServer, agents: list[ObjectAgent]) -> None:
    with ObjectAgent(settings(server, "drained", behind_delay="10m")) as agent:
        for number in range(50):
            assert agent.put(f"behind/drained-{number}", b"v")["stored"] == ["l1"]
        assert agent.metric("pilotfish_object_queued", tier="l2") == 50
        assert agent.stop() == 0
    assert [agents[1].read(f"behind/drained-{number}")[1] for number in (0, 25, 49)] == [b"v"] * 3


@pytest.mark.slow
def test_a_kill_loses_what_was_written_within_the_window_and_no_more(server: RedisServer, agents: list[ObjectAgent]) -> None:
    with ObjectAgent(settings(server, "killed", behind_delay="20ms")) as agent:
        kept = 0
        for _ in range(10):
            for _ in range(20):
                agent.put(f"behind/killed-{kept}", b"v")
                kept += 1
            wait_until(lambda: agent.metric("pilotfish_object_queued_oldest_seconds", tier="l2") == 0.0, "the queue to be empty")
        for number in range(20):
            agent.put(f"behind/killed-{kept + number}", b"v")
        agent.kill()
    found = [agents[1].read(f"behind/killed-{number}")[1] for number in range(kept)]
    assert found == [b"v"] * kept  # the last twenty may or may not survive


def test_agent_serves_while_redis_hangs_and_flushes_later(server: RedisServer, agents: list[ObjectAgent]) -> None:
    a, b, _ = agents
    a.put("through/hang", b"before")
    server.pause()
    try:
        done = a.put("through/hang", b"during")
        assert done["stored"] == ["l1"] and "l2 timeout" in done["degraded"]
        assert a.read("through/hang") == ("l1", b"during")
        wait_until(lambda: not any(row["writable"] for row in a.get("/status")["tiers"]), "the breakers to open")
        for number in range(20):
            assert a.put(f"through/hang-{number}", b"v")["degraded"]
        assert a.get("/status")["objects"]["queued"] >= 21
    finally:
        server.resume()
    wait_until(lambda: a.get("/status")["objects"]["queued"] == 0, "the queue to be written")
    assert a.get("/status")["objects"]["writes_lost"] == 0
    wait_until(lambda: all(row["available"] for row in b.get("/status")["tiers"]), "the other's tiers")
    wait_until(lambda: b.read("through/hang-7")[1] == b"v" and b.read("through/hang")[1] == b"during", "what was written meanwhile")


def test_unconfigured_redis_is_not_imported() -> None:
    script = "import sys, agent.features.objects.feature\nprint({'redis', 'hiredis'} & set(sys.modules))"
    assert subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.strip() == "set()"
    with ObjectAgent(settings(None, "alone")) as agent:
        assert agent.put("through/k", b"v")["stored"] == ["l1"]
        assert agent.read("through/k") == ("l1", b"v")


@pytest.mark.slow
def test_writes_behind_to_one_node_do_not_wait_for_another_that_is_down() -> None:
    with RedisCluster(replicas=0, cluster_require_full_coverage="no") as cluster:
        config = settings(None, "a")
        config["tiers"] = {"l2": {"mode": "cluster", "nodes": cluster.addresses}}
        with ObjectAgent(config) as agent, Sidecar(agent.api) as sidecar:
            wait_until(lambda: agent.get("/status")["tiers"][0]["available"], "its tier")
            behind = sidecar.objects.namespace("behind", OCTETS)
            cluster.nodes[0].kill()
            keys = [b"%d" % number for number in range(600)]  # more than a batch of them cannot be written
            served = [key for key in keys if key_slot(key) >= SLOTS // 3]
            behind.put_many(dict.fromkeys(keys, b"v"))
            wait_until(
                lambda: sum(len(node.cli("KEYS", "pf:o:behind:*")) for node in cluster.nodes[1:]) == len(served), "the others' share"
            )


@pytest.mark.slow
def test_a_namespace_whose_purge_log_is_down_misses_while_others_work() -> None:
    with RedisCluster(replicas=0, cluster_require_full_coverage="no") as cluster:

        def survives(hash_tag: str) -> bool:
            return key_slot(hash_tag.encode()) >= SLOTS // 3

        names = [f"space{number}" for number in range(99)]
        cut_off = next(name for name in names if not survives(name))
        intact = next(name for name in names if all(map(survives, (name, f"{name}:", f"{name}:,", f"{name}:t"))))
        key = next(filter(survives, map(str, range(99))))
        tier = {"mode": "cluster", "nodes": cluster.addresses, "timeout": "5s"}
        config = {**settings(None, "a"), "tiers": {"l2": tier}}
        with ObjectAgent(config) as a, ObjectAgent({**config, "agent": {"id": "b", "region": "eu"}}) as b:
            for agent in (a, b):
                wait_until(lambda agent=agent: agent.get("/status")["tiers"][0]["available"], "its tier")
            for name in (cut_off, intact):
                a.put(f"{name}/{key}?tags=t", b"value")
                wait_until(lambda name=name: b.read(f"{name}/{key}")[0] == "l1", "a copy in memory")
            cluster.nodes[0].kill()
            wait_until(lambda: b.read(f"{cut_off}/{key}") == ("miss", None), "the horizon to pass")
            assert b.read(f"{intact}/{key}")[1] == b"value"
            assert a.ask("DELETE", f"/v1/objects/{cut_off}?tag=t").header("pilotfish-degraded")
            assert a.ask("DELETE", f"/v1/objects/{intact}?tag=t").header("pilotfish-degraded") is None
            wait_until(lambda: b.read(f"{intact}/{key}") == ("miss", None), "the purge to be heard of")
