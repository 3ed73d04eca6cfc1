"""An incident outlives the coordinator that detected it."""

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.coordinator.processes import Coordinators, ask
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until


@pytest.mark.slow
def test_the_next_leader_continues_an_incident():
    section = {"agents": {"heartbeat": "250ms"}, "insights": {"interval": "200ms"}}
    with Upstream() as database, Coordinators("a", "b", "c", section=section) as group:
        control = {"coordinators": [one.addresses["agents"][0] for one in group.agents.values()], "service": "api", "interval": "100ms"}
        services = {"db": {"hosts": ["*"], "endpoints": [database.address]}}
        with AgentProcess({"agent": {"id": "api-1"}, "control": control, "services": services}) as agent:

            def insights(part):
                with RawClient(agent.egress) as client:
                    client.get("/")
                return ask(group.agents[group.leader_name()], "GET", "/v1/insights")[1].get(part, [])

            def run_for(intervals):
                seen = set()

                def passed():
                    seen.update(edge["seen_at"] for edge in insights("map") if edge["latency_s"] or edge["error_ratio"])
                    return len(seen) > intervals

                wait_until(passed, "analysis intervals", 120)

            def outages():
                return [
                    (incident["id"], symptom, [change["description"] for change in incident["changes"]])
                    for incident in insights("incidents")
                    for symptom in incident["symptoms"]
                    if symptom["metric"] == "errors"
                ]

            run_for(35)
            database.handler = lambda _: response(status=500)
            wait_until(outages, "the incident")
            run_for(15)
            before = outages()
            assert before[0][1]["ended_at"] is None and before[0][2][0].startswith("api-1 started")
            group.agents[group.leader_name()].kill()
            run_for(10)
            assert outages() == before
            database.handler = lambda _: response()
            wait_until(lambda: any(symptom["ended_at"] for _, symptom, _ in outages()), "the symptom to end", 120)
