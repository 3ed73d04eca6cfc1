"""Agents with a shared cache in front of one upstream, and request bursts."""

import contextlib
from typing import Any

from agent.cache.redis.layout import LEASE_BYTES
from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import Mesh
from tests.harness.proxy.client import RawClient, Reply
from tests.harness.proxy.upstream import Upstream
from tests.harness.wait import wait_until

HOST = "web.test"


class SharedCacheMesh(Mesh):
    """A mesh with one service, `web`. `cache` extends its policy; `peers` extends `cluster.peers` if `asks` is set."""

    def __init__(
        self,
        upstream: Upstream,
        *names: str,
        cache: dict[str, Any] | None = None,
        peers: dict[str, Any] | None = None,
        asks: bool = True,
        **more: Any,
    ) -> None:
        policy = {"enabled": True, "tiers": True, **(cache or {})}
        service = {"hosts": [HOST], "endpoints": [upstream.address], "cache": policy, "retries": {"attempts": 0}}
        super().__init__(*names, each=self._own, services={"web": service}, **more)
        self._peers = peers or {}
        self._asks = asks

    def _own(self, name: str) -> dict[str, Any]:
        if not self._asks:
            return {}
        return {"peers": {"bind": f"{self.hosts[name]}:0", "timeout": "2s", "warm": {"enabled": False}, **self._peers}}

    def wait_for_all(self, *names: str) -> None:
        """Wait until every agent sees all cache peers."""
        among = names or tuple(self.agents)
        wait_until(
            lambda: all(self.ring(name) == sorted(among) for name in among), f"{among} to share; {[self.ring(name) for name in among]}"
        )

    def ring(self, name: str) -> list[str]:
        """The service's cache peers, as that agent sees them."""
        found = self.agents[name].get("/cluster/cache")
        return sorted(found["spaces"].get("http.web", {}).get("members", []))

    def owner(self, name: str, target: str) -> str:
        """The URL's owner, as that agent sees it."""
        return str(self.agents[name].get(f"/cluster/cache?service=web&url=http://{HOST}{target}")["owner"])


def get(agent: AgentProcess, target: str, *fields: str, method: str = "GET") -> Reply:
    """One request on a connection of its own."""
    with RawClient(agent.egress) as client:
        lines = [f"{method} {target} HTTP/1.1", f"Host: {HOST}", "Connection: close", *fields]
        return client.send("\r\n".join(lines).encode() + b"\r\n\r\n").reply(method)


def with_tiers(agent: AgentProcess) -> AgentProcess:
    """Return the agent once its tiers are available."""
    wait_until(lambda: all(row["writable"] and row["nodes"] for row in agent.get("/status")["tiers"]), "the tiers to be there")
    return agent


def stored_responses(redis: Any, part: str) -> int:
    """The number of responses in Redis whose key contains `part`. A key that holds only a lease does not count."""
    return sum(redis.cli("STRLEN", name) > LEASE_BYTES for name in redis.cli("KEYS", f"*:o:http.web:*{part}*"))


def burst(agents: list[AgentProcess], target: str, each: int, *fields: str) -> Burst:
    """Send this many requests to every agent before reading any response."""
    return Burst(agents, target, each, fields)


class Burst:
    """After `sent`, all requests are on the wire. `replies` waits and returns (status, Cache-Status, body) for each."""

    def __init__(self, agents: list[AgentProcess], target: str, each: int, fields: tuple[str, ...]) -> None:
        self._clients = [RawClient(agent.egress) for agent in agents for _ in range(each)]
        request = "\r\n".join([f"GET {target} HTTP/1.1", f"Host: {HOST}", "Connection: close", *fields]).encode() + b"\r\n\r\n"
        for client in self._clients:
            client.send(request)

    def alone(self) -> contextlib.ExitStack:
        """For callers that ignore the replies; closes the connections on exit."""
        stack = contextlib.ExitStack()
        for client in self._clients:
            stack.enter_context(client)
        return stack

    def replies(self) -> list[tuple[int, str, bytes]]:
        found = []
        for client in self._clients:
            with client:
                reply = client.reply()
                found.append((reply.status, reply.header("Cache-Status") or "", reply.body))
        return found
