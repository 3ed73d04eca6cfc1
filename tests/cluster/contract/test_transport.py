"""The transport contract, on sockets and in memory."""

import asyncio
import contextlib

import pytest

from agent.cluster.transport import Stream
from tests.cluster.contract.transports import KINDS, RecordingReceiver, World, read_all, run
from tests.harness.wait import until

pytestmark = pytest.mark.parametrize("kind", KINDS)


def test_packets_arrive_intact_with_their_source(kind: str) -> None:
    async def work() -> None:
        world = World(kind)
        one, two = world.transport(), world.transport()
        heard_one, heard_two = RecordingReceiver(), RecordingReceiver()
        await one.start(heard_one)
        await two.start(heard_two)
        assert one.place != two.place
        for data in (b"a", bytes(1400), bytes(60_000)):
            one.send(two.place, data)
        two.send(one.place, b"back")
        await until(lambda: len(heard_two.packets) == 3 and heard_one.packets, "four packets")
        assert sorted(heard_two.packets) == sorted((one.place, data) for data in (b"a", bytes(1400), bytes(60_000)))
        assert heard_one.packets == [(two.place, b"back")]
        await one.close()
        await two.close()

    run(work)


def test_undeliverable_packet_is_lost_and_invalid_one_counted(kind: str) -> None:
    async def work() -> None:
        world = World(kind)
        one, two, gone = world.transport(), world.transport(), world.transport()
        heard = RecordingReceiver()
        await gone.start(RecordingReceiver())
        await gone.close()
        one.send(two.place, b"before the start")
        assert one.send_errors == 1
        await one.start(RecordingReceiver())
        await two.start(heard)
        one.send(gone.place, b"x")
        one.send(two.place, bytes(70_000))
        one.send(two.place, b"y")
        await until(lambda: heard.packets, "the packet after")
        assert heard.packets == [(one.place, b"y")]
        assert one.send_errors >= 2
        await one.close()
        await two.close()
        one.send(two.place, b"after the end")

    run(work)


def test_streams_carry_bulk_data_in_order_and_close(kind: str) -> None:
    big = bytes(range(256)) * 8_000

    async def echo(stream: Stream) -> None:
        got = b""
        while len(got) < len(big):
            got += await stream.read()
        await stream.write(got[::-1])

    async def work() -> None:
        world = World(kind)
        one, two = world.transport(), world.transport()
        heard = RecordingReceiver(echo)
        await one.start(RecordingReceiver())
        await two.start(heard)
        stream = await one.connect(two.place)
        await stream.write(big)
        assert await read_all(stream) == big[::-1]
        assert heard.sources[0][0] == one.place[0]
        stream.close()
        stream.close()
        with pytest.raises(OSError, match=r"closed|reset|lost"):
            await stream.write(b"x")
        await one.close()
        await two.close()

    run(work)


def test_connect_failures_raise_oserror(kind: str) -> None:
    async def work() -> None:
        world = World(kind)
        one, two, gone = world.transport(), world.transport(), world.transport()
        await one.start(RecordingReceiver())
        await two.start(RecordingReceiver())
        await gone.start(RecordingReceiver())
        await gone.close()
        with pytest.raises(OSError, match=r".+"):
            await one.connect(gone.place)
        stream = await one.connect(two.place)
        with contextlib.suppress(OSError):
            assert await stream.read() == b""
        stream.close()
        await one.close()
        await two.close()

    run(work)


def test_writer_gets_backpressure_and_sees_disconnects(kind: str) -> None:
    done = []

    async def deaf(stream: Stream) -> None:
        await until(lambda: done, "the end")

    async def work() -> None:
        world = World(kind)
        one, two = world.transport(), world.transport()
        await one.start(RecordingReceiver())
        await two.start(RecordingReceiver(deaf))
        stream = await one.connect(two.place)

        async def fill() -> None:
            for _ in range(400):
                await stream.write(bytes(100_000))

        filling = asyncio.ensure_future(fill())
        await asyncio.sleep(0.05)
        assert not filling.done()
        done.append(True)
        with pytest.raises(OSError, match=r".*"):
            await filling
        stream.close()
        await one.close()
        await two.close()

    run(work)


def test_address_in_use_fails_until_released(kind: str) -> None:
    async def work() -> None:
        world = World(kind)
        one = world.transport()
        await one.start(RecordingReceiver())
        with pytest.raises(OSError, match=r"taken|in use"):
            await world.transport(one.place).start(RecordingReceiver())
        await one.close()
        again = world.transport(one.place)
        await again.start(RecordingReceiver())
        assert again.place == one.place
        await again.close()

    run(work)


def test_ipv6_behaves_like_ipv4(kind: str) -> None:
    async def echo(stream: Stream) -> None:
        await stream.write(await stream.read())

    async def work() -> None:
        world = World(kind)
        one, two = world.transport(("::1", 0)), world.transport(("::1", 0))
        heard = RecordingReceiver(echo)
        try:
            await one.start(RecordingReceiver())
        except OSError:
            pytest.skip("no IPv6 here")
        await two.start(heard)
        one.send(two.place, b"six")
        await until(lambda: heard.packets, "the packet")
        assert heard.packets == [(one.place, b"six")]
        stream = await one.connect(two.place)
        await stream.write(b"stream")
        assert await read_all(stream) == b"stream"
        assert heard.sources[0][0] == "::1"
        stream.close()
        await one.close()
        await two.close()

    run(work)
