"""A request to a server in the same process reads every framing, and notices every break."""

import asyncio
import gzip

import pytest

from agent.runtime.local_request import LocalRequest, ResponseError

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nHe\r\n3\r\nllo\r\n"


class Server(asyncio.Protocol):
    def __init__(self, response, ending=None):
        self._response = response
        self._ending = ending
        self.lost = asyncio.Event()

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        for byte in self._response:
            self.transport.write(bytes([byte]))
        if self._ending:
            getattr(self.transport, self._ending)()

    def connection_lost(self, error):
        self.lost.set()


async def read(server):
    try:
        async with LocalRequest(server, b"request") as response:
            return await response.read()
    finally:
        await server.lost.wait()


@pytest.mark.parametrize(
    ("response", "ending"),
    [
        (CHUNKED + b"0\r\n\r\n", None),
        (b"HTTP/1.1 103 Early Hints\r\n\r\n" + OK + b"Content-Length: 5\r\n\r\nHello", None),
        (OK + b"\r\nHello", "close"),
        (OK + b"Content-Encoding: gzip\r\n\r\n" + gzip.compress(b"Hello", mtime=0), "close"),
        (OK + b"Content-Encoding: gzip\r\n\r\n" + gzip.compress(b"He", mtime=0) + gzip.compress(b"llo", mtime=0), "close"),
    ],
)
def test_a_whole_body_is_read(response, ending):
    assert asyncio.run(read(Server(response, ending))) == b"Hello"


@pytest.mark.parametrize(
    ("response", "ending"),
    [
        (OK, "close"),
        (CHUNKED, "close"),
        (CHUNKED + b"x\r\n", None),
        (OK + b"Content-Length: 6\r\n\r\nHello", "close"),
        (OK + b"\r\nHello", "abort"),
    ],
)
def test_a_broken_response_is_an_error(response, ending):
    with pytest.raises(ResponseError):
        asyncio.run(read(Server(response, ending)))


def test_a_piece_reaches_the_reader_within_the_servers_write():
    async def scenario():
        server = Server(CHUNKED)
        pieces = []
        async with LocalRequest(server, b"request") as response:
            streaming = asyncio.create_task(response.stream_to(pieces.append))
            await asyncio.sleep(0)
            server.transport.write(b"1\r\n!\r\n0\r\n\r\n")
            assert pieces == [b"Hello", b"!"]
            await streaming

    asyncio.run(scenario())
