"""Regions compete for the last unit of each item at level strong, while any step may be delayed without bound."""

import asyncio
from contextlib import suppress
from unittest.mock import AsyncMock, patch

import pytest

from agent.documents.consistency.fences import Fences
from agent.documents.consistency.levels import Requirement
from agent.documents.crdt.editor import EditError
from agent.documents.keys import DocumentKey
from agent.documents.replica import Write
from agent.documents.replication.core.partitions import partition_of
from agent.runtime.api.errors import ApiError
from tests.documents.sim.services import Simulation
from tests.harness.budget import sampled
from tests.harness.simulated_loop import SimulatedLoop

ITEMS = 20
SEEDS_MAX = 200
"""Without fences, about one seed in twenty sells an item twice."""
SHARES = {"message": 0.01, "consensus": 0.02, "job": 0.2, "statement": 0.1, "batch": 0.001}
TIMEOUTS_S = (5.0, 30.0)


async def buy(region, key, timeout_s, sales):
    """Records each sale as it commits, whether or not the buyer is still waiting."""

    def edit(editor):
        if editor.document.exists:
            raise EditError("compare_failed", "sold out")
        editor.set(("buyer",), region.name)
        sales.append(key.id)

    deadline = asyncio.get_running_loop().time() + timeout_s
    required = Requirement("strong", "strong", {}, 0.0, deadline, partition_of(key.id))
    with suppress(ApiError, TimeoutError):
        async with asyncio.timeout_at(deadline):
            await region.consistency.write_conditional(key, required, Write(edit))


async def sell(folder, seed):
    """Returns the item of each sale."""
    simulation = Simulation(folder, seed, "eu", "us")
    await simulation.start()
    random, regions, sales = simulation.random, simulation.regions.values(), []
    keys = [DocumentKey("items", f"item-{number}") for number in range(ITEMS)]
    # One kind of delay can hide what another would reveal, so each run has only some.
    simulation.delays.shares = {kind: share for kind, share in SHARES.items() if random.random() < 0.6}

    async def customer(region, key):
        await asyncio.sleep(random.uniform(0.0, 0.2))
        await buy(region, key, random.choice(TIMEOUTS_S), sales)

    await asyncio.gather(*(customer(region, key) for key in keys for region in regions))
    simulation.delays.shares = {}
    await asyncio.sleep(max(TIMEOUTS_S))  # for the writes that are still on their way
    return sales


def simulate(folder, seed):
    """Each process draws the phase of its ticks at random. A fixed one lets the seed alone decide the run."""
    with patch("agent.runtime.ticks._PHASE_S", 0.0), asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        return runner.run(sell(folder / str(seed), seed))


@pytest.mark.parametrize("seed", sampled(range(1, 13)))
def test_no_item_is_sold_twice(tmp_path, seed):
    sales = simulate(tmp_path, seed)
    assert 0 < len(sales) == len(set(sales))


@pytest.mark.slow
def test_simulation_finds_the_double_sale_without_fences(tmp_path, monkeypatch):
    """A claim then ends by its timeout alone."""
    monkeypatch.setattr(Fences, "fence", AsyncMock())
    runs = (simulate(tmp_path, seed) for seed in range(SEEDS_MAX))
    assert any(len(sales) > len(set(sales)) for sales in runs)
