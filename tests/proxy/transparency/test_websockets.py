"""The websockets client against uvicorn. Through a proxy it uses CONNECT; otherwise the agent sees the upgrade."""

import asyncio
import random

import pytest
from websockets.asyncio.client import connect
from websockets.exceptions import InvalidStatus

from tests.proxy.transparency.clients import TIMEOUT_S

pytestmark = pytest.mark.xdist_group("transparency")


async def converse(path, messages, target="/", pause=0):
    """Return the subprotocol, the received messages and the close code."""
    async with connect(f"ws://{path.address}{target}", proxy=path.proxy, subprotocols=["chat"], open_timeout=TIMEOUT_S) as socket:
        received = [await socket.recv()]
        await asyncio.sleep(pause)
        for message in messages:
            await socket.send(message)
            received.append(await socket.recv())
        await (await socket.ping())
        await socket.send("bye")
        await socket.wait_closed()
        return socket.subprotocol, received, socket.close_code


def test_conversation(deployments):
    large = random.Random(1).randbytes(500_000)
    direct = deployments("uvicorn").compare(lambda path: asyncio.run(converse(path, ["Grüße", large, ["frag", "ments"]])))
    assert direct == ("chat", ["hello", "Grüße", large, "fragments"], 4001)


def test_rejected_handshake(deployments):
    def scenario(path):
        with pytest.raises(InvalidStatus) as caught:
            asyncio.run(converse(path, [], "/forbidden"))
        return caught.value.response.status_code

    assert deployments("uvicorn").compare(scenario) == 403


@pytest.mark.parametrize("users", [30, pytest.param(400, marks=pytest.mark.slow)])
def test_reconnect_storm(deployments, users):
    async def storm(path):
        return await asyncio.gather(*(converse(path, [str(user)]) for user in range(users)))

    for path in deployments("uvicorn").paths * 2:  # one at a time, to stay within 1,024 open files
        assert asyncio.run(storm(path)) == [("chat", ["hello", str(user)], 4001) for user in range(users)], path.name
