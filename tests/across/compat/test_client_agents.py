"""Agents with `role: client` work with voters of another version, in both directions."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from pilotfish import Sidecar
from tests.across.compat.builds import CURRENT, Agent, group_configs
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("released", ["voter", "client"])
def test_client_agent_reads_waits_and_watches(release, released, tmp_path):
    voter_config, client_config = group_configs(tmp_path, 2)
    voter_config["consensus"] |= {"bootstrap": ["member-0"], "voters": 1}
    client_config["consensus"] = {"bind": client_config["consensus"]["bind"], "role": "client"}
    voter_build, client_build = (release, CURRENT) if released == "voter" else (CURRENT, release)
    with (
        Agent(voter_build, voter_config) as voter,
        Agent(client_build, client_config) as client,
        Sidecar(client.api, timeout_s=BOUND_S) as sidecar,
        ThreadPoolExecutor() as threads,
    ):
        sidecar.kv.put("k", b"\xff")
        assert sidecar.kv.get("k").value == sidecar.kv.get("k", consistency="stale").value == b"\xff"

        with sidecar.kv.watch("k") as watch:
            sidecar.kv.put("k", b"\xfe")
            sidecar.kv.delete("k")
            events = iter(watch)
            assert (next(events).item.value, next(events).kind) == (b"\xfe", "delete")

        held = sidecar.lock("l", ttl_s=BOUND_S).acquire()
        waiter = threads.submit(sidecar.lock("l", ttl_s=BOUND_S).acquire)
        wait_until(lambda: client.metric("pilotfish_state_waiting"), "the waiter")
        held.release()
        assert waiter.result(BOUND_S).token > held.token

        leaders = sidecar.election("e").observe()
        assert next(leaders) is None
        sidecar.election("e", ttl_s=BOUND_S).campaign("here")
        assert next(leaders).value == "here"

        parties = [threads.submit(sidecar.barrier("b", 2, ttl_s=BOUND_S).enter) for _ in range(2)]
        assert len({party.result(BOUND_S) for party in parties}) == 1
        assert voter.get("/consensus")["ready"]
