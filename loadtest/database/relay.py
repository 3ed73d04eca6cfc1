"""`python -m loadtest.database.relay PORT TARGET_PORT`: copies bytes on the agent's event loop, and does nothing else.

Its cost is the least that any proxy on that loop can have.
"""

import asyncio
import sys

import uvloop


class Side(asyncio.Protocol):
    """Writes what it receives to the other side."""

    def connection_made(self, transport):
        self.transport = transport
        self.other = None

    def data_received(self, data):
        self.other.write(data)

    def connection_lost(self, error):
        if self.other is not None:
            self.other.close()


class Client(Side):
    def __init__(self, target_port):
        self._target_port = target_port

    def connection_made(self, transport):
        super().connection_made(transport)
        self._early = []
        self._connecting = asyncio.ensure_future(self._connect())

    def data_received(self, data):
        if self.other is None:
            self._early.append(data)
        else:
            self.other.write(data)

    async def _connect(self):
        self.other, server = await asyncio.get_running_loop().create_connection(Side, "127.0.0.1", self._target_port)
        server.other = self.transport
        self.other.writelines(self._early)


async def serve(port, target_port):
    server = await asyncio.get_running_loop().create_server(lambda: Client(target_port), "127.0.0.1", port)
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(serve(*map(int, sys.argv[1:])))
