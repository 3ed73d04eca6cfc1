"""The mesh's handling of cluster events, with a fake agent and cluster node."""

import asyncio
import time
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from agent.cache.http.config import CachePolicy
from agent.cache.http.entry import Entry
from agent.cache.http.outbox import QUEUE_MAX
from agent.cache.http.store import CacheStore
from agent.cluster.gossip.facts import EndpointFact, EndpointReports, EndpointState, Load
from agent.cluster.gossip.interfaces import LocalFacts, ReportedLoad
from agent.proxy.mesh.service import PROBES_PER_S, LoadProbes, Mesh
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Service
from agent.proxy.routing.table import RouteTable
from agent.proxy.routing.zones import latency_class
from agent.proxy.upstream.sources import Sources
from tests.harness.cluster.linked_nodes import FakeNet, LinkedNode

PEERS = ("b", "c", "d", "e")


class Rig:
    """An agent `a` with a service `web`, and peers that announce an endpoint each."""

    def __init__(self) -> None:
        self.service = Service(hosts=("web",), discovered=True, cache=CachePolicy(enabled=True))
        self.cluster = Cluster("web", self.service, "", 1)
        self.net = FakeNet()
        path = SimpleNamespace(
            clusters={"web": self.cluster},
            counters={},
            store=CacheStore(1_000_000),
            table=RouteTable({"web": self.service}),
            broadcast_invalidation=None,
            remote_cache=None,
            draining=False,
        )
        self.agent = SimpleNamespace(
            agent_id="a",
            loop=asyncio.get_running_loop(),
            path=path,
            sources={"web": Sources(self.cluster, [])},
            random=lambda: 0.5,
            application=None,
            loop_lag_s=0.0,
            draining=False,
            ready=lambda: (True, ""),
        )
        self.mesh = Mesh(self.agent, 300.0)
        self.node = self.net.make("a")
        self.mesh.attach(self.node)
        self.peers: dict[str, LinkedNode] = {}
        self.said: dict[str, LocalFacts] = {}

    async def start(self) -> None:
        await self.node.start()
        for number, name in enumerate(PEERS):
            peer = self.peers[name] = self.net.make(name)
            self.said[name] = LocalFacts(endpoints=(EndpointFact("web", f"10.0.0.{number}", 80),))
            peer.facts = lambda name=name: self.said[name]
            await peer.start()
        await asyncio.sleep(0)

    async def stop(self) -> None:
        self.mesh.stop()
        for node in [self.node, *self.peers.values()]:
            await node.stop()

    def endpoint(self, name: str) -> Any:
        return next(one for one in self.cluster.endpoints if one.origin == f"member {name}")


def with_rig(work: Callable[[Rig], Any]) -> None:
    async def run() -> None:
        rig = Rig()
        await rig.start()
        try:
            await work(rig)
        finally:
            await rig.stop()

    asyncio.run(run())


def test_changes_are_batched_into_one_assignment() -> None:
    async def work(rig: Rig) -> None:
        assert len(rig.cluster.endpoints) == 4
        counts: list[int] = []
        update = rig.cluster.update

        def counted(specs: Any, now: float) -> Any:
            counts.append(len(specs))
            return update(specs, now)

        rig.cluster.update = counted  # type: ignore[method-assign]
        kept = rig.endpoint("b")
        for name in ("c", "d", "e"):
            rig.net.fail(name)
        await asyncio.sleep(0)
        assert counts == [1] and rig.cluster.endpoints == [kept]

    with_rig(work)


def test_member_load_raises_cost_until_it_leaves() -> None:
    async def work(rig: Rig) -> None:
        now = rig.agent.loop.time()
        loads = {"b": Load(in_flight=40), "c": Load(cpu=1.0), "d": Load(ai=1.0), "e": Load(in_flight=2)}
        rig.mesh.on_loads({name: ReportedLoad(load) for name, load in loads.items()})
        rig.mesh.tick(now)
        assert rig.endpoint("e").idle_load == 1.0
        assert all(rig.endpoint(name).idle_load > 1.5 for name in "bcd")
        rig.mesh.tick(now + 60.0)
        assert rig.endpoint("b").idle_load == 1.0

    with_rig(work)


def test_a_quorum_of_open_breakers_puts_an_endpoint_under_caution() -> None:
    async def work(rig: Rig) -> None:
        now = rig.agent.loop.time()
        opened = {"web": EndpointReports({"10.0.0.0:80": EndpointState(1)})}
        rig.mesh.tick(now)
        rig.mesh.on_endpoint_reports({"c": opened})
        rig.mesh.tick(now)
        assert rig.endpoint("b").breaker.state == 0
        rig.mesh.on_endpoint_reports({"c": opened, "d": opened})
        rig.mesh.tick(now)
        assert rig.endpoint("b").breaker.state == 2
        # not open: peers must not mistake it for local evidence
        assert rig.mesh.facts().judgements["web"].endpoints["10.0.0.0:80"].breaker == 2

    with_rig(work)


