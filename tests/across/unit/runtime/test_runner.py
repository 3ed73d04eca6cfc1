"""The HTTP servers on operator ports."""

import asyncio

import uvloop
from aiohttp import web

from agent.runtime.runner import HEADS_BYTES_MAX, make_runner
from tests.harness.wait import until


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


async def send_heads() -> None:
    app = web.Application()

    async def measure(request: web.Request) -> web.Response:
        return web.Response(text=f"{len(await request.read())} bytes")

    app.router.add_post("/", measure)
    runner = make_runner(app, 600.0)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    place = runner.addresses[0][:2]
    start, field = b"POST / HTTP/1.1\r\nHost: a\r\n", b"X: %b\r\n" % (b"a" * 8000)
    reader, writer = await asyncio.open_connection(*place)
    for _ in range(3):  # neither bodies nor earlier heads count
        writer.write(start + field * 7 + b"Content-Length: 500000\r\n\r\n" + bytes(500_000))
        await reader.readuntil(b"500000 bytes")
    writer.write(start + field * 9)
    assert (await reader.read()).startswith(b"HTTP/1.1 431")

    crowd = [await asyncio.open_connection(*place) for _ in range(HEADS_BYTES_MAX // (7 * len(field)) + 1)]
    for _, one in crowd:
        one.write(start + field * 7)
    reads = [asyncio.create_task(one.read()) for one, _ in crowd]
    assert (await next(asyncio.as_completed(reads))).startswith(b"HTTP/1.1 431")
    for _, one in (*crowd, (reader, writer)):
        one.close()
    await asyncio.gather(*reads, return_exceptions=True)
    await runner.cleanup()


def test_unfinished_heads_are_limited_each_and_together() -> None:
    uvloop.run(send_heads())


async def leave_before_the_response() -> None:
    app, handling = web.Application(), asyncio.get_running_loop().create_future()

    async def stream(request: web.Request) -> web.StreamResponse:
        handling.set_result(asyncio.current_task())
        await until(lambda: request.transport is None, "the client to leave")
        response = web.StreamResponse()
        await response.prepare(request)
        await response.write(b"late")
        return response

    app.router.add_get("/", stream)
    runner = make_runner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    _, writer = await asyncio.open_connection(*runner.addresses[0][:2])
    writer.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
    task = await handling
    writer.close()
    await asyncio.wait([task])
    await runner.cleanup()


def test_a_client_that_leaves_is_no_error(caplog) -> None:
    asyncio.run(leave_before_the_response())
    assert [record.message for record in caplog.records if record.name.startswith("aiohttp")] == []
