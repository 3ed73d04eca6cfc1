"""The full membership stack (discovery, joiner, core, driver, codec, keys), on sockets with mTLS and in memory."""

import asyncio
import os
import random
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.cluster.discovery import Discovery
from agent.cluster.discovery.joiner import Joiner
from agent.cluster.discovery.sources import AddressFile
from agent.cluster.swim.config import LAN
from agent.cluster.swim.core import Swim
from agent.cluster.swim.envelope import Envelope
from agent.cluster.swim.io import Broadcast, Deliver, Effect, JoinEnded, SendUser
from agent.cluster.swim.keyring import KeyRing
from agent.cluster.swim.members import place_of
from agent.cluster.swim.messages import DEAD, STATE_NAMES, NodeState
from agent.cluster.swim.wire import encoded_size
from agent.cluster.transport import Transport
from agent.cluster.transport.driver import Driver
from agent.cluster.transport.sockets import SocketTransport
from agent.core.host_port import Place
from agent.runtime.log import Logger
from agent.runtime.tls.mutual import MutualTls
from tests.cluster.contract.transports import run
from tests.harness.cluster.memory_transport import MemoryNetwork, MemoryTransport
from tests.harness.cluster.serf import loopback_address
from tests.harness.net.certificate_authority import Authority
from tests.harness.wait import until

KEY = bytes(range(32))
PORT = 17947
CONFIG = replace(LAN, push_pull_interval_s=1.0)


class Member:
    """One member, its seeds in a file."""

    def __init__(self, name: str, host: str, transport: Transport, seeds: Path) -> None:
        self.name = name
        self.place = (host, PORT)
        self.delivered: list[bytes] = []
        address = bytes(int(part) for part in host.split("."))
        rng = random.Random(name).random
        self.core = Swim(CONFIG, NodeState(name, address, PORT, 1, 0), rng, time.monotonic(), encoded_size)
        log = Logger("error")
        self.driver = Driver(self.core, transport, Envelope("blue", KeyRing([KEY], os.urandom)), self._tell, log)
        self.joiner = Joiner(self.driver.join, self._live, time.monotonic, rng)
        self.discovery = Discovery([AddressFile(str(seeds), PORT, 0.1)], self.joiner.on_found, log, rng)

    def _live(self) -> list[Place]:
        return [place_of(node.address, node.port) for node in self.core.members() if node.state < DEAD]

    def _tell(self, effect: Effect) -> None:
        if isinstance(effect, Deliver):
            self.delivered.append(effect.payload)
        elif isinstance(effect, JoinEnded):
            self.joiner.on_ended(effect)

    async def start(self) -> None:
        await self.driver.start()
        loop = asyncio.get_running_loop()
        self.tasks = [loop.create_task(self.joiner.run()), loop.create_task(self.discovery.run())]

    async def stop(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        await self.driver.stop()

    def sees(self) -> dict[str, str]:
        return {node.name: STATE_NAMES[node.state] for node in self.core.members()}


def all_see(members: list[Member], state: str, names: str) -> bool:
    return all(member.sees().get(name) == state for member in members for name in names)


@pytest.mark.parametrize("kind", ["memory", "sockets"])
def test_members_join_exchange_messages_and_detect_failure(kind: str, tmp_path: Path) -> None:
    authority = Authority()
    seeds = tmp_path / "seeds"

    async def work() -> None:
        network = MemoryNetwork()
        members = []
        for name in "abcde":
            host = loopback_address()
            transport: Transport = MemoryTransport(network, (host, PORT))
            if kind == "sockets":
                tls = MutualTls(authority.write(tmp_path / name, f"spiffe://fish.test/{name}"), "fish.test")
                transport = SocketTransport((host, PORT), tls)
            members.append(Member(name, host, transport, seeds))
        for member in members:
            await member.start()
        assert all(member.sees() == {member.name: "alive"} for member in members), "no seeds yet: the file is missing"
        seeds.write_text(f"# one is enough\n{members[0].place[0]}\n")
        await until(lambda: all_see(members, "alive", "abcde"), "all to see all")
        members[1].driver.feed(Broadcast(b"to all"))
        members[1].driver.feed(SendUser("e", bytes(100_000)))
        await until(lambda: any(b"to all" in member.delivered for member in members), "the broadcast to reach the first")
        await until(lambda: bytes(100_000) in members[4].delivered, "the large message")
        assert [member.driver.links.dropped for member in members] == [{}] * 5
        await members[4].stop()
        await until(lambda: all_see(members[:4], "dead", "e"), "the death")
        assert all_see(members[:4], "alive", "abcd")
        for member in members[:4]:
            await member.stop()
            # A member that stops cuts the streams that it has open, and its peers count those.
            assert set(member.driver.links.dropped) <= {"stream_broken", "truncated"}
            assert member.driver.links.faults == 0

    run(work)


def test_split_clusters_merge(tmp_path: Path) -> None:
    seeds = tmp_path / "seeds"

    async def work() -> None:
        network = MemoryNetwork()
        members = []
        for name in "abcd":
            host = loopback_address()
            members.append(Member(name, host, MemoryTransport(network, (host, PORT)), seeds))
        left, right = members[:2], members[2:]
        network.cut = {frozenset((one.place, other.place)) for one in left for other in right}
        seeds.write_text(f"{left[0].place[0]}\n{right[0].place[0]}\n")
        for member in members:
            await member.start()
        await until(lambda: all_see(left, "alive", "ab") and all_see(right, "alive", "cd"), "two clusters")
        await until(lambda: left[0].joiner.failures and right[0].joiner.failures, "failed attempts to join the other side")
        assert not any(name in left[0].sees() for name in "cd")
        network.cut.clear()
        await until(lambda: all_see(members, "alive", "abcd"), "one cluster")
        for member in members:
            await member.stop()

    run(work)
