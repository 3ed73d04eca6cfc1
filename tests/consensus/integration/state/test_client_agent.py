"""An application beside an agent with `role: client`, while the voters fail."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from pilotfish import Sidecar, Unavailable
from tests.harness.consensus.group import BOUND_S
from tests.harness.consensus.partitioned_group import FaultableGroup
from tests.harness.state.group import state_json, state_request
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("consensus")]
VOTERS = ("a", "b", "c")


@pytest.fixture(scope="module")
def group():
    own = {"app": {"role": "client", "data": None}}
    with FaultableGroup(*VOTERS, "app", founders=VOTERS, own=own) as group:
        yield group


@pytest.fixture
def sidecar(group):
    group.leader(*VOTERS)
    wait_until(lambda: state_request(group, "app", "PUT", "/v1/kv/flag", b"on").status == 200, "the first write", BOUND_S)
    with Sidecar(group.agents["app"].addresses["api"][0], timeout_s=BOUND_S) as sidecar:
        yield sidecar


def test_reads_watches_and_waiters_outlast_a_frozen_leader(group, sidecar):
    leader = group.leader(*VOTERS)
    with ThreadPoolExecutor() as threads, sidecar.kv.watch("jobs/") as watch:
        held = sidecar.lock("l", ttl_s=BOUND_S).acquire()
        waiter = threads.submit(sidecar.lock("l", ttl_s=BOUND_S).acquire)
        wait_until(lambda: state_json(group, leader, "GET", "/v1/locks/l")["waiting"], "the waiter")
        group.pause(leader)
        try:
            assert state_request(group, "app", "GET", "/v1/kv/flag?timeout=30s").body == b"on", "one request, without the SDK's retries"
            sidecar.kv.put("jobs/1", "")
            held.release()
            assert waiter.result(BOUND_S).token > held.token
            assert next(iter(watch)).item.key == b"jobs/1"
        finally:
            group.resume(leader)


def test_handover_does_not_restart_a_ttl(group, sidecar):
    leader = group.leader(*VOTERS)
    successor = next(name for name in VOTERS if name != leader)
    began = time.monotonic()
    lease = sidecar.leases.grant(3600)
    wait_until(lambda: sidecar.leases.get(lease.id).left_s < 3598, "the lease to count down")
    group.agents[leader].post("/consensus/transfer", {"agent": successor})
    wait_until(lambda: group.leader(*VOTERS) != leader, "the handover", BOUND_S)
    sidecar.kv.put("flag", "on")
    assert 3600 - (time.monotonic() - began) <= sidecar.leases.get(lease.id).left_s < 3598


def test_without_a_majority_stale_reads_work_and_watches_say_so(group, sidecar):
    leader = group.leader(*VOTERS)
    survivor, other = (name for name in VOTERS if name != leader)
    group.wait_for_applied(group.status(leader)["commit"], survivor)
    wait_until(lambda: group.status(survivor)["staleness_s"] is not None, "the follower to know its age", BOUND_S)
    with sidecar.kv.watch("later/", max_outage_s=0.1) as watch:
        group.pause(leader), group.pause(other)
        try:
            for bound in (None, 3600):
                assert sidecar.kv.get("flag", consistency="stale", max_staleness_s=bound).text == "on"
            with pytest.raises(Unavailable, match="lost its leader"):
                next(iter(watch))
            assert state_json(group, "app", "GET", "/v1/kv/flag", status=503)["lasting"]
        finally:
            group.resume(leader), group.resume(other)
        sidecar.kv.put("later/1", "")
        wait_until(lambda: group.status("app")["ready"], "the leader", BOUND_S)
        assert next(iter(watch)).item.key == b"later/1"
