"""Rollouts with a real coordinator, agents and traffic: good versions are promoted and bad ones rolled back."""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import pytest

from agent.fleet.control.core.sections import ServiceReport
from agent.fleet.coordinator.rollouts.core.counts import totals
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.command import pilotfish
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Handler, Upstream, response
from tests.harness.wait import wait_until

QUICK = {"window": "300ms", "step_for": "500ms", "requests_min": 20, "steps": ["10%", "50%", "100%"]}


def agent_of(name: str, head: AgentProcess, old: Upstream, new: Upstream, **more: Any) -> AgentProcess:
    control = {"coordinators": [head.addresses["agents"][0]], "interval": "300ms", "security": {"plaintext": True}}
    services = {
        "web": {"hosts": ["*"], "endpoints": [old.address], "retries": {"attempts": 0}, "breaker": {"enabled": False}},
        "web-2": {"endpoints": [new.address], "retries": {"attempts": 0}, "breaker": {"enabled": False}, "outlier": {"enabled": False}},
    }
    return AgentProcess({"agent": {"id": name}, "control": control, "services": services, **more})


class Traffic:
    """Continuous requests through some agents; `statuses` counts the responses."""

    def __init__(self, *agents: AgentProcess) -> None:
        self.statuses: dict[int, int] = {}
        self._end = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(agent,), daemon=True) for agent in agents]

    def _run(self, agent: AgentProcess) -> None:
        with RawClient(agent.egress) as client:
            while not self._end.wait(0.002):
                status = client.get("/").status
                self.statuses[status] = self.statuses.get(status, 0) + 1

    def __enter__(self) -> Traffic:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._end.set()
        for thread in self._threads:
            thread.join(60)


@contextmanager
def fleet(old: Upstream, new: Upstream, *names: str) -> Iterator[list[AgentProcess]]:
    """A coordinator and agents that have traffic."""
    with ExitStack() as stack:
        head = stack.enter_context(CoordinatorProcess({}))
        agents = [stack.enter_context(agent_of(name, head, old, new)) for name in names]
        stack.enter_context(Traffic(*agents))
        yield [head, *agents]


def begin(head: AgentProcess, plan: dict[str, Any]) -> None:
    """Start the rollout once the coordinator knows the agents' services."""
    last: list[Any] = []

    def begun() -> bool:
        last[:] = ask(head, "PUT", "/v1/rollouts/web", {"to": "web-2", **plan})
        return last[0] == 200

    try:
        wait_until(begun, "the rollout to begin")
    except AssertionError:
        raise AssertionError(last) from None


def command(head: AgentProcess, *words: str) -> str:
    """What `pilotfish rollout` prints."""
    url = f"http://{head.addresses['coordinator'][0]}"
    done = pilotfish("rollout", *words, "--coordinator", url, environ={**os.environ, "COLUMNS": "200"})
    assert done.returncode == 0, done
    return done.stdout


@contextmanager
def rolled(new: Handler) -> Iterator[tuple[AgentProcess, AgentProcess, Upstream, Upstream]]:
    """A rollout of `web` to `web-2` under traffic: the coordinator, an agent, and both versions."""
    with Upstream(response("old")) as old, Upstream(new) as newer, fleet(old, newer, "a", "b") as (head, one, _):
        begin(head, QUICK)
        yield head, one, old, newer


def stands(head: AgentProcess) -> Any:
    """The status of the `web` rollout."""
    return ask(head, "GET", "/v1/rollouts/web")[1]


def test_healthy_version_is_promoted_step_by_step() -> None:
    with rolled(lambda _: response("new")) as (head, agent, old, new):
        found = wait_until(lambda: (row := stands(head))["phase"] == "done" and row, "the rollout to be done")
        assert [(one["share"], one["action"]) for one in found["history"]] == [
            (0.0, "begun"),
            (0.1, "step 1 of 3"),
            (0.5, "step 2 of 3"),
            (1.0, "step 3 of 3"),
            (1.0, "done"),
        ]
        before = len(old.requests)
        with RawClient(agent.egress) as client:
            assert {client.get("/").body for _ in range(20)} == {b"new"}
        assert len(old.requests) <= before + 2 and new.requests
        told = command(head, "status", "web")
        assert "web -> web-2: done, 100.0% of the requests, step 3 of 3" in told and "step 2 of 3 (coordinator): " in told
        assert "web-2" in command(head, "status") and "done, 0.0%" in command(head, "end", "web")
        wait_until(lambda: not stands(head)["missing"], "the configuration to decide again")
        with RawClient(agent.egress) as client:
            assert client.get("/").body == b"old"


