"""Scenarios of `tests/proxy/sim/routing` with agent processes, sockets and real time."""

import asyncio
import socket
from contextlib import ExitStack

import pytest

from tests.harness.agent import AgentProcess
from tests.proxy.sim.routing.compare import compare, losses
from tests.proxy.sim.routing.scenarios import Restart, Route, Scenario, Slowdown, Stuck
from tests.proxy.sim.routing.world import HOST, World

PATIENT_S = 60.0
SCENARIOS = {
    "restarts in turn": Scenario(
        12,
        (Route("main", 24, 0.01, PATIENT_S, "GET", batch=12),),
        replicas=2,
        replica_sidecars=True,
        restarts=(Restart(0, 1, 2), Restart(1, 6, 5)),
    ),
    "slowdown": Scenario(14, (Route("main", 60, 0.2, PATIENT_S, jitter=0.0),), slowdown=Slowdown(2, 8, 100, 40)),
    "stuck route": Scenario(14, (Route("main", 10, 0.01, 3.0), Route("side", 1, 0.01, PATIENT_S)), stuck=Stuck("main", 4, 100)),
}


class Processes(ExitStack):
    def free_port(self):
        """The socket stays bound, so that no other test takes the port while its replica restarts."""
        holder = self.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((HOST, 0))
        return holder.getsockname()[1]

    def sidecar(self, application_port, dependency_ports):
        config = {"listen": {"ingress": f"{HOST}:0"}, "application": {"endpoints": [f"{HOST}:{application_port}"]}}
        if dependency_ports:
            config["services"] = {"dependency": {"hosts": ["*"], "endpoints": [f"{HOST}:{port}" for port in dependency_ports]}}
        agent = self.enter_context(AgentProcess(config))
        return int(agent.addresses["ingress"][0].rpartition(":")[2]), agent.egress[1]


def run_for_real(scenario, *, with_sidecars):
    with Processes() as processes:
        return asyncio.run(World(scenario, processes).run(with_sidecars=with_sidecars))


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENARIOS)
def test_no_route_loses(name):
    rows = compare(SCENARIOS[name], run_for_real)
    assert all(row.direct > 0 for row in rows.values())
    assert not losses(rows)
