"""A long poll on a name without a home follows a placement that overtakes it."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.records import Home
from agent.roleplay.cells.routing.router import Answer, Routed, Router, Use


@pytest.mark.parametrize(
    ("placed_in", "expected"),
    [(None, Answer(None, b"page")), ("eu", Answer(None, b"page")), ("us", Answer(None, is_redirect=True))],
)
def test_a_result_counts_unless_the_name_now_lives_elsewhere(monkeypatch, placed_in, expected):
    record = placed_in and SimpleNamespace(home=Home(0, placed_in))
    monkeypatch.setattr(records, "load", AsyncMock(return_value=record))
    cell = SimpleNamespace(name="eu", service=Mock(), forwarder=Mock())
    router = Router(cell, AsyncMock(), Mock(), Mock(), Mock())
    router.handlers["watch"] = AsyncMock(return_value=b"page")
    request = Routed("ann", Use.READ, 5.0, "watch", wait_s=60.0)
    assert asyncio.run(router._wait_unplaced(request, asyncio.Event())) == expected
