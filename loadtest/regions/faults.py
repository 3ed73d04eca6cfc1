"""The rows of the table, and replicas that can fail in each way."""

import asyncio
from enum import Enum
from typing import NamedTuple

from aiohttp import web

from tests.harness.net.addresses import loopback_address

ROUND_TRIP_S = 0.08
TOKENS = 10
PORT = 18080


class Fault(Enum):
    NONE = "none"
    ERRORS = "errors"
    SHALLOW_CHECK = "errors, except at /healthz"
    HANGS = "hangs"
    REFUSES = "refuses connections"


class Row(NamedTuple):
    name: str
    fault: Fault
    has_checks: bool
    replicas: int = 3
    """In the local region, each in a zone of its own."""
    failing: int = 3
    remote_fails: bool = False


ROWS = (
    Row("The region answers 500", Fault.ERRORS, has_checks=True),
    Row("The region hangs", Fault.HANGS, has_checks=True),
    Row("The region refuses connections", Fault.REFUSES, has_checks=True),
    Row("The region answers 500, but passes its checks", Fault.SHALLOW_CHECK, has_checks=True),
    Row("The region answers 500", Fault.ERRORS, has_checks=False),
    Row("The region hangs", Fault.HANGS, has_checks=False),
    Row("The region refuses connections", Fault.REFUSES, has_checks=False),
    Row("A region's only replica answers 500", Fault.ERRORS, has_checks=False, replicas=1, failing=1),
    Row("One of three replicas answers 500", Fault.ERRORS, has_checks=True, failing=1),
    Row("One of three replicas answers 500", Fault.ERRORS, has_checks=False, failing=1),
    Row("Both regions answer 500", Fault.ERRORS, has_checks=True, remote_fails=True),
    Row("Both regions answer 500", Fault.ERRORS, has_checks=False, remote_fails=True),
)


class Replica:
    """Serves POSTs, streams and WebSockets."""

    def __init__(self, *, is_remote: bool) -> None:
        self.host = loopback_address()
        self.requests = 0
        self._delay_s = ROUND_TRIP_S if is_remote else 0.0
        self._fault = Fault.NONE
        self._runner = web.ServerRunner(web.Server(self._handle, handler_cancellation=True, access_log=None), shutdown_timeout=0.5)
        self._site: web.TCPSite | None = None

    async def start(self) -> None:
        await self._runner.setup()
        await self.set_fault(Fault.NONE)

    async def stop(self) -> None:
        await self._runner.cleanup()

    async def set_fault(self, fault: Fault) -> None:
        self._fault = fault
        if fault is Fault.REFUSES and self._site is not None:
            await self._site.stop()
            self._site = None
            assert self._runner.server is not None
            for connection in self._runner.server.connections:
                connection.force_close()
        elif self._site is None:
            self._site = web.TCPSite(self._runner, self.host, PORT)
            await self._site.start()

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        is_check = request.path == "/healthz"
        self.requests += not is_check
        await request.read()
        await asyncio.sleep(3600 if self._fault is Fault.HANGS else self._delay_s)
        if self._fault is Fault.ERRORS or (self._fault is Fault.SHALLOW_CHECK and not is_check):
            return web.Response(status=500)
        if request.path == "/live":
            socket = web.WebSocketResponse()
            await socket.prepare(request)
            async for message in socket:
                await socket.send_str(message.data)
            return socket
        if request.path == "/stream":
            stream = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
            await stream.prepare(request)
            for _ in range(TOKENS):
                await stream.write(b"data: token\n\n")
                await asyncio.sleep(0.02)
            return stream
        return web.Response(text="ok")


class Deployment:
    """One row's replicas, behind one proxy. `name` is their Host."""

    def __init__(self, name: str, row: Row) -> None:
        self.name = name
        self.row = row
        self.local = [Replica(is_remote=False) for _ in range(row.replicas)]
        self.remote = Replica(is_remote=True)
        self.replicas = [*self.local, self.remote]

    async def set_fault(self, fault: Fault) -> None:
        failing = self.replicas if self.row.remote_fails else self.local[: self.row.failing]
        for replica in failing:
            await replica.set_fault(fault)
