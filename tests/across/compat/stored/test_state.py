"""Replicated state in a snapshot, and in the write-ahead log behind it."""

import pytest

from pilotfish import Sidecar
from tests.across.compat.builds import CURRENT, Agent, group_configs
from tests.across.compat.stored.fixtures import each_release
from tests.across.compat.test_upgrade import leader, post
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


def contents(sidecar):
    items = [[item.key.decode(), item.value.hex(), item.version, item.mod_revision] for item in sidecar.kv.scan("")]
    return {"items": items, "counter": sidecar.counter("total").get()}


def record(release, folder):
    (config,) = group_configs(folder, 1)
    with Agent(release, config) as old, Sidecar(old.api, timeout_s=60) as sidecar:
        leader(old)
        if release.version == "0.1.0":  # later ones reserve this prefix
            sidecar.kv.put("pilotfish/flags", "on")
        for stage in ("snapshot", "wal"):
            for number in range(100):
                sidecar.kv.put(f"data/{stage}/{number}", bytes(range(number)) * 20)
            sidecar.kv.delete(f"data/{stage}/7")
            sidecar.kv.put("data/snapshot/8", stage)
            post(old, f"/v1/locks/{stage}", b'{"ttl": "10m"}')
            post(old, "/v1/counters/total", b'{"add": 1}', **{"Idempotency-Key": stage})
            if stage == "snapshot":
                old.post("/consensus/snapshot")
                wait_until(lambda: old.get("/consensus").get("snapshot_bytes", 0) > 90_000, "the snapshot")
        stored = contents(sidecar)
        old.kill()
    return stored


@each_release("state")
def test_keys_and_counters_survive(saved):
    folder, stored = saved.scenario("state")
    assert len(stored["items"]) >= 198
    (config,) = group_configs(folder, 1)
    with Agent(CURRENT, config) as agent, Sidecar(agent.api, timeout_s=60) as sidecar:
        leader(agent)
        assert contents(sidecar) == stored
        last_key, last_value, *_ = stored["items"][-1]
        assert sidecar.kv.cas(last_key, "changed", expect=bytes.fromhex(last_value))
        assert sidecar.counter("total").add(1) == 3
