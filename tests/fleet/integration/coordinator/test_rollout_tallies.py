"""What an agent counts for a rollout's analysis."""

import httpx

from agent.core.tally import KEYLESS, MISSED
from tests.harness.agent import AgentProcess
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until


def test_keys_and_cache_misses_are_counted_apart_by_the_given_threshold():
    with CoordinatorProcess({}) as head, Upstream(response(headers=[("Cache-Control", "max-age=600")])) as server:
        control = {"coordinators": head.addresses["agents"], "interval": "200ms", "security": {"plaintext": True}}
        version = {"endpoints": [server.address], "cache": {"enabled": True}}
        config = {"agent": {"id": "caller"}, "control": control, "services": {"web": {"hosts": ["*"], **version}, "web-2": version}}
        with AgentProcess(config) as caller, httpx.Client(base_url=caller.url, trust_env=False) as client:
            plan = {"to": "web-2", "slow": "61500ms", "sticky": "header:X-Room"}
            wait_until(lambda: ask(head, "PUT", "/v1/rollouts/web", plan)[0] == 200, "the rollout to start")

            def tally():
                return ask(head, "GET", "/v1/agents/caller")[1]["sections"].get("tallies", {}).get("web")

            assert wait_until(tally, "the thresholds")["thresholds"] == {"slow_s": 61.5, "late_s": 61.5, "sticky": "header:X-Room"}
            for _ in range(3):
                client.get("/page")
                client.post("/messages", headers={"X-Room": "tavern"})
            client.post("/messages")

            def requests():
                return {int(group): counts[0] for group, counts in tally()["groups"].items()}

            wait_until(lambda: KEYLESS in requests(), "the last request")
            found = requests()
            assert (found.pop(MISSED), found.pop(KEYLESS), list(found.values())) == (1, 1, [3])
            ask(head, "POST", "/v1/rollouts/web/back")
            wait_until(lambda: tally() is None, "the counting to end")
