"""A process that has both `coordinator` and `control`."""

from tests.harness.agent import AgentProcess
from tests.harness.coordinator.processes import ask, with_ports
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import wait_until


def test_agent_reports_to_its_own_coordinator():
    address = f"{loopback_address()}:17950"
    control = {"coordinators": [address], "security": {"plaintext": True}}
    with AgentProcess({"coordinator": with_ports({"agents": {"bind": address}}), "control": control}) as agent:
        wait_until(lambda: agent.get("/status")["control"]["coordinator"] == "test-1", "the connection")
        wait_until(lambda: [row["id"] for row in ask(agent, "GET", "/v1/overview")[1]["agents"]] == ["test-1"], "the report")
