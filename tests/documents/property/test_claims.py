"""Conditional writes at level strong stay exclusive, whichever step of one is delayed and for however long.

Each replica is a running service with its own SQLite file. Messages and the consensus registers are in memory.
"""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from unittest.mock import Mock

import pytest
from msgspec.msgpack import Decoder

from agent.documents.config import DocumentsConfig
from agent.documents.consistency import claims
from agent.documents.consistency.fences import FenceGuard
from agent.documents.consistency.levels import Consistency, Requirement, _register_name
from agent.documents.crdt.editor import EditError
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.keys import DocumentKey
from agent.documents.replica import Write
from agent.documents.replication.core.messages import PartitionMessages, Report
from agent.documents.replication.core.partitions import partition_of
from agent.documents.replication.core.roster import RegionState
from agent.documents.service import DocumentService
from agent.documents.status import Status
from agent.documents.storage.sqlite import SqliteDatabase
from agent.documents.upkeep import periodic as upkeep
from agent.documents.upkeep.periodic import Upkeep
from agent.runtime.api.errors import ApiError
from tests.harness.wait import until

decode_message = Decoder(PartitionMessages | Report | RegionState).decode


class Delay:
    """Holds back the step with a given number until it is released."""

    def __init__(self, number=None):
        self.number = number
        self.steps = []
        self.reached = asyncio.Event()
        self.released = asyncio.Event()

    async def step(self, name):
        self.steps.append(name)
        if self.number in (name, len(self.steps)) and not self.reached.is_set():
            self.reached.set()
            await self.released.wait()


class Agent:
    """A replica, its view of the registers, and its network."""

    spans_regions = True
    has_lost_leader = False

    def __init__(self, region, folder, agents, registers):
        self.name = f"{region}/{region}"
        self.delay = Delay()
        self.is_deaf = False
        self._registers = registers
        network = Mock(has_settled=True, agents={}, regions=set(), connected=agents.keys() - {self.name}, place=("", 0))
        network.name = self.name
        network.leaders = lambda: network.connected
        network.send = lambda peer, message: agents[peer].receive(self.name, message)
        self.service = DocumentService(DocumentsConfig(), [SqliteDatabase(folder / region, region)], region, region, Mock(), network)
        self.status = Status(self.service)
        self.upkeep = Upkeep(self.service, self.status)
        self.consistency = Consistency(self.service, self.status, Forwarder(self.service, None, self.service.stats, Mock()), self)
        write = self.service.write

        async def delayed_write(*arguments):
            await self.delay.step("write")
            try:
                written = await write(*arguments)
            finally:
                self.is_deaf = False
            await self.delay.step("written")
            return written

        self.service.write = delayed_write

    def receive(self, peer, message):
        if not self.is_deaf:
            self.service._on_message(peer, decode_message(message))

    async def read(self, name):
        await self.delay.step("read")
        self.is_deaf = False
        found = self._registers.get(name, ("", 0))
        await self.delay.step("has read")
        return found

    async def replace(self, name, revision, value):
        await self.delay.step("replace")
        is_current = self._registers.get(name, ("", 0))[1] == revision
        if is_current:
            self._registers[name] = value, revision + 1
        await self.delay.step("has replaced")
        return is_current

    async def buy(self, key, on_sale):
        """Buy the document's only item."""

        def edit(editor):
            if editor.document.exists:
                raise EditError("compare_failed", "sold out")
            editor.set(("buyer",), self.name)
            on_sale()

        deadline = asyncio.get_running_loop().time() + 120
        required = Requirement("strong", "strong", {}, 0.0, deadline, partition_of(key.id))
        try:
            await self.consistency.write_conditional(key, required, Write(edit))
        except ApiError as error:
            if error.code != "compare_failed":
                raise


@asynccontextmanager
async def two_regions(folder, registers):
    """A third one only stores copies, which a deaf replica cannot."""
    agents = dict.fromkeys(("eu/eu", "us/us", "ap/ap"))
    async with AsyncExitStack() as stack, asyncio.timeout(240):
        for region in ("eu", "us", "ap"):
            agents[f"{region}/{region}"] = Agent(region, folder, agents, registers)
        for agent in agents.values():
            stack.push_async_callback(agent.service.worker.stop)
        for agent in agents.values():
            await agent.upkeep.start()
            stack.callback(asyncio.create_task(agent.upkeep.run()).cancel)
        await until(lambda: all(len(agent.service.replicas) == 2 for agent in agents.values()))
        yield agents["eu/eu"], agents["us/us"]


@pytest.fixture(autouse=True)
def impatient(monkeypatch):
    """Timeouts that expire at once or never must be as safe as any others."""
    monkeypatch.setattr(claims, "REVOKE_AFTER_S", 0.02)
    monkeypatch.setattr(upkeep, "HEARTBEAT_S", 0.02)


async def race(slow, fast, step):
    """The buyers of an item, when one step of the first purchase lasts until the second has finished.

    The slow replica learns of the other's sale as late as possible: after its next write, or when it reads a register.
    """
    key = DocumentKey("items", f"item-{step}")
    buyers = []

    def sell_elsewhere():
        slow.is_deaf = True
        buyers.append(fast.name)

    slow.delay = Delay(step)
    first = asyncio.create_task(slow.buy(key, lambda: buyers.append(slow.name)))
    await slow.delay.reached.wait()
    await fast.buy(key, sell_elsewhere)
    slow.delay.released.set()
    await first
    await slow.consistency.claims.finish(60)
    return buyers


def test_no_delay_sells_an_item_twice(tmp_path):
    async def scenario():
        async with two_regions(tmp_path, {}) as (eu, us):
            await eu.buy(DocumentKey("items", "first"), Mock())
            await eu.consistency.claims.finish(60)
            steps = list(eu.delay.steps)
            assert {"write", "replace"} <= {*steps}
            for number, name in enumerate(steps, 1):
                assert len(await race(eu, us, number)) == 1, f"step {number}, {name}"

    asyncio.run(scenario())


def test_late_write_sells_it_again_without_the_fence(tmp_path, monkeypatch):
    monkeypatch.setattr(FenceGuard, "check", lambda self, replica: None)

    async def scenario():
        async with two_regions(tmp_path, {}) as (eu, us):
            assert await race(eu, us, "write") == ["us/us", "eu/eu"]

    asyncio.run(scenario())


def test_claim_of_version_0_3_is_taken_over_only_after_its_own_timeout(tmp_path, monkeypatch):
    key = DocumentKey("items", "sword")
    monkeypatch.setattr(claims, "REVOKE_AFTER_S", 600)
    registers = {f"{_register_name(key)}/claim": ("0123456789abcdef", 1)}

    async def scenario():
        async with two_regions(tmp_path, registers) as (eu, _):
            on_sale = Mock()
            purchase = asyncio.create_task(eu.buy(key, on_sale))
            await until(lambda: eu.delay.steps.count("read") > 5)
            assert "replace" not in eu.delay.steps
            monkeypatch.setattr(claims, "REVOKE_AFTER_S", 0)
            await purchase
            on_sale.assert_called_once()

    asyncio.run(scenario())
