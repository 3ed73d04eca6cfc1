"""Counts the prompt tokens that real llama.cpp servers take from their cache."""

import json
from contextlib import ExitStack
from pathlib import Path
from random import Random
from urllib.request import ProxyHandler, Request, build_opener

from loadtest.chat.replay import SIDECARS, start, start_sidecar
from loadtest.harness.processes import free_port, get, until

SERVERS = 3
CONVERSATIONS = 5
TURNS = 4
WORDS = ("amber", "bridge", "cellar", "dragon", "ember", "forest", "gate", "harbour", "island", "jewel", "knight", "lantern")


def _chat(port: int, messages: list[dict[str, str]]) -> tuple[str, dict[str, float]]:
    """The reply and the server's `timings`."""
    body = json.dumps({"model": "chat", "messages": messages, "stream": True, "max_tokens": 12, "temperature": 0}).encode()
    request = Request(f"http://127.0.0.1:{port}/v1/chat/completions", body, {"Content-Type": "application/json"})
    with build_opener(ProxyHandler({})).open(request, timeout=300) as response:
        events = [json.loads(line[5:]) for line in response if line.startswith(b"data: {")]
    return "".join(choice["delta"].get("content") or "" for event in events for choice in event["choices"]), events[-1]["timings"]


def measure(router: str, program: str, model: Path, seed: int) -> tuple[float, int, int]:
    """The share of follow-up prompt tokens that were cached, the follow-ups with less than half cached, and all follow-ups."""
    random = Random(seed)
    with ExitStack() as stack:
        ports = [free_port() for _ in range(SERVERS)]
        for port in ports:
            options = ["-t", "1", "-np", "4", "-c", "8192", "--metrics", "--host", "127.0.0.1", "--port", str(port)]
            process = start(stack, [program, "-m", str(model), *options])
            until(lambda port=port: get(port, "/health")[0] == 200, process, "llama.cpp")
        sidecars = [start_sidecar(stack, router, ports, [1.0] * SERVERS) for _ in range(SIDECARS)]
        histories = [[{"role": "system", "content": "You are the keeper of an inn."}] for _ in range(CONVERSATIONS)]
        counts = []
        for turn in range(TURNS):
            for history in random.sample(histories, len(histories)):
                history.append({"role": "user", "content": " ".join(random.choices(WORDS, k=10 if turn else 200))})
                reply, timings = _chat(random.choice(sidecars), history)
                history.append({"role": "assistant", "content": reply})
                if turn:
                    counts.append((timings["cache_n"], timings["cache_n"] + timings["prompt_n"]))
    return sum(cached for cached, _ in counts) / sum(total for _, total in counts), sum(2 * a < b for a, b in counts), len(counts)
