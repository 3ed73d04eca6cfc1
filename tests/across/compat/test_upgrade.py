"""Run the last release beside the working tree: stored data, a rolling upgrade and the released SDK. Run by `make compat`."""

import itertools
import json
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from pilotfish import OCTETS, Sidecar, SidecarError
from tests.across.compat.builds import CURRENT, Agent, group_configs
from tests.harness.access import send, token
from tests.harness.net.addresses import loopback_address
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


def leader(*agents):
    def agreed():
        names = {status.get("ready") and status.get("leader_name") for status in (agent.get("/consensus") for agent in agents)}
        return len(names) == 1 and names.pop()

    return wait_until(agreed, "all members to agree on a leader")


def transfer_leadership(target, agents):
    name = target.config["agent"]["id"]

    def transferred():
        target.call("/consensus/transfer", {"agent": name})
        return leader(*agents) == name

    wait_until(transferred, f"{name} to lead")


def post(agent, path, body, **headers):
    urlopen(Request(f"http://{agent.api}{path}", body, {"Content-Type": "application/json", **headers}), timeout=60).close()


def test_a_released_leader_replicates_lease_owners(release, tmp_path):
    first, *rest = group_configs(tmp_path, 3)
    grants = {name: [{"resource": "state", "prefix": name, "allow": "write"}] for name in ("game", "shop")}
    access = {"anonymous": "operator", "tokens": [token(name) for name in grants], "grants": grants}
    with Agent(release, first) as old, ExitStack() as stack:
        origin, other = (stack.enter_context(Agent(CURRENT, {**config, "access": access})) for config in rest)
        transfer_leadership(old, [old, origin, other])
        for agent in (old, origin):
            lease = json.loads(send(agent, "game", "POST /v1/leases", {"ttl": "1h"})[1])["lease"]
            assert send(agent, "game", "POST /v1/locks/game", {"lease": lease})[0] == 200
            assert [send(other, name, f"DELETE /v1/leases/{lease}")[0] for name in ("shop", "game")] == [403, 200]


def test_snapshot_and_wal_survive_upgrade(release, tmp_path):
    (config,) = group_configs(tmp_path, 1)
    stages = ("snapshot", "wal")

    def increment(agent, stage):
        post(agent, "/v1/counters/total", b'{"add": 1}', **{"Idempotency-Key": stage})

    def state(client):
        return list(client.kv.scan("data/")), [client.lock(stage).holder().token for stage in stages], client.counter("total").get()

    with Agent(release, config) as old, Sidecar(old.api, timeout_s=60) as client:
        leader(old)
        for stage in stages:
            for number in range(100):
                client.kv.put(f"data/{stage}/{number}", random.Random(number).randbytes(number * 20))
            client.kv.delete(f"data/{stage}/7")
            client.kv.put("data/snapshot/8", stage)
            post(old, f"/v1/locks/{stage}", b'{"ttl": "10m"}')
            increment(old, stage)
            if stage == "snapshot":
                old.post("/consensus/snapshot")
                wait_until(lambda: old.get("/consensus").get("snapshot_bytes", 0) > 90_000, "the snapshot")
        before = state(client)
        old.kill()
    assert (len(before[0]), before[2]) == (198, 2)
    with Agent(CURRENT, config) as new, Sidecar(new.api, timeout_s=60) as client:
        leader(new)
        for stage in stages:
            increment(new, stage)  # a replay, which the stored idempotency key suppresses
        assert state(client) == before


def test_rolling_upgrade_loses_no_write(release, tmp_path):
    configs = group_configs(tmp_path, 3)
    acknowledged, numbers, done = [], itertools.count(), threading.Event()

    def write(address):
        with Sidecar(address, timeout_s=2) as client:
            while not done.wait(0.02):
                key = f"data/{next(numbers)}".encode()
                with suppress(SidecarError):
                    client.kv.put(key, key)
                    acknowledged.append(key)

    def wait_for_writes():
        goal = len(acknowledged) + 30
        wait_until(lambda: len(acknowledged) >= goal, "more acknowledged writes")

    with ExitStack() as stack:
        agents = [stack.enter_context(Agent(release, config)) for config in configs]
        leader(*agents)
        pool = stack.enter_context(ThreadPoolExecutor(3))
        stack.callback(done.set)
        writers = [pool.submit(write, agent.api) for agent in agents]
        wait_for_writes()
        for index, config in enumerate(configs):
            assert agents[index].stop() == 0
            agents[index] = stack.enter_context(Agent(CURRENT, config))
            for target in (agents[-1], agents[index]):  # each version leads the other
                transfer_leadership(target, agents)
                wait_for_writes()
        done.set()
        for writer in writers:
            writer.result()
        for agent in agents:
            with Sidecar(agent.api, timeout_s=60) as client:
                assert set(acknowledged) <= {item.key for item in client.kv.scan("data/") if item.value == item.key}


@pytest.mark.parametrize("direction", [1, -1], ids=["release-writes", "release-reads"])
def test_redis_objects_are_shared(release, direction):
    with ExitStack() as stack:
        redis = stack.enter_context(RedisServer())
        shared = {"objects": {}, "tiers": {"l2": {"mode": "standalone", "nodes": [redis.address], "timeout": "5s"}}}

        def namespace(name, build):
            agent = stack.enter_context(Agent(build, {**shared, "agent": {"id": name}, "api": {"listen": f"{loopback_address()}:15030"}}))
            objects = stack.enter_context(Sidecar(agent.api, timeout_s=60)).objects.namespace("shared", OCTETS)
            wait_until(lambda: "l2" in objects.put(name, b"").stored, "Redis to accept writes")
            return objects

        writer, reader = [namespace("old", release), namespace("new", CURRENT)][::direction]
        for size in range(0, 5000, 100):  # large values are compressed
            key, value = f"{{{size}}}/key", b"\xff\x00ab" * size
            version = writer.put(key, value, tags=["batch"]).version
            found = reader.get(key)
            assert (found.value, found.version) == (value, version)
        assert "l2" in writer.put("purged", b"x", tags=["batch"]).stored
        writer.purge("batch")
        wait_until(lambda: reader.get("purged") is None, "the purge to reach the other version")


@pytest.mark.parametrize("direction", [1, -1], ids=["released-sdk", "released-agent"])
def test_sdk_works_across_versions(release, direction, tmp_path):
    sdk, server = [release, CURRENT][::direction]
    with Agent(server, group_configs(tmp_path, 1)[0]) as agent:
        leader(agent)
        assert sdk.run(Path(__file__).with_name("released_app.py"), agent.api, agent.addresses["admin"]) == "ok\n"
