"""The `ml_optimized` policy in running agents."""

import json
import time
from contextlib import ExitStack
from itertools import count

import pytest

from agent.cli.commands.why import as_text
from agent.ml.dependencies import missing
from tests.harness.agent import AgentProcess
from tests.harness.cluster.apps import Fleet
from tests.harness.coordinator.processes import CoordinatorProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

POLICY = {"balance": {"policy": "ml_optimized", "hash_on": "header:X-Conversation"}}


def config(*upstreams):
    return {"services": {"llm": {"hosts": ["*"], "endpoints": [one.address for one in upstreams], **POLICY}}}


def prediction(agent):
    return next(step for step in agent.get("/why?target=/")["steps"] if step["step"] == "prediction")


def reported(agent):
    return [endpoint.get("reported_load") for cluster in agent.get("/clusters") for endpoint in cluster["endpoints"]]


def test_why_and_route_predict_the_first_token_of_a_stream():
    def stream(request):
        yield b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nEndpoint-Load-Metrics: TEXT cpu_utilization=0.25\r\n\r\n"
        time.sleep(0.05)
        yield b"1\r\nx\r\n0\r\n\r\n"

    with Upstream(stream) as upstream, AgentProcess(config(upstream)) as agent, RawClient(agent.egress) as client:
        for _ in range(7):
            assert client.get("/", "llm", "X-Pilotfish-Request-Type: chat", "X-Pilotfish-Complexity: 0.7").body == b"x"
        step = prediction(agent)
        assert 10 < step["first_byte_ms"] <= step["completion_ms"] and 0 < step["confidence"] < 1
        decision = agent.post("/route", {"request_type": "chat", "complexity": 0.7})
        assert decision["unused"] == [] and decision["policy"] == "ml_optimized"
        assert {"cpu": 0.25} in reported(agent)


def test_why_shows_no_latency_for_an_untried_endpoint():
    with (
        Upstream(response()) as upstream,
        AgentProcess(config(upstream) | {"why": {"header": True}}) as agent,
        RawClient(agent.egress) as client,
    ):
        first, second = (as_text(json.loads(client.get("/", "llm", "X-Pilotfish-Why: 1").body)) for _ in range(2))
    assert "latency not measured yet" in first and "ewma_ms" not in first
    assert "ewma_ms=" in second and "confidence=" in second


def test_conversation_stays_on_the_endpoint_that_route_names():
    with Upstream(response()) as a, Upstream(response()) as b:
        settings = config(a, b)
        settings["services"]["llm"]["balance"] = {**POLICY["balance"], "ewma_initial": "60s"}  # no stall of the test host counts as slow
        with AgentProcess(settings) as agent, RawClient(agent.egress) as client:
            for user in "abcdabcd":
                client.get("/", "llm", f"X-Conversation: {user}")
                step = prediction(agent)
                assert (step["chosen_by"], step["endpoint"]) == ("affinity", agent.post("/route", {"user_id": user})["endpoint"])


@pytest.mark.slow
def test_application_load_reaches_callers_through_gossip():
    with Fleet("a", "b", alone=("b",), service=POLICY) as fleet:
        fleet.wait_for_endpoints("a")
        fleet.agents["a"].post("/load", {"ai": 0.9, "metrics": {"cpu": 0.9, "memory": 0.9, "network": 0.9}, "ttl": "10m"})

        def arrived():
            fleet.ask("b", "/")
            return any(
                load and min(load[name] for name in ("ai", "cpu", "memory", "network")) > 0.6 for load in reported(fleet.agents["b"])
            )

        wait_until(arrived, "the load report", 60)


@pytest.mark.slow
@pytest.mark.skipif(bool(missing()), reason="needs LightGBM")
def test_model_learns_from_traffic_and_takes_over():
    """Every other burst is slow, which only a reported queue announces."""
    state, bursts = {"queue": 0}, count()

    def answer(request):
        if request.target == "/":
            time.sleep(0.2 if state["queue"] else 0.01)
        return response(
            status=200 if request.target == "/" else 404, headers=[("Endpoint-Load-Metrics", f"TEXT named_metrics.queue={state['queue']}")]
        )

    def burst():
        state["queue"] = next(bursts) % 2
        clients[0].get("/report")
        time.sleep(0.11)
        for client in clients:
            client.send(b"GET / HTTP/1.1\r\nHost: llm\r\n\r\n")
        assert {client.reply().status for client in clients} == {200}
        return prediction(agent)["model_version"]

    with CoordinatorProcess({"models": {"train_interval": "1s"}}) as head, Upstream(answer) as upstream, ExitStack() as stack:
        control = {"coordinators": head.addresses["agents"], "interval": "250ms", "security": {"plaintext": True}}
        agent = stack.enter_context(AgentProcess({**config(upstream), "agent": {"id": "caller"}, "control": control}))
        clients = [stack.enter_context(RawClient(agent.egress)) for _ in range(32)]
        # This takes 1,500 samples and a training run. On a busy machine, noise can make several runs necessary.
        assert wait_until(burst, "the model to take over", 240) >= 1
