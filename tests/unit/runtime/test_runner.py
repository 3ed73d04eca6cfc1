"""The HTTP servers on operator ports."""

import asyncio

from aiohttp import web

from agent.runtime.runner import make_runner


async def meet() -> None:
    app = web.Application()

    async def slow(_: web.Request) -> web.Response:
        await asyncio.sleep(1.5)
        return web.Response(text="late")

    app.router.add_get("/", slow)
    runner = make_runner(app, 0.5)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    host, port = runner.addresses[0][:2]
    silent, _ = await asyncio.open_connection(host, port)
    begun, half = await asyncio.open_connection(host, port)
    half.write(b"GET / HTTP/1.1\r\nHost:")
    heard, asking = await asyncio.open_connection(host, port)
    for _ in range(2):  # neither while it is answered nor after
        asking.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        assert await heard.readuntil(b"late")
    async with asyncio.timeout(20):
        assert await silent.read() == b""
        assert await begun.read() == b""
    for writer in (half, asking):
        writer.close()
    await runner.cleanup()


def test_silent_clients_are_disconnected() -> None:
    asyncio.run(meet())
