"""With global scope, every SDK call uses the state shared by all regions."""

import asyncio

import pytest

from pilotfish import AsyncSidecar, Sidecar
from tests.harness.state.sidecar import StateThread


def test_regional_and_global_state_are_separate() -> None:
    async def test(address: str) -> None:
        async with AsyncSidecar(api=address) as own, AsyncSidecar(api=address, scope="global") as wide:
            await wide.kv.put("k", "wide")
            assert await own.kv.get("k") is None
            await own.kv.put("k", "own")
            found = await wide.kv.get("k", max_staleness_s=9.0)
            assert found is not None and found.text == "wide"
            async with wide.lock("l") as held, own.lock("l"):
                held.check()
            assert await wide.counter("n").add(2) == 2 and await own.counter("n").get() == 0

    with StateThread() as state:
        asyncio.run(test(state.address))
        with Sidecar(api=state.address, scope="global") as sidecar:
            found = sidecar.kv.get("k")
            assert found is not None and found.text == "wide"
        # Sessions are scoped too.
        assert state.run(_sessions(state)) == (True, True)


async def _sessions(state: StateThread) -> tuple[bool, bool]:
    own, wide = state.service.machine, state.wide.machine
    return own is not None and own.shared.index > 0, wide is not None and wide.shared.index > 0


def test_another_scope_is_refused() -> None:
    with pytest.raises(ValueError, match="local or global"):
        Sidecar(scope="everywhere")  # type: ignore[arg-type]
