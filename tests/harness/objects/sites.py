"""Deployments with default settings: linked regions with an L3 that is 80 ms away or with none, and peers without Redis."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from typing import Any

from tests.harness.cluster.mesh import clustered
from tests.harness.cluster.serf import PORT
from tests.harness.net.addresses import loopback_address
from tests.harness.net.slow_link import SlowLink
from tests.harness.objects.agents import ObjectAgent
from tests.harness.redis.servers import GROUP, RedisSentinel, RedisServer
from tests.harness.shared_cache.agents import HOST, with_tiers
from tests.harness.wait import wait_until

ROUND_TRIP_S = 0.08
WAN_PORT = 7947
NAMESPACE = "production"


class Site(ExitStack):
    """Agents that cache objects, and the pages of `upstream`. `objects` extends that section, and `environ` their environment.

    `wrapper` returns the prefix of an agent's command line, given its name.
    """

    regions: tuple[str, ...]

    def __init__(
        self,
        upstream: str,
        objects: dict[str, Any] | None = None,
        environ: dict[str, str] | None = None,
        wrapper: Callable[[str], tuple[str, ...]] = lambda name: (),
    ) -> None:
        super().__init__()
        self.agents: list[ObjectAgent] = []
        self.upstream = upstream
        self._objects = objects or {}
        self._environ = environ or {}
        self._wrapper = wrapper
        self._numbers = count(1)
        self._first_hosts = {region: loopback_address() for region in self.regions}

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def start(self) -> None:
        raise NotImplementedError

    def members(self, region: str) -> list[ObjectAgent]:
        return [agent for agent in self.agents if agent.config["agent"]["region"] == region]

    def add_agent(self, region: str) -> ObjectAgent:
        """Start an agent, and return it once its region's members know each other."""
        agent = self._start_agent(region, NAMESPACE, self.upstream)
        self.agents.append(agent)
        return agent

    @contextmanager
    def guest(self, region: str, namespace: str = NAMESPACE, upstream: str = "") -> Iterator[ObjectAgent]:
        """A member that leaves again, and is not one of `agents`."""
        agent = self._start_agent(region, namespace, upstream or self.upstream)
        yield with_tiers(agent) if "tiers" in agent.config else agent
        assert agent.stop() == 0
        others = self.members(region)
        wait_until(lambda: all(_alive(member) == len(others) for member in others), f"an agent to leave {region}")

    def _start_agent(self, region: str, namespace: str, upstream: str) -> ObjectAgent:
        others = self.members(region)
        host = loopback_address() if others else self._first_hosts[region]
        service = {"hosts": [HOST], "endpoints": [upstream], "cache": {"enabled": True, "tiers": True, "ttl_default": "1h"}}
        config = clustered(
            f"{region}-{next(self._numbers)}",
            host,
            [f"{self._first_hosts[region]}:{PORT}"],
            cluster={"preset": None, "peers": {"bind": f"{host}:0"}},
            api={"listen": "127.0.0.1:0"},
            services={"web": service},
            objects={"namespaces": {"assets": {"data_type": "static"}}, **self._objects},
        )
        config["agent"]["region"] = region
        self.configure(config, host, is_first=not others)
        environ = {**self._environ, "POD_NAMESPACE": namespace}
        agent = self.enter_context(ObjectAgent(config, environ=environ, wrapper=self._wrapper(config["agent"]["id"])))
        wait_until(lambda: all(_alive(member) == len(others) + 1 for member in (*others, agent)), f"an agent to join {region}")
        return agent

    def configure(self, config: dict[str, Any], host: str, *, is_first: bool) -> None:
        """Add the deployment's own settings."""

    def make_gateway(self, config: dict[str, Any], host: str) -> None:
        config["cluster"]["wan"] = {"bind": f"{host}:{WAN_PORT}", "seeds": [f"{each}:{WAN_PORT}" for each in self._first_hosts.values()]}

    def wait_until_settled(self) -> None:
        """Wait until every tier takes writes, and no agent has any left to send."""
        wait_until(lambda: all(map(_is_settled, self.agents)), "the tiers to have every write", interval_s=0.2)


class Peers(Site):
    regions = ("eu",)

    def start(self) -> None:
        for _ in range(3):
            self.add_agent("eu")

    def configure(self, config: dict[str, Any], host: str, *, is_first: bool) -> None:
        founders = ["eu-1", "eu-2", "eu-3"]
        config["consensus"] = {"bind": f"{host}:0", "memory": True}
        if config["agent"]["id"] in founders:
            config["consensus"]["bootstrap"] = founders


class Regions(Site):
    """`us` is beside L3, and its L2 has Sentinels. `eu` reaches L3 over `far_link`, and its L2 over `near_link`."""

    regions = ("eu", "us")

    def start(self) -> None:
        self.l3 = self.enter_context(RedisServer())
        self.eu_l2 = self.enter_context(RedisServer())
        self.restartable = [self.eu_l2]
        self.us_l2 = self.enter_context(RedisSentinel(sentinels=1))
        self.far_link = self.enter_context(SlowLink((self.l3.host, self.l3.port), ROUND_TRIP_S / 2))
        self.near_link = self.enter_context(SlowLink((self.eu_l2.host, self.eu_l2.port)))
        for region in (*self.regions, *self.regions):
            self.add_agent(region)
        wait_until(lambda: all(map(_reaches_other_regions, self.agents)), "the regions to be linked", interval_s=0.2)
        wait_until(lambda: all(agent.metric("pilotfish_object_region_trusted") for agent in self.agents), "both to follow the stream")

    def configure(self, config: dict[str, Any], host: str, *, is_first: bool) -> None:
        if config["agent"]["region"] == "eu":
            config["tiers"] = {"l2": {"nodes": [self.near_link.address]}, "l3": {"nodes": [self.far_link.address]}}
        else:
            config["tiers"] = {
                "l2": {"mode": "sentinel", "master": GROUP, "nodes": self.us_l2.addresses},
                "l3": {"nodes": [self.l3.address]},
            }
        if is_first:
            self.make_gateway(config, host)


class RegionsWithoutL3(Site):
    regions = ("eu", "us")

    def start(self) -> None:
        self.l2 = {region: self.enter_context(RedisServer()) for region in self.regions}
        self.restartable = list(self.l2.values())
        for region in (*self.regions, "eu"):
            self.add_agent(region)
        wait_until(lambda: all(map(_reaches_other_regions, self.agents)), "the regions to be linked", interval_s=0.2)

    def configure(self, config: dict[str, Any], host: str, *, is_first: bool) -> None:
        config["tiers"] = {"l2": {"nodes": [self.l2[config["agent"]["region"]].address]}}
        if is_first:
            self.make_gateway(config, host)


def _alive(agent: ObjectAgent) -> int:
    return sum(row["state"] == "alive" for row in agent.get("/cluster/members"))


def _reaches_other_regions(agent: ObjectAgent) -> bool:
    result = agent.post("/cache/purge", {"tag": "none", "wait": "2s"})
    return bool(result.get("regions")) and not result["unreachable"]


def _is_settled(agent: ObjectAgent) -> bool:
    tiers = agent.status()["tiers"]
    return all(tier["available"] and tier["writable"] and not tier["queued"] for tier in tiers) and not agent.metric(
        "pilotfish_remote_cache_purges_queued"
    )
