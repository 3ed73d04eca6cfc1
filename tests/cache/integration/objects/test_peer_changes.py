"""With consensus and no Redis, a conditional put has one winner while agents join, stop, crash and are cut off."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from pilotfish import Sidecar
from pilotfish.errors import CompareFailed
from tests.harness.consensus.partitioned_group import API_PORT, MISSING
from tests.harness.objects.peer_fleet import PartitionedPeerFleet, PeerFleet
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("objects peers")]
needs_namespaces = pytest.mark.skipif(bool(MISSING), reason=MISSING)


def names(prefix):
    """Objects of every owner, with and without invalidations."""
    return [f"{namespace}/{prefix}-{number}" for namespace in ("rows", "assets") for number in range(10)]


@needs_namespaces
def test_only_the_majority_of_a_partition_decides():
    with PartitionedPeerFleet("a", "b", "c") as fleet:
        fleet.wait_for("a", "b", "c")
        assert fleet.decided("c", names("before")) == {200}
        fleet.split(("a", "b"), ("c",))
        assert fleet.claim("c", names("undetected")) == {503}
        fleet.wait_for("a", "b")
        fleet.wait_for("c")
        assert fleet.claim("c", names("during")) == {503}
        assert fleet.decided("a", names("during")) == {200}
        assert fleet.decided("a", names("before")) == {412}
        assert fleet.put("c", "rows/plain").status_code == 200
        assert fleet.client.get(fleet.url("c", "rows/plain")).text == "c"
        fleet.heal()
        fleet.wait_for("a", "b", "c")
        assert fleet.decided("c", names("during")) == {412}


def test_claims_and_values_survive_a_rolling_update():
    with PeerFleet("a", "b", "c") as fleet:
        fleet.wait_for("a", "b", "c")
        assert fleet.decided("a", names("claimed")) == {200}
        assert {fleet.put("a", target).status_code for target in names("written")} == {200}
        for name in "abc":
            assert fleet.agents[name].stop() == 0
            fleet.start(name)
            fleet.wait_for("a", "b", "c")
        assert fleet.decided("c", names("claimed") + names("written")) == {412}
        assert fleet.decided("c", names("free")) == {200}


def test_a_handover_evicts_nothing():
    def fill(name, prefix, count):
        targets = [f"assets/{prefix}-{number}" for number in range(count)]
        assert {fleet.client.put(fleet.url(name, target), content=bytes(200_000)).status_code for target in targets} == {200}
        return targets

    with PeerFleet("a") as fleet:
        fill("a", "cold", 300)
        fleet.start("b")
        fleet.wait_for("a", "b")
        own = fill("b", "own", 150)
        assert fleet.agents["a"].stop() == 0
        assert {fleet.client.get(fleet.url("b", target)).status_code for target in own} == {200}


def test_claims_survive_a_crash_and_a_restart():
    with PeerFleet("a", "b", "c") as fleet:
        fleet.wait_for("a", "b", "c")
        assert fleet.decided("c", names("first")) == {200}
        fleet.agents["c"].kill()
        fleet.start("c")
        assert fleet.decided("c", names("first")) == {412}
        assert fleet.decided("c", names("second")) == {200}
        fleet.agents["c"].kill()
        assert fleet.decided("a", names("second")) == {412}
        assert fleet.decided("a", names("free")) == {200}


def test_a_rolling_update_fails_no_increment_and_loses_none():
    keys = [f"counter-{number}" for number in range(6)]
    stopping = threading.Event()
    done = dict.fromkeys("ab", 0)

    def increment(name):
        with Sidecar(f"{fleet.hosts[name]}:{API_PORT}", timeout_s=60) as sidecar:
            counters = sidecar.objects.namespace("rows")
            while not stopping.is_set():
                done[name] += _try_increment(counters, keys[done[name] % len(keys)])

    def progress():
        before = dict(done)
        wait_until(lambda: any(each.done() for each in writers) or all(done[name] > before[name] + 12 for name in done), "increments")

    with PeerFleet("a", "b", "c") as fleet, ThreadPoolExecutor() as pool:
        fleet.wait_for("a", "b", "c")
        writers = [pool.submit(increment, name) for name in done]
        try:
            for old, new in ("cd", "de"):
                progress()
                fleet.start(new)
                progress()
                assert fleet.agents[old].stop() == 0
            progress()
        finally:
            stopping.set()
        for writer in writers:
            writer.result()

        def total():
            replies = [fleet.client.get(fleet.url("a", f"rows/{key}")) for key in keys]
            return sum(reply.json() for reply in replies if reply.status_code == 200)

        assert fleet.decided("a", [f"rows/{key}" for key in keys]) == {412}
        assert total() == sum(done.values())


def _try_increment(counters, key):
    found = counters.get(key)
    try:
        if found is None:
            counters.put(key, 1, if_absent=True)
        else:
            counters.put(key, found.value + 1, if_version=found.version)
    except CompareFailed:
        return False
    return True
