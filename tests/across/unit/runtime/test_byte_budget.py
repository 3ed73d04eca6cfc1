"""Who gets room in the byte budget, and when."""

import asyncio

import pytest

from agent.runtime.byte_budget import MIB, ByteBudget, Use
from tests.harness.chat_clients.virtual_time import in_virtual_time


@pytest.mark.parametrize(("limit_mib", "budget_mib"), [(0, 1024), (128, 32), (1024, 128), (65_536, 1024)])
def test_the_budget_follows_the_memory_limit(limit_mib, budget_mib):
    budget = ByteBudget(0)
    budget.follow(limit_mib * MIB)
    assert budget.bytes_max == budget_mib * MIB


def test_one_use_cannot_shut_out_another():
    budget = ByteBudget(800)
    budget.take(Use.RESPONSE, 800)
    budget.take(Use.REQUEST, 60)
    assert not budget.has_room(Use.RESPONSE, 1)
    assert (budget.has_room(Use.REQUEST, 40), budget.has_room(Use.REQUEST, 41)) == (True, False)


@in_virtual_time
async def test_senders_take_turns_and_a_cancelled_waiter_holds_nothing():
    budget = ByteBudget(100)
    served = []

    async def serve(sender):
        claim = await budget.acquire(Use.RESPONSE, 100, sender)
        served.append(sender)
        await asyncio.sleep(1)
        claim.release()

    tasks = [asyncio.create_task(serve(sender)) for sender in "aaaabcb"]
    await asyncio.sleep(0.5)
    tasks[5].cancel()
    await asyncio.wait(tasks)
    assert ("".join(served), budget.used_bytes) == ("aababa", 0)


def test_the_room_shrinks_with_free_memory_and_returns():
    async def scenario():
        budget = ByteBudget(32 << 20)
        budget.take(Use.REQUEST, 8 << 20)
        budget.measure_free = lambda: 30 << 20
        ordinary, huge = (budget.wait(use, size << 20, lambda: None) for use, size in ((Use.REQUEST, 1), (Use.LARGE_SQL_MESSAGE, 40)))
        assert not ordinary.is_granted and not huge.is_granted
        assert budget.has_room(Use.RESPONSE, 16 << 20), "a use's only claim"
        budget.measure_free = lambda: 0
        assert not budget.has_room(Use.RESPONSE, 1 << 20) and budget.has_room(Use.RESPONSE, 100_000)
        budget.measure_free = lambda: 100 << 20
        budget.poll()
        assert ordinary.is_granted and huge.is_granted

    asyncio.run(scenario())
