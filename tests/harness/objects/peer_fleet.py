"""Agents that share objects without Redis, and that a test starts, stops and cuts off one by one."""

from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import httpx

from tests.harness.agent import AgentProcess
from tests.harness.cluster.serf import PORT
from tests.harness.consensus.group import Group
from tests.harness.consensus.partitioned_group import API_PORT, PartitionedGroup
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import wait_until

PEERS_PORT = 7949
ABSENT = {"If-None-Match": "*"}
OBJECTS = {"default": {"ttl": "1h"}, "namespaces": {"assets": {"data_type": "static"}}}


class PeerFleet(Group):
    """`names` found the consensus group, and later agents join it."""

    def __init__(self, *names: str) -> None:
        super().__init__(*names, each=lambda name: {"preset": None, "peers": {"bind": f"{self.hosts[name]}:{PEERS_PORT}"}}, objects=OBJECTS)
        self.client = httpx.Client(trust_env=False, timeout=60, limits=httpx.Limits(max_keepalive_connections=0))

    def start(self, name: str, seeds: list[str] | None = None) -> AgentProcess:
        """Start or restart an agent. By default, its seeds are all that have ever run."""
        if name in self.agents:
            self.agents[name].__exit__(None, None, None)
        if name not in self.hosts:
            self.hosts[name] = loopback_address()
        self.seeds = [f"{self.hosts[each]}:{PORT}" for each in seeds or (*self.agents, name)]
        return self.start_with(name, {"consensus": self.section(name), "api": {"listen": f"{self.hosts[name]}:{API_PORT}"}})

    def wait_for(self, *names: str) -> None:
        """Wait until each of these agents shares objects with as many members as they are."""

        def sizes() -> set[float]:
            return {self.agents[name].metric("pilotfish_peer_cache_members", space="objects") for name in names}

        wait_until(lambda: sizes() == {len(names)}, f"a ring of {names}", interval_s=0.1)

    def url(self, name: str, target: str) -> str:
        return f"http://{self.hosts[name]}:{API_PORT}/v1/objects/{target}"

    def put(self, name: str, target: str, headers: dict[str, str] | None = None) -> httpx.Response:
        """Write the agent's name."""
        return self.client.put(self.url(name, target), content=name, headers=headers)

    def claim(self, name: str, targets: list[str]) -> set[int]:
        """The statuses of one conditional put for each object."""
        with ThreadPoolExecutor(len(targets)) as pool:
            return set(pool.map(lambda target: self.put(name, target, ABSENT).status_code, targets))

    def decided(self, name: str, targets: list[str]) -> set[int]:
        """Like `claim`, but retry as the SDKs do, since an agent on a busy machine may respond late."""

        def status(target: str) -> int:
            headers = {**ABSENT, "Idempotency-Key": f"{target}-{round_id}"}
            return wait_until(lambda: (found := self.put(name, target, headers).status_code) != 503 and found, "a decision", interval_s=0.2)

        round_id = uuid4().hex
        with ThreadPoolExecutor(len(targets)) as pool:
            return set(pool.map(status, targets))


class PartitionedPeerFleet(PeerFleet, PartitionedGroup):
    """Needs root."""
