import asyncio

from aiohttp import ClientTimeout, web
from aiohttp.test_utils import TestServer

from agent.runtime.http_client import client_session


def test_sessions_send_neither_cookies_nor_the_environments_credentials(tmp_path, monkeypatch):
    (tmp_path / "netrc").write_text("machine localhost login application password secret")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    received = []

    async def handle(request):
        received.append((request.headers.get("Cookie"), request.headers.get("Authorization")))
        return web.Response(headers={"Set-Cookie": "user=ada"})

    async def request_twice():
        app = web.Application()
        app.router.add_get("/", handle)
        async with TestServer(app) as server, client_session(ClientTimeout(60)) as session:
            for _ in range(2):
                (await session.get(f"http://localhost:{server.port}/")).release()

    asyncio.run(request_twice())
    assert received == [(None, None)] * 2
