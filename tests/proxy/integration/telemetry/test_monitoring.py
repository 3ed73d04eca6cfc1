"""A stock Prometheus scrapes real agents, evaluates every rule, and a fault fires the right alert and no other.

Times in the rules are sixty times shorter here: five minutes are five seconds.
"""

import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from agent.cli.monitoring.budget import Objective
from agent.cli.monitoring.rules import rules
from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.telemetry.prometheus import prometheus
from tests.harness.wait import wait_until

pytestmark = pytest.mark.skipif(shutil.which("prometheus") is None, reason="there is no prometheus")
FASTER = 60.0


@pytest.mark.slow
def test_a_fault_fires_its_alert_and_no_other(tmp_path: Path) -> None:
    with ExitStack() as stack:
        upstream = stack.enter_context(Upstream(response("hi")))
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address], "cache": {"enabled": True}}}
        first, second = (stack.enter_context(AgentProcess({"services": services})) for _ in range(2))
        server = stack.enter_context(prometheus(tmp_path, [first, second], rules(Objective(), faster=FASTER)))
        client = stack.enter_context(RawClient(first.egress))

        def recorded() -> object:
            """Sends a request on each poll, because counts from before the first scrape give no rate."""
            assert client.get("/").status == 200
            return server.ask("query", query="pilotfish:latency:p99_5m")["result"]

        wait_until(recorded, "what is recorded")
        groups = server.ask("rules")["groups"]
        wait_until(lambda: all(rule["health"] == "ok" for group in server.ask("rules")["groups"] for rule in group["rules"]), "all rules")
        assert sum(len(group["rules"]) for group in groups) > 30
        assert server.firing() == set()
        first.path.write_text("services: 7", encoding="utf-8")
        assert first.call("/reload", {}, "POST")[0] == 409
        wait_until(lambda: server.firing() == {"PilotfishConfigurationRefused"}, "the alert of a refused configuration")
        first.write()
        first.post("/reload")
        wait_until(lambda: server.firing() == set(), "it to end")
        second.kill()
        wait_until(lambda: server.firing() == {"PilotfishAgentDown"}, "the alert of an agent that is gone")
