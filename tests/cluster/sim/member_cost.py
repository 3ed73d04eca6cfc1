"""Memory and CPU cost of members to one real agent: ``python -m tests.cluster.sim.member_cost --members 100 1000``.

One process simulates all other members and their state (health, load of two services, an endpoint, cache, round trips). It measures the
agent's proportional set size and its growth with the member count, and the CPU time of an idle agent at that cluster's ping and digest
rates.
"""

import argparse
import asyncio
import random
import socket
import threading
import time

import psutil
import uvloop
from msgspec import Struct

from agent.cluster.frame import GOSSIP, FrameCodec
from agent.cluster.gossip.core import GossipConfig, GossipCore
from agent.cluster.gossip.facts import CacheUse, EndpointFact, Fact, Health, Latency, Load, RoundTrips, encode
from agent.cluster.gossip.io import Effect as GossipEffect
from agent.cluster.gossip.io import MemberUp, Received, SendPacket, SendStream
from agent.cluster.gossip.messages import Delta, Digest, Item, NodeDelta
from agent.cluster.gossip.messages import encode as encode_gossip
from agent.cluster.identity import encode_profile, own_profile
from agent.cluster.publisher import PEERS_MAX, PEERS_OF_MANY
from agent.cluster.swim.config import LAN, LOCAL
from agent.cluster.swim.core import Swim
from agent.cluster.swim.envelope import Envelope
from agent.cluster.swim.io import Deliver, Effect, Input, MergeState, PacketIn, SendUser
from agent.cluster.swim.io import SendPacket as SwimPacket
from agent.cluster.swim.members import place_of
from agent.cluster.swim.messages import ALIVE, VERSIONS, NodeState, Ping
from agent.cluster.swim.wire import encoded_size
from agent.cluster.transport.driver import Driver
from agent.cluster.transport.sockets import SocketTransport
from agent.core.host_port import Place
from agent.runtime.log import Logger
from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import PORT
from tests.harness.cluster.serf import loopback_address
from tests.harness.wait import wait_until

SETTLE_S = 5.0
IDLE_S = 20.0


def name_of(number: int) -> str:
    return f"web-{number:04d}-7d9f"


def facts(number: int, members: int) -> dict[str, Fact]:
    """The facts that an agent publishes by default in a cluster of this size."""
    rng = random.Random(number)
    told = {name_of(other): round(rng.uniform(0.0002, 0.004), 5) for other in range(members if members <= PEERS_MAX else PEERS_OF_MANY)}
    load = Load(0.31, 0.42, 0.0, 4, 0, 0.0, {"web": Latency(0.0042, 0.031), "api": Latency(0.0021, 0.012)})
    return {
        "health": Health(),
        "load": load,
        "endpoint:web:8080": EndpointFact("web", f"10.{number >> 8}.{number & 255}.7", 8080, "a", "eu", {"track": "stable"}),
        "cache": CacheUse(1_200 + number, 48_000_000 + number, 90_000, 120_000),
        "peers": RoundTrips(told),
    }


class SendMessage(Struct, frozen=True):
    """A test input: send this message to that address."""

    to: Place
    message: Ping


class AllMembersSwim(Swim):
    """A core that responds for every simulated member."""

    def step(self, now: float, event: Input | SendMessage) -> tuple[Effect, ...]:  # type: ignore[override]
        if isinstance(event, SendMessage):
            return (SwimPacket(event.to, (event.message,)),)
        if isinstance(event, PacketIn) and isinstance(event.message, Ping):
            event = PacketIn(event.source, Ping(event.message.seq, self.own.name))
        return super().step(now, event)


