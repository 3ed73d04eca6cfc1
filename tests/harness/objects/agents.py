"""Real agents with object caches over a real Redis: an L2 a region and one L3, told apart by their prefixes."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient, Reply
from tests.harness.redis.servers import RedisServer
from tests.harness.state.threaded_api import request

SPACES: dict[str, Any] = {
    "through": {"coherence": "ttl", "ttl": "10m"},
    "held": {"ttl": "10m"},
    "behind": {"write": "behind", "tiers": ["l2", "l3"], "ttl": "10m", "coherence": "ttl"},
    "stale": {"ttl": "1ms", "stale": "10m", "coherence": "ttl"},
}


def settings(server: RedisServer | None, name: str, region: str = "eu", **objects: Any) -> dict[str, Any]:
    tier = {"timeout": "1s"}
    tiers = (
        {}
        if server is None
        else {name: {"nodes": [server.address], "prefix": prefix, **tier} for name, prefix in (("l2", region), ("l3", "world"))}
    )
    return {
        "agent": {"id": name, "region": region},
        "services": {},
        "api": {"listen": "127.0.0.1:0"},
        "tiers": tiers,
        "objects": {"namespaces": SPACES, **objects},
    }


class ObjectAgent(AgentProcess):
    @property
    def api(self) -> str:
        address: str = self.addresses["api"][0]
        return address

    def ask(self, method: str, target: str, body: bytes | dict[str, Any] | None = None, *lines: str) -> Reply:
        host, _, port = self.api.rpartition(":")
        with RawClient((host, int(port))) as client:
            client.send(request(method, target, body, *lines))
            return client.reply(method)

    def put(self, target: str, value: bytes) -> dict[str, Any]:
        reply = self.ask("PUT", f"/v1/objects/{target}", value)
        assert reply.status == 200, (reply.status, reply.body)
        found: dict[str, Any] = json.loads(reply.body)
        return found

    def status(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(self.ask("GET", "/v1/objects").body)
        return found

    def read(self, target: str) -> tuple[str | None, bytes | None]:
        """The layer and the value."""
        reply = self.ask("GET", f"/v1/objects/{target}")
        return reply.header("pilotfish-cache"), reply.body if reply.status == 200 else None


@contextmanager
def fleet(server: RedisServer, *names: str, **objects: Any) -> Iterator[list[ObjectAgent]]:
    """Agents called `<name>` or `<name>@<region>`, whose tiers are there."""
    with ExitStack() as stack:
        agents = []
        for name in names:
            own, _, region = name.partition("@")
            agents.append(stack.enter_context(ObjectAgent(settings(server, own, region or "eu", **objects))))
        yield agents
