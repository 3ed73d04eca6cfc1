"""Measures the delay that the endpoint adds to a model's first token: `python -m loadtest.completions.first_token`.

One user with a long history holds a new chat. Each request also goes straight to the model, and the difference is reported. The agent's
CPU time covers whole turns, including the work that the first token does not wait for.
"""

import argparse
import json
import tempfile
import time
from collections.abc import Iterator
from http.client import HTTPConnection
from statistics import quantiles

import psutil

from loadtest.completions.texts import Texts
from loadtest.users.builds import add_build_options, chosen_builds
from pilotfish import Sidecar
from tests.compat.builds import Agent, Build
from tests.harness.completions import ScriptedModel

RESENT_MESSAGES = 40
WARM_UP_TURNS = 5
PAUSE_S = 0.1


def delayed(text: str, delay_s: float) -> Iterator[str]:
    time.sleep(delay_s)
    yield text


def first_token_ms(address: str, body: bytes) -> float:
    connection = HTTPConnection(address, timeout=120)
    started = time.perf_counter()
    connection.request("POST", "/v1/chat/completions", body, {"Content-Type": "application/json"})
    response = connection.getresponse()
    line = response.readline()
    elapsed_ms = (time.perf_counter() - started) * 1000
    response.read()
    connection.close()
    if b'"content"' not in line or response.getheader("Pilotfish-Stored", "true") != "true":
        raise RuntimeError(f"unexpected response: {response.getheaders()} {line!r}")
    return elapsed_ms


def added_delays_ms(model: ScriptedModel, address: str, user: str, texts: Iterator[str], turns: int, prefill_s: float) -> list[float]:
    transcript = []
    added = []
    for _ in range(WARM_UP_TURNS + turns):
        transcript.append({"role": "user", "content": next(texts)})
        body = json.dumps({"model": "mira", "user": user, "stream": True, "messages": transcript[-RESENT_MESSAGES:]}).encode()
        reply = next(texts)
        model.replies += [delayed(reply, prefill_s), delayed(reply, prefill_s)]
        direct_ms = first_token_ms(model.address, body)
        added.append(first_token_ms(address, body) - direct_ms)
        transcript.append({"role": "assistant", "content": reply})
        time.sleep(PAUSE_S)
    return added[WARM_UP_TURNS:]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--messages", type=int, default=10_000)
    parser.add_argument("--chats", type=int, nargs="+", default=[1, 20, 200], help="how many chats hold them; 0 for a new user")
    parser.add_argument("--turns", type=int, default=200)
    parser.add_argument("--prefill-ms", type=float, default=20.0, help="the model's own delay")
    add_build_options(parser)
    args = parser.parse_args()
    for name, build in chosen_builds(args).items():
        print(name)
        measure(build, args)


def measure(build: Build, args: argparse.Namespace) -> None:
    texts = iter(Texts().sentence, None)
    with (
        tempfile.TemporaryDirectory() as folder,
        ScriptedModel() as model,
        Agent(build, {**model.sections(), "documents": {"data": folder}}) as agent,
        Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar,
    ):
        process = psutil.Process(agent.pid)
        for chats in args.chats:
            user = f"user_{chats}"
            for chat in range(chats):
                numbers = range(args.messages // chats)
                messages = ({"id": str(number), "author": user, "time": 1.7e9, "content": next(texts)} for number in numbers)
                sidecar.persona("mira").import_messages(f"{user}/{chat}", messages)
            sidecar.search_messages(user, "index")
            cpu_before_s = sum(process.cpu_times()[:2])
            added = added_delays_ms(model, agent.addresses["api"][0], user, texts, args.turns, args.prefill_ms / 1000)
            percentiles = quantiles(added, n=100, method="inclusive")
            cpu_ms = (sum(process.cpu_times()[:2]) - cpu_before_s) * 1000 / (WARM_UP_TURNS + args.turns)
            print(f"{chats} earlier chats: p50 {percentiles[49]:.1f} ms, p99 {percentiles[98]:.1f} ms added; {cpu_ms:.1f} CPU ms per turn")


if __name__ == "__main__":
    main()
