"""A fake `agent.cluster.node.ClusterNode` for the data path: in-process members with instant delivery.

tests/cluster/contract/test_cluster_node.py runs the same tests on it and on the real node.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from msgspec import Struct

from agent.cluster.gossip.bloom import may_hold
from agent.cluster.gossip.contexts import decode_context, encode_context
from agent.cluster.gossip.facts import EndpointReports, Load
from agent.cluster.gossip.interfaces import AnnouncedEndpoint, LocalFacts, PurgeResult, ReportedLoad
from agent.cluster.gossip.messages import Invalidation, Stream

NAME_BYTES_MAX = 400
GOSSIP_INTERVAL_S = 0.05


class FakeRow(Struct, frozen=True):
    """A member as `members()` gives it."""

    name: str
    state: str
    region: str = "eu"
    zone: str = "a"
    rtt_ms: float = 0.0


class FakeNet:
    """All members, by name. `states` overrides what the others see of one."""

    def __init__(self) -> None:
        self.nodes: dict[str, LinkedNode] = {}
        self.states: dict[str, str] = {}

    def make(self, name: str) -> LinkedNode:
        return LinkedNode(self, name)

    def fail(self, name: str, state: str = "dead") -> None:
        """Make the others see this member as failed."""
        self.states[name] = state
        self.told()

    def told(self) -> None:
        for node in self.nodes.values():
            node.poll()


class LinkedNode:
    """One member."""

    def __init__(self, net: FakeNet, name: str) -> None:
        self.net = net
        self.name = name
        self.running = False
        self.said = LocalFacts()
        self.regions: dict[str, float] = {}
        self.facts: Callable[[], LocalFacts] = LocalFacts
        self.on_endpoints: Callable[[Any], None] = lambda endpoints: None
        self.on_invalidation: Callable[[Invalidation], None] = lambda item: None
        self.on_mark_stale: Callable[[float, tuple[bytes, ...], bool], None] = lambda older_than, hosts, is_join: None
        self.on_loads: Callable[[dict[str, ReportedLoad]], None] = lambda loads: None
        self.on_endpoint_reports: Callable[[dict[str, dict[str, EndpointReports]]], None] = lambda judgements: None
        self._endpoints: dict[str, tuple[AnnouncedEndpoint, ...]] = {}
        self._sequence = 0
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        self.running = True
        self.net.nodes[self.name] = self
        self.net.states[self.name] = "alive"
        self._task = asyncio.get_running_loop().create_task(self._run())
        self.publish()

    async def stop(self) -> None:
        if self.running and self._task is not None:
            self.running = False
            self._task.cancel()
            self.net.states[self.name] = "left"
            self.net.told()

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(GOSSIP_INTERVAL_S)
            self.publish()
            self.on_loads({peer.name: ReportedLoad(peer.said.load) for peer in self._peers()})
            self.on_endpoint_reports({peer.name: peer.said.judgements for peer in self._peers() if peer.said.judgements})

    def _peers(self) -> list[LinkedNode]:
        found = self.net.nodes.items() if self.running else []
        return [node for name, node in sorted(found) if name != self.name and self.net.states[name] in ("alive", "suspect")]

    def poll(self) -> None:
        endpoints: dict[str, tuple[AnnouncedEndpoint, ...]] = {}
        for peer in self._peers():
            for fact in peer.said.endpoints:
                endpoints[fact.service] = (*endpoints.get(fact.service, ()), AnnouncedEndpoint(peer.name, fact))
        if endpoints != self._endpoints:
            self._endpoints = endpoints
            self.on_endpoints(endpoints)

    def members(self) -> list[FakeRow]:
        return [FakeRow(name, state) for name, state in sorted(self.net.states.items())]

    def region_round_trips(self) -> dict[str, float]:
        return self.regions

    def holders(self, keys: tuple[bytes, ...]) -> tuple[list[str], int]:
        telling = [(peer.name, peer.said.hot) for peer in self._peers() if peer.said.hot is not None]
        return [name for name, hot in telling if any(may_hold(hot, key) for key in keys)], len(telling)

    async def query_load(self, name: str, wait_s: float) -> Load:
        for peer in self._peers():
            if peer.name == name:
                return peer.said.load
        raise TimeoutError(name)

    def publish(self) -> None:
        if self.running:
            self.said = self.facts()
            self.net.told()

    def invalidate(self, kind: str, host: bytes, value: bytes, soft: bool) -> str:
        if len(host) + len(value) > NAME_BYTES_MAX and kind not in ("url", "prefix"):
            raise ValueError(f"an invalidation target has at most {NAME_BYTES_MAX} bytes")
        self._sequence += 1
        for peer in self._peers():
            peer.on_invalidation(Invalidation(self.name, 1, self._sequence, kind, soft, host, value))
        return encode_context((Stream(self.name, 1, self._sequence),))

    async def invalidate_and_wait(self, kind: str, host: bytes, value: bytes, soft: bool, wait_s: float, after: str = "") -> PurgeResult:
        if after:
            decode_context(after)
        context = self.invalidate(kind, host, value, soft)
        count = len(self._peers()) + 1
        return PurgeResult(count, count, context=context)
