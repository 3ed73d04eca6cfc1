"""The long timers of a consensus group expire under traffic."""

from functools import partial

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.consensus.group import Group
from tests.harness.coordinator.processes import Coordinators, ask
from tests.harness.process.short_timers import WRAPPER, expiries
from tests.harness.state.group import state_json, state_request
from tests.harness.traffic import Traffic
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


def test_links_idempotency_keys_sessions_and_leases_expire():
    group = Group("a", "b", "c", consensus={"timing": {"election": "4s"}})  # a busy machine must not depose the leader
    group.wrappers = dict.fromkeys(group.hosts, WRAPPER)
    with group:
        group.leader()

        def add(name, counter, *headers):
            return state_json(group, name, "POST", f"/v1/counters/{counter}?timeout=30s", {"add": 1}, *headers)["value"]

        def count(name, number):
            for _ in range(2):
                assert add(name, name, f"Idempotency-Key: {name}-{number}") == number + 1

        def grant(kind, ttl):
            return state_json(group, "a", "POST", f"/v1/{kind}s?timeout=30s", {"ttl": ttl}, status=201)[kind]

        def statuses(leases):
            return {state_request(group, "b", "GET", f"/v1/leases/{lease}?timeout=30s").status for lease in leases}

        with Traffic(*(partial(count, name) for name in group.hosts), pause_s=0.1) as traffic:
            target = expiries(group.agents["a"], "link") + 12
            short = grant("session", "3s"), grant("lease", "3s")
            long = grant("session", "1h"), grant("lease", "1h")
            traffic.until(lambda: add("a", "again", "Idempotency-Key: again", "Idempotency-TTL: 2s") == 2, "the key to expire")
            traffic.until(lambda: statuses(short) == {404}, "the session and the lease to expire")
            traffic.until(lambda: expiries(group.agents["a"], "link") > target, "renewed links")
        assert statuses(long) == {200}


def test_links_between_coordinators_expire():
    group = Coordinators("a", "b", "c", consensus={"timing": {"election": "4s"}})
    group.wrappers = dict.fromkeys(group.hosts, WRAPPER)
    with group:
        leader = group.agents[group.leader_name()]
        control = {"coordinators": leader.addresses["agents"], "security": {"plaintext": True}}

        def write_policy(name, number):
            policy = {"max_replicas": 1 + number % 50, "metrics": [{"metric": "in_flight", "value": 1}]}
            status, body = ask(group.agents[name], "PUT", f"/v1/scaling/{name}", policy)
            assert status == 200, body

        def agent_state():
            return ask(leader, "GET", "/v1/agents/web")[1].get("state")

        def check_agent(number):
            assert agent_state() == "alive"

        def elections():
            return [event for replica in group.agents.values() for event in replica.events if event.get("event") == "coordinator leader"]

        with AgentProcess({"agent": {"id": "web"}, "control": control}, wrapper=WRAPPER):
            wait_until(lambda: agent_state() == "alive", "the agent to report")
            before = elections()
            with Traffic(check_agent, *(partial(write_policy, name) for name in group.hosts), pause_s=0.2) as traffic:
                target = expiries(leader, "link") + 24
                traffic.until(lambda: expiries(leader, "link") > target, "renewed links")
            assert elections() == before
