"""The tutorial starts the role-play app in the background and runs the terminal client at once."""

import asyncio

import aiohttp
import pytest
from pilotfish_roleplay import terminal

from tests.harness.net.addresses import closed_address
from tests.harness.proxy.upstream import Upstream, response


def wait_for(address, refusals):
    """The first `refusals` requests go to a closed port. Returns the number of requests."""
    targets = []

    async def redirect(request, handler):
        targets.append(closed_address() if len(targets) < refusals else address)
        request.url = request.url.with_port(int(targets[-1].rpartition(":")[2]))
        return await handler(request)

    async def run():
        async with aiohttp.ClientSession(middlewares=[redirect]) as http:
            await terminal.wait_for_app(http, f"http://{address}")

    asyncio.run(run())
    return len(targets)


def test_waits_for_an_app_that_is_starting(monkeypatch):
    monkeypatch.setattr(terminal, "START_S", 120)
    with Upstream(lambda request: response("the page")) as app:
        assert wait_for(app.address, refusals=2) == 3


def test_gives_up_on_an_app_that_never_starts(monkeypatch):
    monkeypatch.setattr(terminal, "START_S", 0)
    with pytest.raises(aiohttp.ClientConnectorError):
        asyncio.run(terminal.visit(f"http://{closed_address()}", "Bob", None))