class SimulatedMembers:
    """The others, in a thread. A context manager."""

    def __init__(self, members: int) -> None:
        self.host = loopback_address()
        self.members = members
        self.stamps = FrameCodec(lambda: int(time.time() * 1000))
        self._started = threading.Event()
        self._stopping: asyncio.Event | None = None
        self._thread = threading.Thread(target=lambda: uvloop.run(self._live()), daemon=True)

    async def _live(self) -> None:
        self._loop, self._stopping = asyncio.get_running_loop(), asyncio.Event()
        now = time.monotonic()
        address, meta = socket.inet_aton(self.host), encode_profile(own_profile("eu", "a", "127.0.0.1:15020", {}))
        nodes = [NodeState(name_of(number), address, PORT, 1, ALIVE, meta, VERSIONS) for number in range(self.members)]
        self.gossip = GossipCore(nodes[0].name, 1, GossipConfig(), random.Random(1), now)
        for number, node in enumerate(nodes[1:], 1):
            items = tuple(Item(key, at, encode(fact)) for at, (key, fact) in enumerate(facts(number, self.members).items(), 1))
            self.gossip.step(now, MemberUp(node.name))
            self.gossip.step(now, Received(encode_gossip(Delta((NodeDelta(node.name, 1, 0, 0, len(items), len(items), items),)))))
        own = nodes[0]
        core = AllMembersSwim(
            LOCAL, own, random.Random(2).random, now, encoded_size, lambda: self._framed(self.gossip.push_pull(time.monotonic()))
        )
        core.load(nodes)
        self.core = core
        self.driver = Driver(core, SocketTransport((self.host, PORT)), Envelope("blue"), self._tell, Logger("error"))
        await self.driver.start()
        self._started.set()
        talking = asyncio.ensure_future(self._talk())
        await self._stopping.wait()
        talking.cancel()
        await self.driver.stop()

    async def _talk(self) -> None:
        """Send the traffic that a member receives at any cluster size: a ping per interval and a digest every half second."""
        rng, wait_s = random.Random(3), LAN.probe_interval_s
        owed = 0.0
        while True:
            await asyncio.sleep(wait_s)
            node = self.core.member("self")
            if node is None:
                continue
            here = (socket.inet_aton(self.host), PORT)
            self.driver.feed(SendMessage(place_of(node.address, node.port), Ping(rng.randrange(1 << 31), "self", *here, name_of(1))))
            owed += wait_s / 0.5
            while owed >= 1.0:
                owed -= 1.0
                name = name_of(rng.randrange(1, self.members))
                positions = self.gossip.nodes.digest(time.monotonic(), 1_100)
                self.driver.feed(SendUser("self", self._framed(encode_gossip(Digest(name, 2, positions)))))

    def _framed(self, payload: bytes) -> bytes:
        return self.stamps.close(GOSSIP, payload)

    def _tell(self, effect: Effect) -> None:
        payload = effect.payload if isinstance(effect, Deliver | MergeState) else b""
        if payload and payload[0] == GOSSIP:
            self._gossip(self.gossip.step(time.monotonic(), Received(payload[9:])))

    def _gossip(self, effects: tuple[GossipEffect, ...]) -> None:
        for effect in effects:
            names = effect.to if isinstance(effect, SendPacket) else (effect.to,) if isinstance(effect, SendStream) else ()
            for name in names:
                if name == "self":
                    self.driver.feed(SendUser(name, self._framed(effect.payload), reliable=isinstance(effect, SendStream)))  # type: ignore[union-attr]

    def __enter__(self) -> SimulatedMembers:
        self._thread.start()
        assert self._started.wait(60), "the crowd did not gather"
        return self

    def __exit__(self, *_: object) -> None:
        assert self._stopping is not None
        self._loop.call_soon_threadsafe(self._stopping.set)
        self._thread.join(20)


def pss(agent: AgentProcess) -> int:
    assert agent.process is not None
    return int(psutil.Process(agent.process.pid).memory_full_info().pss)


def measure(members: int) -> int:
    """Measure a real agent that knows this many members. Memory is in bytes."""
    with SimulatedMembers(members) as trimmer:
        section = {"bind": f"{loopback_address()}:{PORT}", "name": "blue", "preset": "lan", "plaintext": True}
        alone = {"agent": {"id": "self", "region": "eu", "zone": "a"}, "cluster": section}
        with AgentProcess(alone) as agent:
            time.sleep(SETTLE_S)
            before = pss(agent)
        with AgentProcess({**alone, "cluster": {**section, "seeds": [f"{trimmer.host}:{PORT}"]}}) as agent:
            wait_until(lambda: agent.metric("pilotfish_cluster_members", state="alive") >= members, "all members", 60.0)
            wait_until(lambda: agent.metric("pilotfish_cluster_nodes") >= members, "what they say", 120.0)
            # A joining member rebroadcasts every arrival, which takes a minute for a thousand.
            wait_until(lambda: agent.metric("pilotfish_cluster_queue", queue="members") == 0, "news to be told", 180.0)
            time.sleep(SETTLE_S)
            states = {state: agent.metric("pilotfish_cluster_members", state=state) for state in ("alive", "suspect", "dead")}
            after = pss(agent)
            assert agent.process is not None
            process = psutil.Process(agent.process.pid)
            began, used = time.monotonic(), sum(process.cpu_times()[:2])
            time.sleep(IDLE_S)
            share = (sum(process.cpu_times()[:2]) - used) / (time.monotonic() - began)
    print(f"{members} members {states}: {before / 1e6:.1f} MB alone, {after / 1e6:.1f} MB with them; idle, {share:.2%} of a core")
    return after


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--members", type=int, nargs="+", default=[250, 1000])
    args = parser.parse_args()
    sizes = [measure(members) for members in args.members]
    if len(sizes) > 1:
        print(f"{(sizes[-1] - sizes[0]) / (args.members[-1] - args.members[0]):.0f} octets for each more")


if __name__ == "__main__":
    main()
