"""Compares a turn's cost in the three wire formats: `python -m loadtest.completions.formats`.

Each format's user resends a whole stored chat, with its replies as that format's clients return them, and gets a stream from a scripted
model. The formats take turns, so that a busy machine slows them alike. The cost is the median of the agent's CPU time.
"""

import argparse
import json
import re
import statistics
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import httpx

from loadtest.completions.large_user import IMPORT_BATCH, sentence
from loadtest.harness.processes import cpu_s
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel

WARM_UP_TURNS = 3
REPLY_TOKENS = 60
TOKEN_INTERVAL_S = 0.002
SETTLE_S = 0.03
"""For the work that follows a reply's end."""
REPLY_CONTENT: dict[str, Callable[[str], Any]] = {
    "chat/completions": str,
    "responses": lambda text: [{"type": "output_text", "text": text, "annotations": []}],
    "messages": lambda text: [{"type": "text", "text": text}],
}


class Pause(threading.Event):
    """A step of the scripted stream that takes `TOKEN_INTERVAL_S`."""

    def wait(self, timeout: float | None = None) -> bool:
        return super().wait(TOKEN_INTERVAL_S)


class Trial:
    def __init__(self, stack: ExitStack) -> None:
        self._model = stack.enter_context(ScriptedModel())
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        self._agent = stack.enter_context(AgentProcess({**self._model.sections(), "documents": {"data": folder}}))
        self._address = self._agent.addresses["api"][0]
        self._http = stack.enter_context(httpx.Client(base_url=f"http://{self._address}/v1/", trust_env=False, timeout=120))

    def store(self, user: str, texts: list[str]) -> None:
        authors = (user, "mira")
        messages = [{"id": str(at), "author": authors[at % 2], "time": 1.7e9 + at, "content": text} for at, text in enumerate(texts)]
        for start in range(0, len(messages), IMPORT_BATCH):
            batch = {"messages": messages[start : start + IMPORT_BATCH], "user": user}
            self._http.post("personas/mira/import", params={"conversation": f"{user}/chat"}, json=batch).raise_for_status()

    def turn(self, path: str, user: str, texts: list[str], reply: str) -> float:
        """Return the CPU seconds of a turn that ends in the last of `texts`."""
        messages = [
            {"role": "assistant", "content": REPLY_CONTENT[path](text)} if at % 2 else {"role": "user", "content": text}
            for at, text in enumerate(texts)
        ]
        body = json.dumps({"model": "mira", "stream": True, "input" if path == "responses" else "messages": messages})
        self._model.replies.append([step for token in re.findall(r" ?\w+", reply) for step in (token, Pause())])
        before = cpu_s(self._agent.pid)
        response = self._http.post(path, content=body, headers={"Authorization": f"Bearer user:{user}"})
        time.sleep(SETTLE_S)
        used = cpu_s(self._agent.pid) - before
        if (response.headers.get("Pilotfish-Chat"), response.headers.get("Pilotfish-Stored")) != (f"{user}/chat", "true"):
            raise RuntimeError(f"a turn through {path} was not stored in its chat: {response.status_code} {response.headers}")
        return used

    def compare(self, length: int, turns: int) -> dict[str, float]:
        """Return each format's median. Every turn has the latest `length` messages, and a new one."""
        texts = [sentence(REPLY_TOKENS if at % 2 else 15) for at in range(length)]
        users = {path: f"{path.rpartition('/')[2]}-{length}" for path in REPLY_CONTENT}
        for user in users.values():
            self.store(user, texts)
        costs: dict[str, list[float]] = {path: [] for path in users}
        paths = deque(users)
        for _ in range(WARM_UP_TURNS + turns):
            question, reply = sentence(15), sentence(REPLY_TOKENS)
            for path in paths:
                costs[path].append(self.turn(path, users[path], [*texts[-length:], question], reply))
            texts += [question, reply]
            paths.rotate()
        return {path: statistics.median(used[WARM_UP_TURNS:]) for path, used in costs.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=60, help="for each format and length (60)")
    options = parser.parse_args()
    with ExitStack() as stack:
        trial = Trial(stack)
        for length in (20, 2000):
            costs = trial.compare(length, options.turns)
            for path, cost in costs.items():
                print(f"{length} messages, {path}: {cost * 1000:.1f} ms, {cost / costs['chat/completions']:.2f} times Chat Completions")


if __name__ == "__main__":
    main()
