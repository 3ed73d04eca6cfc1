"""Regions of real agents, each with a consensus group, gossip cluster and gateway, joined in a global group."""

import json
from collections.abc import Callable
from typing import Any

from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import PORT
from tests.harness.consensus.group import BOUND_S, Client
from tests.harness.consensus.partitioned_group import FaultableGroup, PartitionedGroup
from tests.harness.wait import wait_until

GLOBAL_PORT = 17949
WAN_PORT = PORT + 1
GLOBAL_TIMING = {"heartbeat": "60ms", "election": "600ms"}


class RegionGroups(FaultableGroup):
    """A context manager like `FaultableGroup`.

    `regions` lists each region's agents, gateway first. `founders` are the regions that bootstrap the global group (default: all).
    `secured` gives an agent's own `cluster` settings.
    """

    def __init__(
        self,
        regions: dict[str, tuple[str, ...]],
        founders: tuple[str, ...] = (),
        secured: Callable[[str], dict[str, Any]] = lambda name: {},
        **more: Any,
    ) -> None:
        self.secured = secured
        super().__init__(*(name for names in regions.values() for name in names), each=self._cluster, **more)
        self.regions = regions
        self.together = founders or tuple(regions)
        self.home = {name: region for region, names in regions.items() for name in names}

    def section(self, name: str) -> dict[str, Any]:
        found = super().section(name)
        region = self.home[name]
        members = self.regions[region]
        found.pop("bootstrap", None)
        wide = {
            "bind": f"{self.hosts[name]}:{GLOBAL_PORT}",
            "timing": GLOBAL_TIMING,
            "regions": list(self.together) if region in self.together else [],
        }
        founders = [each for each in members if each not in self.own]
        if name in founders:
            found["bootstrap"] = founders
        return {**found, "voters": 3 if len(founders) > 1 else 1, "hierarchy": wide}

    def _cluster(self, name: str) -> dict[str, Any]:
        members = self.regions[self.home[name]]
        found: dict[str, Any] = {"seeds": [f"{self.hosts[members[0]]}:{PORT}"]}
        if name == members[0]:
            gateways = [self.hosts[names[0]] for names in self.regions.values()]
            seeds = [f"{host}:{WAN_PORT}" for host in gateways[:2]]
            found["wan"] = {"bind": f"{self.hosts[name]}:{WAN_PORT}", "seeds": seeds, "preset": "local"}
        return {**found, **self.secured(name)}

    def start_with(self, name: str, own: dict[str, Any]) -> AgentProcess:
        return super().start_with(name, {**own, "agent": {"id": name, "region": self.home[name], "zone": "a"}})

    # -- status

    def globally(self, name: str) -> dict[str, Any]:
        found: dict[str, Any] = self.agents[name].get("/consensus/regions")
        return found

    def leading(self, *among: str) -> str:
        """Wait until these agents (default: all running) agree on the leading region, and return it."""
        names = among or tuple(self.running)

        def agreed() -> str:
            found = {self.globally(name)["leader_region"] for name in names}
            return found.pop() if len(found) == 1 else ""

        return wait_until(agreed, f"a region that leads, as {names} see it: {[self.globally(name) for name in names]}", BOUND_S)


class PartitionedRegions(RegionGroups, PartitionedGroup):
    """A `RegionGroups` with a network namespace per agent. Needs root (`partitioned_group.MISSING`)."""

    def cut_off(self, region: str) -> None:
        """Drop all traffic to and from the region."""
        rest = tuple(name for name in self.hosts if self.home[name] != region)
        self.split(self.regions[region], rest)


class GlobalClient(Client):
    """A client of one agent, with global scope."""

    def request(self, method: str, path: str, body: bytes | None = None, query: str = "", **headers: str) -> tuple[int, Any, Any]:
        joined = f"{path}?scope=global" + (f"&{query}" if query else "")
        status, data, fields = self.call(method, joined, body, **headers)
        try:
            return status, json.loads(data), fields
        except ValueError:
            return status, data, fields

    def put(self, key: str, value: str, **headers: str) -> int:
        return self.request("PUT", f"/v1/kv/{key}", value.encode(), Content_Type="application/octet-stream", **headers)[0]

    def get(self, key: str, query: str = "") -> str | None:
        joined = f"/v1/kv/{key}?scope=global" + (f"&{query}" if query else "")
        status, data, _ = self.call("GET", joined)
        return data.decode() if status == 200 else None
