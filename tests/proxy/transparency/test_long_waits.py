"""Exchanges in which one side is silent for longer than the usual proxy timeouts. All of them run at once."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.proxy.transparency.clients import digest, httpx_client, script
from tests.proxy.transparency.servers import HTTP_SERVERS
from tests.proxy.transparency.test_openai import complete, stream, warm_up
from tests.proxy.transparency.test_websockets import converse

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("transparency")]

SILENCE_S = 65


def slow_completion(path):
    return complete(path, delay=SILENCE_S)


def quiet_stream(path):
    return stream(path, pieces=2, gap=SILENCE_S)


def paused_upload(path):
    def body():
        yield b"a"
        time.sleep(SILENCE_S)
        yield b"b"

    with httpx_client(path) as client:
        return client.post("/", content=body()).raise_for_status().json()["sha256"]


def paused_download(path):
    with httpx_client(path) as client, client.stream("GET", "/", headers=script(text="a", repeat=1_000_000, pieces=30)) as response:
        time.sleep(SILENCE_S)
        return sum(map(len, response.iter_raw()))


def quiet_websocket(path):
    return asyncio.run(converse(path, ["a"], pause=SILENCE_S))[1]


EXPECTED = {
    slow_completion: "Grüße",
    quiet_stream: ["la", "la"],
    paused_upload: digest(b"ab"),
    paused_download: 30_000_000,
    quiet_websocket: ["hello", "a"],
}


def test_silence_does_not_end_an_exchange(deployments):
    warm_up(deployments("uvicorn"))
    cases = [
        (server, scenario) for server in HTTP_SERVERS for scenario in EXPECTED if scenario is not quiet_websocket or server == "uvicorn"
    ]
    with ThreadPoolExecutor(len(cases)) as pool:
        runs = {(server, scenario): pool.submit(deployments(server).compare, scenario) for server, scenario in cases}
    outcomes = {(server, scenario.__name__): run.exception() or run.result() for (server, scenario), run in runs.items()}
    assert outcomes == {(server, scenario.__name__): EXPECTED[scenario] for server, scenario in cases}
