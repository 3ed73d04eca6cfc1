"""`cluster.join_before_ready` keeps an agent that nobody can find out of service."""

from tests.harness.agent import AgentProcess
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import wait_until


def test_an_agent_is_ready_from_its_first_peer_on():
    first, second = (f"{loopback_address()}:7946" for _ in range(2))
    with AgentProcess({"agent": {"id": "data"}, "cluster": {"bind": first, "plaintext": True, "join_before_ready": True}}) as data:
        status, body = data.call("/readyz")
        assert status == 503 and b"waiting to join" in body
        with AgentProcess({"agent": {"id": "sidecar"}, "cluster": {"bind": second, "plaintext": True, "seeds": [first]}}):
            wait_until(lambda: data.call("/readyz")[0] == 200, "readiness")
        assert data.call("/readyz")[0] == 200
