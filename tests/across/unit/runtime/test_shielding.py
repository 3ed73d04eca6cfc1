"""Work outlives a cancelled waiter, and its failure is logged only if nobody handles it."""

import asyncio
import gc

import pytest

from agent.runtime import shielding as agent_shielding
from pilotfish import shielding as sdk_shielding

pytestmark = pytest.mark.parametrize("shielded", [agent_shielding.shielded, sdk_shielding.shielded], ids=["agent", "sdk"])


async def abandoned_future(shielded):
    future = asyncio.get_running_loop().create_future()
    waiter = asyncio.create_task(shielded(future))
    await asyncio.sleep(0)
    waiter.cancel()
    await asyncio.wait([waiter])
    assert waiter.cancelled() and not future.done()
    return future


def test_another_waiter_gets_the_failure_and_nothing_is_logged(shielded, caplog):
    async def scenario():
        future = await abandoned_future(shielded)
        asyncio.get_running_loop().call_soon(future.set_exception, OSError("refused"))
        with pytest.raises(OSError, match="refused"):
            await shielded(future)

    asyncio.run(scenario())
    gc.collect()
    assert "refused" not in caplog.text


def test_failure_that_nobody_handles_is_logged(shielded, caplog):
    async def scenario():
        (await abandoned_future(shielded)).set_exception(OSError("refused"))

    asyncio.run(scenario())
    gc.collect()
    assert "refused" in caplog.text
