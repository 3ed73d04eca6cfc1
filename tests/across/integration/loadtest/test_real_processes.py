"""Benchmarks report memory and start-up times, so their agents must not come from the tests' fork server."""

import psutil

from tests.harness.agent import AgentProcess


def test_outside_pytest_an_agent_is_a_new_interpreter(monkeypatch):
    monkeypatch.delenv("PYTEST_VERSION")
    with AgentProcess({}) as agent:
        command_line = psutil.Process(agent.pid).cmdline()
    assert command_line[1:4] == ["-m", "agent", "agent"]
