"""Agent and coordinator processes under pauses, kills, impostors and long outages."""

import signal
import socket
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.coordinator.processes import CoordinatorProcess, Coordinators, ask
from tests.harness.proxy.upstream import Upstream
from tests.harness.wait import wait_until

QUICK = {"agents": {"heartbeat": "200ms"}}


def reporting(name: str, *places: str, **more: Any) -> AgentProcess:
    """An agent that reports to these coordinators."""
    control = {"coordinators": list(places), "interval": "200ms", "security": {"plaintext": True}}
    return AgentProcess({"agent": {"id": name, "zone": "a"}, "control": control, **more})


def place_of(head: AgentProcess) -> str:
    found: str = head.addresses["agents"][0]
    return found


def state(head: AgentProcess, name: str) -> str:
    status, row = ask(head, "GET", f"/v1/agents/{name}")
    return str(row["state"]) if status == 200 else ""


def connected(agent: AgentProcess) -> bool:
    return bool(agent.get("/status")["control"]["connected"])


@pytest.mark.slow
def test_an_agent_is_seen_stopped_seen_again_and_drained() -> None:
    with CoordinatorProcess(QUICK) as head, reporting("web-1", place_of(head)) as agent:
        wait_until(lambda: connected(agent) and ask(head, "GET", "/v1/agents/web-1")[1]["sections"], "its first report")
        row = ask(head, "GET", "/v1/agents?zone=a&state=alive")[1][0]
        assert row["id"] == "web-1" and row["addresses"]["admin"] == agent.addresses["admin"]
        assert set(row["sections"]) >= {"vitals", "services", "cache", "config", "state"}
        assert ask(head, "GET", "/v1/agents?zone=b")[1] == []
        assert agent.metric("pilotfish_control_connected") == 1.0
        assert agent.metric("pilotfish_control_lease_seconds") > 0.0
        assert head.metric("pilotfish_coordinator_agents", state="alive") == 1.0
        agent.signal(signal.SIGSTOP)
        wait_until(lambda: state(head, "web-1") == "dead", "a silent agent to be taken for dead")
        agent.signal(signal.SIGCONT)
        wait_until(lambda: state(head, "web-1") == "alive", "it to be back")
        assert ask(head, "POST", "/v1/agents/web-1/drain") == (202, {"id": "web-1", "order": "drain"})
        wait_until(lambda: state(head, "web-1") == "left", "it to leave")
        assert agent.process is not None and agent.process.wait(60) == 0
        assert ask(head, "POST", "/v1/agents/web-1/drain")[1]["error"] == "agent_gone"
        assert ask(head, "POST", "/v1/agents/web-9/drain")[0] == 404
        assert "agents.drain" in {record["action"] for record in ask(head, "GET", "/v1/audit")[1]["records"]}


def test_agents_serve_without_any_coordinator_and_find_the_one_that_comes() -> None:
    with Upstream() as upstream, CoordinatorProcess(QUICK) as head:
        place = place_of(head)
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}
        with reporting("web-1", place, services=services) as agent:
            wait_until(lambda: connected(agent), "the coordinator")
            head.signal(signal.SIGSTOP)
            wait_until(lambda: not connected(agent), "it to be given up")
            assert agent.metric("pilotfish_control_lease_seconds") == 0.0
            assert agent.get("/status")["control"]["losses"] == 1
            head.signal(signal.SIGCONT)
            wait_until(lambda: connected(agent), "the same one again")
            head.kill()
            wait_until(lambda: not connected(agent), "it to be lost")
            with urllib.request.urlopen(agent.url, timeout=60) as answer:
                assert answer.status == 200
            with CoordinatorProcess({"agents": {**QUICK["agents"], "bind": place}}) as other:
                wait_until(lambda: connected(agent), "the one that took its place")
                wait_until(lambda: state(other, "web-1") == "alive", "the agent there")


@contextmanager
def impostor(says: bytes) -> Iterator[str]:
    """A listener that is not a coordinator."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        ended = threading.Event()

        def serve() -> None:
            while not ended.is_set():
                try:
                    connection, _ = server.accept()
                    with connection:
                        connection.recv(4096)
                        connection.sendall(says)
                except OSError:
                    continue

        server.settimeout(0.2)
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"127.0.0.1:{server.getsockname()[1]}"
        finally:
            ended.set()
            thread.join()


def test_non_coordinator_address_is_skipped() -> None:
    sayings = (b"HTTP/1.1 400 Bad Request\r\n\r\n", b"\x00\x00\x00\x05hello", b"\xff" * 100_000, b"")
    with ExitStack() as stack:
        wrong = [stack.enter_context(impostor(says)) for says in sayings]
        head = stack.enter_context(CoordinatorProcess(QUICK))
        agent = stack.enter_context(reporting("web-1", *wrong, place_of(head)))
        wait_until(lambda: connected(agent), "the real one")
        assert agent.get("/status")["control"]["coordinator"] == "test-1"


@pytest.mark.slow
def test_stopped_leader_hands_over_cleanly() -> None:
    names = ("a", "b", "c")
    with Coordinators(*names) as replicas, ExitStack() as stack:
        places = [place_of(replicas.agents[name]) for name in names]
        agents = [stack.enter_context(reporting(f"web-{number}", *places)) for number in range(3)]
        first = replicas.leader_name()

        def all_report_to(chief: str) -> bool:
            rows = ask(replicas.agents[chief], "GET", "/v1/agents?state=alive")[1]
            return len([row for row in rows if set(row["sections"]) >= {"vitals", "services", "state"}]) == len(agents)

        wait_until(lambda: all_report_to(first), "all agents to report")
        assert replicas.agents[first].stop() == 0
        second = replicas.leader_name(*(name for name in names if name != first))
        wait_until(lambda: all_report_to(second), "all agents to report to the next leader")
        for agent in agents:
            lost = [event["text"] for event in agent.events if event["event"] == "coordinator_lost"]
            assert "sent elsewhere: not_leader" in lost, lost
        told = [event for process in (*replicas.agents.values(), *agents) for event in process.events]
        assert [event for event in told if event["level"] == "error"] == []