@pytest.mark.slow
def test_promoted_version_keeps_traffic_until_rollback() -> None:
    with rolled(lambda _: response("new")) as (head, agent, _, _):
        wait_until(lambda: stands(head)["phase"] == "done", "the rollout to be done")
        status, told = ask(head, "PUT", "/v1/rollouts/web", {"to": "web-2"})  # it would first send all traffic back to the old version
        assert status == 409 and "web-2 has received all requests" in told["detail"]
        assert stands(head)["share"] == 1.0
        assert "back, 0.0%" in command(head, "rollback", "web")
        wait_until(lambda: not stands(head)["missing"], "every agent to have heard")
        with RawClient(agent.egress) as client:
            assert {client.get("/").body for _ in range(20)} == {b"old"}
        assert ask(head, "POST", "/v1/rollouts/web/back")[0] == 409
        assert ask(head, "PUT", "/v1/rollouts/web", {"to": "web-2"})[0] == 200
        assert ask(head, "POST", "/v1/rollouts/web/resume")[0] == 409  # already running


def test_failing_version_is_rolled_back_with_a_reason() -> None:
    answers = {True: response("no", 500), False: response("new")}
    count = iter(range(10**9))
    with rolled(lambda _: answers[next(count) % 3 == 0]) as (head, agent, _, _):
        found = wait_until(lambda: (row := stands(head))["phase"] == "back" and row, "the rollout to be taken back")
        assert "fails more often" in found["now"] and found["share"] == 0.0
        assert found["history"][-1]["actor"] == "coordinator"
        wait_until(lambda: not stands(head)["missing"], "every agent to have heard")
        with RawClient(agent.egress) as client:
            assert {client.get("/").body for _ in range(50)} == {b"old"}


@pytest.mark.slow
def test_manual_share_survives_a_reload() -> None:
    plan = {**QUICK, "step_for": "1h", "step_max": "2h", "sticky": "header:X-User"}
    with Upstream(response("old")) as old, Upstream(response("new")) as new, fleet(old, new, "a") as (head, agent):
        begin(head, plan)
        wait_until(lambda: stands(head)["share"] == 0.1, "the first step")
        assert ask(head, "PUT", "/v1/rollouts/web", {"to": "web-2"})[0] == 409
        assert ask(head, "POST", "/v1/rollouts/web/end")[0] == 409
        assert ask(head, "POST", "/v1/rollouts/web/fly")[0] == 400
        for wrong, told in (
            (
                {"step_for": "5 minutes"},
                "step_for: found '5 minutes', expected a number (a duration may be written as 10s, a fraction as 20%)",
            ),
            ({"steps": ["10%", "all"]}, "steps[1]: found 'all', expected a number"),
            ({"requests_min": "few"}, "requests_min: found 'few', expected a whole number"),
            ({"steps": [10, 100]}, "steps[0]: found '10', expected at most 1"),
        ):
            status, found = ask(head, "PUT", "/v1/rollouts/web", {"to": "web-2", **wrong})
            assert status == 400 and told in found["detail"]
        assert ask(head, "POST", "/v1/rollouts/web/next")[1]["share"] == 0.5
        wait_until(lambda: not stands(head)["missing"], "the agent to have it")

        def sides() -> dict[str, bytes]:
            with RawClient(agent.egress) as client:
                found = {user: {client.get("/", "test", f"X-User: {user}").body for _ in range(3)} for user in map(str, range(30))}
            assert all(len(bodies) == 1 for bodies in found.values())  # no caller switches between versions
            return {user: bodies.pop() for user, bodies in found.items()}

        before = sides()
        assert set(before.values()) == {b"old", b"new"}
        agent.config["services"]["web"]["timeouts"] = {"request": "30s"}
        agent.write()
        assert agent.post("/reload")["result"] == "ok"
        assert sides() == before
        assert ask(head, "POST", "/v1/rollouts/web/back")[1]["phase"] == "back"
        wait_until(lambda: not stands(head)["missing"], "the agent to have it")
        assert set(sides().values()) == {b"old"}
        told = [(one["action"], one["actor"]) for one in ask(head, "GET", "/v1/audit?limit=20")[1]["records"]]
        assert ("rollout.back", "anonymous") in told and ("rollout.step", "coordinator") in told


@pytest.mark.slow
def test_step_paused_for_low_traffic_restarts_on_resume() -> None:
    plan = {**QUICK, "requests_min": 1_000_000, "step_max": "3s"}
    with Upstream(response("old")) as old, Upstream(response("new")) as new, fleet(old, new, "a") as (head, _):
        begin(head, plan)

        def paused_in_a_step():
            row = stands(head)
            if row["phase"] == "paused" and not row["share"]:  # on a busy machine, `step_max` can pass before the first step
                ask(head, "POST", "/v1/rollouts/web/resume")
            return row["phase"] == "paused" and row["share"] and row

        found = wait_until(paused_in_a_step, "it to wait for a person")
        assert "no decision after 3 s" in found["now"]
        assert ask(head, "POST", "/v1/rollouts/web/resume")[1]["phase"] == "running"
        again = wait_until(lambda: (row := stands(head))["phase"] == "paused" and row, "it to wait again")
        resumed, paused = again["history"][-2:]
        assert resumed["action"] == "resumed" and paused["at"] - resumed["at"] >= 3.0


