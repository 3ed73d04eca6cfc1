"""Three voters, and application pods whose client agents share a cache. Their timers are the defaults."""

from itertools import count
from pathlib import Path
from typing import Any

from tests.harness.agent import AgentProcess
from tests.harness.consensus.group import BOUND_S, Group
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import wait_until

VOTERS = ("voter-0", "voter-1", "voter-2")
HOST = "lore"


class WebFleet(Group):
    def __init__(self, build: Path, upstream: str) -> None:
        super().__init__(*VOTERS, consensus={"timing": None}, cluster={"preset": None})
        self.each = self._cluster_section
        self._wrapper = ("env", "-C", str(build))
        self.wrappers = dict.fromkeys(VOTERS, self._wrapper)
        self._service = {"hosts": [HOST], "endpoints": [upstream], "cache": {"enabled": True, "tiers": True}}
        self._numbers = count(1)

    def _cluster_section(self, name: str) -> dict[str, Any]:
        return {} if name in VOTERS else {"peers": {"bind": f"{self.hosts[name]}:0"}}

    def add_pod(self) -> AgentProcess:
        """Start an agent with a new name and address, and return it once it is ready."""
        name = f"web-{next(self._numbers)}"
        self.hosts[name] = loopback_address()
        self.wrappers[name] = self._wrapper
        self.own[name] = {"role": "client", "data": None}
        agent = self.start_with(name, {"consensus": self.section(name), "api": self.api(name), "services": {HOST: self._service}})
        _wait_until_ready(agent)
        return agent

    def remove_pod(self, agent: AgentProcess) -> None:
        """Raises AssertionError if the agent has logged a traceback, or exits with an error."""
        del self.agents[agent.config["agent"]["id"]]
        agent.__exit__(None, None, None)

    def restart_voters(self) -> None:
        """One at a time, as a StatefulSet does."""
        for name in reversed(VOTERS):
            self.agents[name].__exit__(None, None, None)
            _wait_until_ready(self.start(name))


def _wait_until_ready(agent: AgentProcess) -> None:
    wait_until(lambda: agent.call("/readyz")[0] == 200, "an agent's readiness", BOUND_S, interval_s=0.2)
