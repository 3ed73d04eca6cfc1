"""The HTTP client of event destinations."""

import asyncio

import pytest

from agent.documents.destinations.http import HTTP_ERRORS, HttpClient


def test_request_that_close_overtakes_fails_as_a_connection_error():
    async def respond_without_a_body(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 503 Service Unavailable\r\n\r\n")
        await reader.read()
        writer.close()

    async def close_before_reading(client, url):
        async with client.request("POST", url, b"", {}) as response:
            closing = asyncio.Task(client.close(), loop=asyncio.get_running_loop(), eager_start=True)
            try:
                await response.content.read(100)
            finally:
                await closing

    async def scenario():
        async with await asyncio.start_server(respond_without_a_body, "127.0.0.1", 0) as server:
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            with pytest.raises(HTTP_ERRORS):
                await close_before_reading(HttpClient(""), url)

    asyncio.run(scenario())