def test_a_flood_of_unsafe_requests_becomes_a_bounded_number_of_messages() -> None:
    async def work(rig: Rig) -> None:
        told: list[tuple[str, bool]] = []
        rig.peers["b"].on_invalidation = lambda item: told.append((item.kind, item.soft))
        for number in range(10 * QUEUE_MAX):
            rig.mesh.broadcast_invalidation("web", b"web", b"/%d" % number)
        await asyncio.sleep(0)
        assert told == [("service", True)] and rig.mesh.outbox.widened == 1
        rig.mesh.broadcast_invalidation("web", b"web", b"/after")
        await asyncio.sleep(0)
        assert told[1:] == [("url", False)]

    with_rig(work)


def test_uncached_service_sends_no_invalidations() -> None:
    async def work(rig: Rig) -> None:
        rig.cluster.service = Service(hosts=("web",), discovered=True)
        rig.mesh.broadcast_invalidation("web", b"web", b"/x")
        assert len(rig.mesh.outbox) == 0

    with_rig(work)


def test_undialable_endpoint_is_rejected_and_counted() -> None:
    async def work(rig: Rig) -> None:
        rig.said["b"] = LocalFacts(endpoints=(EndpointFact("web", "name.test", 80), EndpointFact("web", "10.9.9.9", 80, weight=0)))
        rig.peers["b"].publish()
        await asyncio.sleep(0)
        assert len(rig.cluster.endpoints) == 3 and rig.mesh.refused == 2

    with_rig(work)


def test_region_distance_comes_from_gateways() -> None:
    async def work(rig: Rig) -> None:
        rig.node.regions = {"us": 0.09, "ap": 0.2, "eu-2": 0.0}  # the last was not measured yet
        rig.mesh._next_scan_at = 0.0
        rig.mesh.tick(rig.agent.loop.time())
        assert rig.mesh._classes == {"us": latency_class(0.09), "ap": latency_class(0.2)}
        assert rig.mesh._classes["us"] < rig.mesh._classes["ap"]

    with_rig(work)


def test_only_silent_members_in_use_are_probed() -> None:
    async def work(rig: Rig) -> None:
        now = rig.agent.loop.time()
        rig.said["b"] = LocalFacts(load=Load(in_flight=40), endpoints=rig.said["b"].endpoints)
        rig.peers["b"].publish()
        rig.mesh.on_loads({name: ReportedLoad(Load(in_flight=1), 20.0 if name in "bc" else 0.0) for name in PEERS})
        rig.endpoint("b").requests += 1
        rig.endpoint("d").requests += 1
        rig.mesh.tick(now)
        for _ in range(5):
            await asyncio.sleep(0)
        # c has no requests; d's report is recent.
        assert (rig.mesh.probes.sent, rig.mesh.probes.answered) == (1, 1)
        rig.mesh.tick(now + 0.5)
        assert rig.endpoint("b").idle_load > 1.5 and rig.mesh.probes.sent == 1
        rig.mesh.tick(now + 30.0)  # no requests since: no probes, and the reports have expired
        await asyncio.sleep(0)
        assert rig.endpoint("b").idle_load == 1.0 and rig.mesh.probes.sent == 1

    with_rig(work)


def test_probes_are_rate_limited() -> None:
    async def work() -> None:
        asked: list[str] = []

        async def ask(member: str, wait_s: float) -> Load:
            asked.append(member)
            raise TimeoutError

        probes = LoadProbes(ask, lambda member, load, now: None)
        members = {f"m{number:02}": [f"10.0.0.{number}:80"] for number in range(40)}
        endpoints = [SimpleNamespace(address=each[0], requests=0) for each in members.values()]
        for second in range(5):
            for endpoint in endpoints:
                endpoint.requests += 1
            probes.tick([SimpleNamespace(endpoints=endpoints)], members, lambda address: float("-inf"), 100.0 + second)  # type: ignore[list-item]
            await asyncio.sleep(0)
        assert len(asked) == probes.sent == 5 * PROBES_PER_S
        assert probes.answered == 0

    asyncio.run(work())


def test_lost_host_invalidations_mark_only_those_hosts_stale() -> None:
    async def work(rig: Rig) -> None:
        store = rig.agent.path.store
        now = time.time()
        for host in (b"a.example", b"b.example"):
            entry = Entry(b"web " + host, "web", host, b"/", 200, b"OK")
            entry.fresh_until, entry.request_started_at = now + 60.0, 1.0
            assert store.put(entry)
        rig.mesh.on_mark_stale(2.0, (b"a.example",))
        fresh = {entry.host: entry.fresh_until > now for entry in store.entries()}
        assert fresh == {b"a.example": False, b"b.example": True}
        assert store.stale_before == 0.0 and rig.mesh.stale_marks == 1
        rig.mesh.on_mark_stale(2.0, ())
        assert store.stale_before == 2.0

    with_rig(work)
