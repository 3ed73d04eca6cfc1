"""Clients that never finish their TLS handshakes hold bounded memory, and keep nobody else out."""

import asyncio
import socket
import ssl
from contextlib import ExitStack

import aiohttp
import pytest
import uvloop
from aiohttp import web

from agent.core.host_port import host_and_port
from agent.runtime.byte_budget import ByteBudget
from agent.runtime.runner import listen, make_runner
from agent.runtime.tls import handshake_room
from agent.runtime.tls.handshake_room import HANDSHAKE_BYTES
from tests.harness.net.certificate_authority import Authority
from tests.harness.wait import BOUND_S

ROOM = 4


class WatchedBudget(ByteBudget):
    peak_bytes = 0

    def _grant(self, claim):
        super()._grant(claim)
        self.peak_bytes = max(self.peak_bytes, self.used_bytes)


async def greet(_):
    return web.Response(text="Welcome.")


async def until(condition):
    async with asyncio.timeout(BOUND_S):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_silent_clients_give_way_to_another_address(run, tmp_path, monkeypatch):
    budget = WatchedBudget(ROOM * HANDSHAKE_BYTES)
    monkeypatch.setattr(handshake_room, "shared_budget", lambda: budget)
    monkeypatch.setattr(handshake_room, "STALL_S", 0.2)
    files = Authority().write(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)

    async def welcome(session, address):
        """On a stalled machine, this client's own handshake may have to give way."""
        while True:
            try:
                async with session.get(f"https://{address}/", ssl=False) as response:
                    return await response.text()
            except aiohttp.ClientConnectionError:
                continue

    async def scenario(silent):
        application = web.Application()
        application.router.add_get("/", greet)
        runner = make_runner(application)
        await runner.setup()
        address = await listen(runner, "127.0.0.1:0", context)
        for _ in range(100):
            silent.enter_context(socket.create_connection(host_and_port(address), source_address=("127.0.0.2", 0)))
        await until(lambda: budget.is_contended)
        async with aiohttp.ClientSession() as session, asyncio.timeout(BOUND_S):
            assert await welcome(session, address) == "Welcome."
        await runner.cleanup()

    with ExitStack() as silent:
        run(scenario(silent))
    assert budget.peak_bytes == ROOM * HANDSHAKE_BYTES
    assert budget.used_bytes == 0
