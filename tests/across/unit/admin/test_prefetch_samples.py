"""Ranker training rows are streamed in batches, so that they do not block requests."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import ClientSession, web

from agent.cache.prefetch.samples import FEATURES
from agent.features.prefetch import admin as prefetch


@pytest.mark.parametrize("count", [0, 1, 2 * prefetch.ROWS_AT_ONCE + 1])
def test_rows_are_streamed_whole_in_small_batches(monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    rows = [(tuple(float(number) for _ in FEATURES), number % 2 == 0) for number in range(count)]
    steps: list[int] = []
    encode = prefetch._encode

    def watched(what: Any) -> bytes:
        steps.append(len(what))
        return encode(what)

    monkeypatch.setattr(prefetch, "_encode", watched)
    agent = SimpleNamespace(get=lambda key: SimpleNamespace(services={"web": None}, samples=lambda name: rows))
    told = asyncio.run(_asked(agent))
    assert told == {"service": "web", "features": list(FEATURES), "rows": [[list(row), came] for row, came in rows]}
    assert max(steps) <= prefetch.ROWS_AT_ONCE


async def _asked(agent: Any) -> Any:
    app = web.Application()
    app.router.add_get("/prefetch/samples", prefetch.PrefetchApi(agent).samples)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    try:
        async with (
            ClientSession() as session,
            session.get(f"http://127.0.0.1:{runner.addresses[0][1]}/prefetch/samples?service=web") as answer,
        ):
            return await answer.json()
    finally:
        await runner.cleanup()
