"""How long an object read waits for an unreachable agent, on a simulated clock."""

import asyncio
import errno
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from pilotfish import AsyncSidecar
from tests.harness.simulated_loop import SimulatedLoop


@pytest.mark.parametrize(("pause_s", "attempts"), [(0.099, 2), (0.101, 1)])
def test_read_is_retried_for_a_tenth_of_a_second_before_the_loader_answers(monkeypatch, pause_s, attempts):
    loop = SimulatedLoop()
    refuse = AsyncMock(side_effect=ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused"))
    monkeypatch.setattr("pilotfish.transport.Transport.once", refuse)
    monkeypatch.setattr("pilotfish.transport.time", SimpleNamespace(monotonic=loop.time))
    monkeypatch.setattr("pilotfish.transport.random", SimpleNamespace(uniform=lambda low, high: high))
    monkeypatch.setattr("pilotfish.transport.BACKOFF_S", pause_s)

    async def read():
        async with AsyncSidecar("127.0.0.1:1") as sidecar:
            return await sidecar.objects.namespace("n").get_or_load("k", AsyncMock(return_value="loaded"))

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        assert runner.run(read()) == "loaded"
    assert refuse.await_count == attempts
    assert loop.time() < 0.1