@pytest.mark.slow
def test_failure_while_paused_rolls_back() -> None:
    failing = threading.Event()
    with rolled(lambda _: response("no", 500) if failing.is_set() else response("new")) as (head, _, _, _):
        wait_until(lambda: stands(head)["share"] == 0.5, "the second step")
        assert ask(head, "POST", "/v1/rollouts/web/pause")[1]["phase"] == "paused"
        failing.set()
        found = wait_until(lambda: (row := stands(head))["phase"] == "back" and row, "it to be taken back")
        assert "fails more often" in found["now"]


@pytest.mark.slow
def test_agent_that_missed_a_rollback_is_named() -> None:
    with Upstream(response("old")) as old, Upstream(response("new")) as new, fleet(old, new, "a", "b") as (head, _, two):
        begin(head, {**QUICK, "step_for": "1h"})
        wait_until(lambda: stands(head)["share"] == 0.1 and not stands(head)["missing"], "the first step")
        assert two.process is not None
        os.kill(two.process.pid, signal.SIGSTOP)
        try:
            assert ask(head, "POST", "/v1/rollouts/web/back")[1]["phase"] == "back"
            wait_until(lambda: (stands(head)["missing"], stands(head)["unreachable"]) == ([], ["b"]), "it to be found silent")
            assert "may still use the previous traffic split: b" in command(head, "status", "web")
        finally:
            os.kill(two.process.pid, signal.SIGCONT)
        wait_until(lambda: not stands(head)["unreachable"] and not stands(head)["missing"], "it to follow")


def test_local_responses_count_for_neither_version() -> None:
    """If redirects and rejections counted for the old version, they would dilute its error rate."""
    with Upstream(response("old")) as old, Upstream(response("new")) as new, CoordinatorProcess({}) as head:
        agent = agent_of("a", head, old, new)
        agent.config["services"]["web"]["routes"] = [{"match": {"prefix": "/fixed"}, "respond": {"body": "x"}}]
        with agent:
            with RawClient(agent.egress) as client:
                assert [client.get(path).status for path in ("/fixed", "/up") * 20] == [200] * 40

            def stats() -> Any:
                status, found = ask(head, "GET", "/v1/agents/a")
                return found["sections"]["services"]["web"] if status == 200 and "services" in found["sections"] else {"requests": 0}

            found = wait_until(lambda: (one := stats())["requests"] == 40 and one, "the requests to be reported")
            assert totals(ServiceReport(**found), {}, 0, 0.0).requests == 20 == len(old.requests)


def test_service_missing_on_an_agent_stops_the_rollout() -> None:
    with Upstream(response("old")) as old, Upstream(response("new")) as new, fleet(old, new, "a", "b") as (head, _, two):
        services = {name: service for name, service in two.config["services"].items() if name == "web"}
        two.write({**two.config, "services": services})
        assert two.post("/reload")["result"] == "ok"
        begin(head, QUICK)
        found = wait_until(lambda: (row := stands(head))["now"].startswith("1 agent with no") and row, "why it waits")
        assert found["share"] == 0.0 and "no usable endpoint of web-2: b" in found["now"]
        assert not new.requests


SUPERVISOR = """
import subprocess, sys
while subprocess.run([sys.executable, "-m", "agent", "agent", "--config", sys.argv[1]], stderr=subprocess.DEVNULL).returncode == 0: pass
"""


def test_agents_are_restarted_one_after_the_other() -> None:
    with Upstream(response("old")) as old, Upstream(response("new")) as new, CoordinatorProcess({}) as head:
        agents = [agent_of(name, head, old, new, drain={"delay": "0s", "idle": "0s", "timeout": "2s"}) for name in ("a", "b", "c")]
        supervisors = []
        try:
            for agent in agents:
                agent.write()
                supervisors.append(subprocess.Popen([sys.executable, "-c", SUPERVISOR, str(agent.path)], cwd=ROOT, start_new_session=True))

            def alive() -> dict[str, float]:
                return {row["id"]: row["started_at"] for row in ask(head, "GET", "/v1/agents")[1] if row["state"] == "alive"}

            first = wait_until(lambda: (rows := alive()) and len(rows) == 3 and rows, "three agents")
            assert ask(head, "PUT", "/v1/restart", {"settle": "200ms", "back_within": "60s"})[0] == 200
            assert ask(head, "PUT", "/v1/restart", {})[0] == 409
            least = 3

            def done() -> bool:
                nonlocal least
                least = min(least, len(alive()))
                return ask(head, "GET", "/v1/restart")[1]["phase"] == "done"

            wait_until(done, "all to be restarted", 90)
            second = alive()
            assert second.keys() == first.keys() and all(second[name] > first[name] for name in first)
            assert least >= 2
        finally:
            for supervisor in supervisors:
                with suppress(ProcessLookupError):
                    os.killpg(supervisor.pid, signal.SIGKILL)
                supervisor.wait(60)
            for agent in agents:
                agent._directory.cleanup()
