"""Claims admit one conditional write at a time, and an abandoned one is taken over only after a sync."""

import asyncio
from random import Random

import pytest

from agent.documents import registers
from agent.documents.registers import Claims, LevelUnavailable


class Register:
    spans_regions = True

    def __init__(self):
        self.value, self.revision, self.random = "", 0, Random(0)

    async def read(self, name):
        await asyncio.sleep(self.random.random() / 1000)
        return self.value, self.revision

    async def replace(self, name, revision, value):
        await asyncio.sleep(self.random.random() / 1000)
        if revision == self.revision:
            self.value, self.revision = value, revision + 1
        return self.value == value and self.revision == revision + 1


def test_claims_are_exclusive_and_abandoned_ones_need_a_sync(monkeypatch):
    monkeypatch.setattr(registers, "WRITE_WITHIN_S", 600)
    monkeypatch.setattr(registers, "ABANDONED_AFTER_S", 600)
    register, events = Register(), []

    async def sync():
        events.append("sync")

    async def write(claims, *, publishes=True, timeout_s=600):
        async with claims.hold(register, "name", asyncio.get_running_loop().time() + timeout_s, sync) as claim:
            claim.begin_write()
            events.append("begin")
            await asyncio.sleep(0.001)
            events.append("end")
            claim.is_settled = publishes

    async def scenario():
        replicas = [Claims() for _ in range(3)]
        await asyncio.gather(*map(write, replicas * 4))
        assert events == ["begin", "end"] * 12
        await write(replicas[0], publishes=False)
        with pytest.raises(LevelUnavailable):
            await write(replicas[1], timeout_s=0.05)
        monkeypatch.setattr(registers, "ABANDONED_AFTER_S", 0)
        await write(replicas[1])
        assert events[24:] == ["begin", "end", "sync", "begin", "end"]

    asyncio.run(scenario())
