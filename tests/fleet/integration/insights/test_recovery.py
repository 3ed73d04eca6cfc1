"""Recovery with real agents: dry run, eviction, and the replacement of a leaking process under traffic."""

import json
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from agent.core.webhook_signature import signature
from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import Mesh
from tests.harness.cluster.serf import PORT
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

FAST = {"insights": {"interval": "100ms"}, "agents": {"heartbeat": "500ms"}}


def control(head):
    return {"coordinators": head.addresses["agents"], "service": "shop", "interval": "100ms", "security": {"plaintext": True}}


def replica(stack, head, name, pool=1):
    config = {"agent": {"id": name}, "control": control(head), "insights": {"interval": "50ms"}}
    agent = stack.enter_context(AgentProcess(config, environ={"POD_NAME": name, "POD_NAMESPACE": "prod"}))
    agent.post("/load", {"ai": 0.1, "metrics": {"pool": pool, "pool_limit": 20}, "ttl": 300})
    return agent


def reaches(head, phase, reason=""):
    def found():
        status, rows = ask(head, "GET", "/v1/recoveries")
        return status == 200 and [row for row in rows if row["phase"] == phase and reason in row["reason"]]

    return wait_until(found, f"a recovery to be {phase}", 120)[0]


def audited(head):
    actions = (record["action"] for record in ask(head, "GET", "/v1/audit")[1]["records"] if record["actor"] == "recovery")
    return list(dict.fromkeys(action.removeprefix("recovery.") for action in actions if action != "recovery.blocked"))


def test_the_default_is_an_audited_dry_run():
    with ExitStack() as stack:
        head = stack.enter_context(CoordinatorProcess(FAST))
        replica(stack, head, "b")
        failing = replica(stack, head, "a", pool=20)
        assert reaches(head, "dry_run")["agent"] == "a"
        assert audited(head) == ["dry_run"] and not failing.event("retiring")


@pytest.mark.slow
def test_eviction_honours_the_pod_budget_and_survives_a_new_term(tmp_path):
    allowed = threading.Event()

    def kubernetes(request):
        if request.method == "GET":
            return response(json.dumps({"metadata": {"uid": "u1", "ownerReferences": [{"kind": "ReplicaSet"}]}}))
        return response("{}", 201) if allowed.is_set() else response('{"message": "would violate the disruption budget"}', 429)

    (tmp_path / "token").write_text("token")
    with ExitStack() as stack:
        api = stack.enter_context(Upstream(kubernetes))
        scaling = {"kubernetes": {"server": f"http://{api.address}", "token_file": str(tmp_path / "token")}}
        head = stack.enter_context(CoordinatorProcess({**FAST, "recovery": {"mode": "evict", "shift_delay": 0}, "scaling": scaling}))
        replica(stack, head, "b")
        failing = replica(stack, head, "a", pool=20)
        reaches(head, "blocked", "disruption budget")
        assert not failing.event("retiring")
        allowed.set()
        reaches(head, "replacing")
        assert failing.stop() == 0
        assert ask(head, "POST", "/v1/leader/resign", {})[0] < 300
        replica(stack, head, "c")
        reaches(head, "done")
        (eviction,) = (request for request in api.requests if request.target == "/api/v1/namespaces/prod/pods/a/eviction")
        assert json.loads(eviction.body)["deleteOptions"] == {"preconditions": {"uid": "u1"}}


@pytest.mark.slow
def test_a_leaking_instance_is_replaced_without_a_failed_request(tmp_path):
    secret = b"0123456789abcdef"
    (tmp_path / "secret").write_bytes(secret)
    with ExitStack() as stack:
        hook = stack.enter_context(Upstream())
        recovery = {"mode": "webhook", "webhook": f"http://{hook.address}/restart", "shift_delay": "3s"}
        section = {"insights": FAST["insights"], "recovery": recovery, "scaling": {"webhook_secret_file": str(tmp_path / "secret")}}
        head = stack.enter_context(CoordinatorProcess(section))
        mesh = stack.push(Mesh("client", "b", "a", "c"))

        def start(name, interval="500ms"):
            app = stack.enter_context(
                subprocess.Popen([sys.executable, Path(__file__).with_name("leaking_app.py")], stdout=subprocess.PIPE)
            )
            stack.callback(app.kill)
            port, ingress = int(app.stdout.readline()), f"{mesh.hosts[name]}:{PORT + 100}"
            config = {
                "listen": {"ingress": ingress},
                "application": {"endpoints": [f"127.0.0.1:{port}"]},
                "announce": [{"service": "shop", "address": ingress, "health": {"interval": "500ms", "timeout": "10s"}}],
                "control": control(head),
                "insights": {"interval": interval, "memory_limit": "80MiB", "metrics_url": f"http://127.0.0.1:{port}/metrics"},
            }
            mesh.start_with(name, config)
            wait_until(lambda: caller.metric("pilotfish_endpoint_usable", endpoint=ingress), f"{name} to be discovered")
            return app, port

        def send():
            statuses = Counter()
            with RawClient(caller.egress) as client:
                while not stop.wait(0.01):
                    statuses[client.get("/order", "shop", "Content-Length: 0", method="POST").status] += 1  # not retried once sent
            return statuses

        caller = mesh.start_with(
            "client", {"services": {"shop": {"hosts": ["*"], "discovered": True, "balance": {"policy": "round_robin"}}}}
        )
        start("b", "50ms")  # it must have settled by the time of the prediction
        leaking, port = start("a", "100ms")
        stop = threading.Event()
        traffic = stack.enter_context(ThreadPoolExecutor()).submit(send)
        stack.callback(stop.set)
        with RawClient(("127.0.0.1", port)) as client:
            client.get("/leak")
        wait_until(lambda: {"memory", "link_loss"} <= mesh.agents["a"].get("/insights")["signals"].keys(), "signals")
        call = wait_until(lambda: hook.requests, "the webhook", 180)[0]
        leaking.kill()
        mesh.agents["a"].stop()
        start("c")
        reaches(head, "done")
        stop.set()
        assert traffic.result().keys() == {200}
        assert mesh.agents["a"].event("failure predicted")["seconds_left"] > 0
        assert json.loads(call.body)["data"].items() >= {"agent": "a", "signal": "memory"}.items()
        assert call.header("webhook-signature") == signature(
            secret, call.header("webhook-id"), int(call.header("webhook-timestamp")), call.body
        )
        assert audited(head) == ["draining", "restarting", "replacing", "done"]
