"""Application voters beside the coordinators' consensus group."""

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import clustered
from tests.harness.cluster.serf import PORT, loopback_address
from tests.harness.coordinator.processes import with_ports
from tests.harness.wait import wait_until


@pytest.mark.slow
def test_founders_of_another_group_refuse_to_join_the_coordinators():
    seed = loopback_address()

    def voter(name, host, group="main", **more):
        consensus = {"bind": f"{host}:0", "group": group, "memory": True, "voters": 1, "bootstrap": [name], "timing": {"settle": "100ms"}}
        return AgentProcess(clustered(name, host, [f"{seed}:{PORT}"], consensus=consensus, api={"listen": "127.0.0.1:0"}, **more))

    with voter("head", seed, coordinator=with_ports({"agents": {"bind": f"{seed}:0"}})) as head:
        wait_until(lambda: head.get("/consensus")["role"] == "leader", "the coordinators' group")
        config = voter("game-0", loopback_address()).config
        config["consensus"]["bootstrap"] += ["game-1", "game-2"]
        config["consensus"]["voters"] = 3
        with AgentProcess(config) as game, voter("shop-0", loopback_address(), "shop") as shop:
            wait_until(lambda: b"belongs to the coordinators (head)" in game.call("/readyz")[1], "the refusal")
            assert not game.get("/consensus")["group_id"]
            wait_until(lambda: shop.get("/consensus")["role"] == "leader", "a group with its own name")
