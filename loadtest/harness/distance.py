"""A relay process that makes a TCP server appear further away, by holding each of its replies for a fixed time."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import uvloop


@contextmanager
def distant(port: int, round_trip_s: float) -> Iterator[int]:
    """Yields the loopback port to use instead."""
    with subprocess.Popen([sys.executable, __file__, str(port), str(round_trip_s)], stdout=subprocess.PIPE) as relay:
        try:
            assert relay.stdout is not None
            yield int(relay.stdout.readline())
        finally:
            relay.kill()


async def _carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_s: float) -> None:
    loop, held = asyncio.get_running_loop(), list[bytes]()

    def release() -> None:
        data = held.pop(0)
        if not data:
            writer.close()
        elif not writer.is_closing():
            writer.write(data)

    data = b"-"
    while data:
        try:
            data = await reader.read(1 << 18)
        except OSError:
            data = b""
        held.append(data)
        loop.call_later(delay_s, release)


async def _serve(port: int, round_trip_s: float) -> None:
    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        replies, requests = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(_carry(reader, requests, 0), _carry(replies, writer, round_trip_s))

    server = await asyncio.start_server(relay, "127.0.0.1", 0)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(_serve(int(sys.argv[1]), float(sys.argv[2])))
