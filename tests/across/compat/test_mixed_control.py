"""Shards, scaling and rollouts with agents and coordinators of the last release beside those of the working tree."""

from contextlib import ExitStack

import pytest

from tests.across.compat.builds import CURRENT, Agent
from tests.harness.coordinator.processes import ask, with_ports
from tests.harness.net.addresses import loopback_address
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
SHARDS = {"set": "chat", "key": ["path:/rooms/{key}"]}


@pytest.mark.parametrize("is_upgraded", [True, False], ids=["new coordinator", "old coordinator"])
def test_both_builds_own_shards_count_as_replicas_and_follow_a_rollout(release, is_upgraded):
    with ExitStack() as stack:
        section = with_ports({"scaling": {"interval": "1s"}})
        head = stack.enter_context(Agent(CURRENT if is_upgraded else release, {"coordinator": section}, "coordinator"))
        control = {"coordinators": head.addresses["agents"], "interval": "500ms", "security": {"plaintext": True}, "service": "chat"}
        servers = {name: stack.enter_context(Upstream(lambda _, name=name: response(body=name.encode()))) for name in ("old", "new")}
        services = {
            "chat": {"hosts": ["chat"], "shards": SHARDS},
            "web": {"hosts": ["web"], "endpoints": [servers["old"].address]},
            "web-2": {"endpoints": [servers["new"].address]},
        }

        def call(method, path, body=None):
            return wait_until(lambda: (found := ask(head, method, path, body))[0] == 200 and found[1], f"{method} {path}")

        def start(name, build):
            application = {"endpoints": [servers[name].address], "shards": SHARDS}
            config = {"agent": {"id": name}, "control": control, "services": services, "application": application}
            return stack.enter_context(Agent(build, {**config, "listen": {"ingress": f"{loopback_address()}:0"}}))

        def answers(host):
            found = set()
            for agent in agents:
                with RawClient(agent.egress) as client:
                    found |= {client.get(f"/rooms/{number}", host).body for number in range(20)}
            return found

        call("PUT", "/v1/shards/chat/policy", {"mode": "slices"})
        agents = [start("old", release), start("new", CURRENT)]
        wait_until(lambda: answers("chat") == {b"old", b"new"}, "both to own shards")

        for agent in agents:
            agent.post("/load", {"metrics": {"work": 1.0}, "ttl": "10m"})
        call("PUT", "/v1/scaling/chat", {"max_replicas": 9, "metrics": [{"metric": "work", "value": 0.5}]})
        wait_until(lambda: call("GET", "/v1/scaling/chat")["replicas"] == 4, "both replicas to count")

        call("PUT", "/v1/rollouts/web", {"to": "web-2", "strategy": "blue-green"})
        call("POST", "/v1/rollouts/web/next")
        wait_until(lambda: answers("web") == {b"new"}, "both to follow the rollout")

        leaving, staying = ("old", b"new") if is_upgraded else ("new", b"old")
        agents[leaving == "new"].post("/withdraw", {})
        wait_until(lambda: call("GET", "/v1/shards/chat")["owners"] == 1, "the hand-over at preStop")
        del agents[leaving == "new"]
        wait_until(lambda: answers("chat") == {staying}, "the other to own all")
