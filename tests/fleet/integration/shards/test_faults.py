"""Exclusive shards on real processes, with a paused owner and a killed coordinator leader."""

import signal

import pytest

from tests.harness.coordinator.processes import CoordinatorProcess, Coordinators
from tests.harness.coordinator.shards import ShardFleet, Traffic, overlaps
from tests.harness.proxy.client import RawClient
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("shards_faults")


@pytest.mark.slow
def test_no_key_has_two_owners_when_one_hangs_and_the_leader_is_killed() -> None:
    names = ("web-1", "web-2", "web-3")
    with Coordinators("a", "b", "c") as heads:
        chief = heads.leader_name()
        with ShardFleet(list(heads.agents.values()), "exclusive", interval="600s", hold="60s") as fleet:
            fleet.start(*names, "front-1")
            fleet.settled(*names)
            with Traffic([fleet.agents["front-1"].egress], clients=6, post_share=0.0, takes_s=0.02) as traffic:
                wait_until(lambda: len(traffic.answered) > 100, "traffic")
                fleet.agents["web-2"].signal(signal.SIGSTOP)
                try:
                    fleet.settled("web-1", "web-3")
                finally:
                    fleet.agents["web-2"].signal(signal.SIGCONT)
                fleet.settled(*names)
                heads.agents[chief].kill()
                heads.leader_name()
                fleet.agents["web-1"].kill()  # nobody but the new leader can give its shards to others
                fleet.settled("web-2", "web-3")
                seen = len(traffic.answered)
                wait_until(lambda: len(traffic.answered) > seen + 100, "traffic after it")
            assert traffic.failed == []
            assert overlaps(fleet.owners.values()) == []
            generations: dict[str, int] = {}
            for _, path, shard in sorted(
                (began, path, shard) for owner in fleet.owners.values() for path, began, _, shard in owner.answered()
            ):
                generation = int(shard.rpartition("=")[2])
                assert generation >= generations.get(path, 0), path
                generations[path] = generation


@pytest.mark.slow
def test_only_idempotent_requests_are_resent_when_the_owners_lease_ends():
    with CoordinatorProcess({}) as head, ShardFleet([head], "exclusive", hold="60s") as fleet:
        fleet.start("web-1", "front-1")
        fleet.settled("web-1")
        egress = fleet.agents["front-1"].egress
        with RawClient(egress) as reader, RawClient(egress) as writer:
            wait_until(lambda: reader.get("/carts/1").status == 200, "the owner to serve")
            for client, method in ((reader, b"GET"), (writer, b"POST")):
                client.send(method + b" /carts/1 HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\nX-Takes-S: 7\r\n\r\n")
            head.signal(signal.SIGSTOP)
            try:
                assert writer.reply("POST").header("x-pilotfish-reason") == "SE"
            finally:
                head.signal(signal.SIGCONT)
            assert reader.reply("GET").status == 200
