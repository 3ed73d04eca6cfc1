"""Chat requests: generated conversations, and the Azure and Mooncake traces."""

import gzip
import json
from pathlib import Path
from random import Random
from typing import NamedTuple

from loadtest.balancing.workload import BYTES_PER_TOKEN, HELD_OUT, TUNING, read_trace
from loadtest.harness.data_sets import require

WORKLOADS = ("chat", "trimmed", "personas", "azure", "mooncake")
THINK_S = 12.0
TURNS_MAX = 18
MOONCAKE_BLOCK = 512


class Message(NamedTuple):
    role: str
    name: str
    """Stands for the text."""
    tokens: int


class Request(NamedTuple):
    at: float
    messages: tuple[Message, ...]
    generated: int

    def body(self, stream: bool = True) -> bytes:
        """The output length is in `max_completion_tokens`, which no router reads."""
        messages = [{"role": role, "content": f"{name} ".ljust(tokens * BYTES_PER_TOKEN, "x")} for role, name, tokens in self.messages]
        return json.dumps({"model": "chat", "messages": messages, "stream": stream, "max_completion_tokens": self.generated}).encode()


def conversations(workload: str, seconds: float, rate: float, seed: int) -> list[Request]:
    """`chat` has one system prompt. `trimmed` drops the older half of a history beyond eight turns.

    In `personas`, each conversation has a long system prompt of its own and keeps only its last three turns.
    """
    random, requests = Random(seed), []
    lead_s = TURNS_MAX * THINK_S
    for number in range(round((seconds + lead_s) * rate / (1 + TURNS_MAX / 2))):
        at = random.uniform(-lead_s, seconds)
        own = workload == "personas"
        system = Message("system", f"persona-{number}", random.randint(1_500, 3_000)) if own else Message("system", "shared", 500)
        turns = [Message("user", f"{number}-opening", random.randint(20, 200) if own else random.randint(500, 2_500))]
        for turn in range(random.randint(2, TURNS_MAX)):
            generated = min(round(random.lognormvariate(5.0, 0.6)), 800)
            if 0 <= at < seconds:
                requests.append(Request(at, (system, *turns), generated))
            turns += [
                Message("assistant", f"{number}-{turn}-reply", generated),
                Message("user", f"{number}-{turn}", random.randint(20, 200)),
            ]
            if own:
                turns = turns[-7:]
            elif workload == "trimmed" and len(turns) > 16:
                turns = turns[8:]
            at += THINK_S * random.uniform(0.6, 1.4)
    return sorted(requests)


def azure(data: Path, tuning: bool) -> list[Request]:
    """The trace has no text, so no two prompts share a prefix."""
    trace = read_trace(require(data / "azure-llm-conversations.csv.gz"), TUNING if tuning else HELD_OUT, 1.0)
    return [Request(one.at, (Message("user", str(number), one.prompt),), one.generated) for number, one in enumerate(trace)]


def mooncake(data: Path, tuning: bool) -> list[Request]:
    """The trace has block hashes but no roles, so blocks become alternating messages."""
    with gzip.open(require(data / "mooncake-conversation.jsonl.gz"), "rt") as file:
        rows = [json.loads(line) for line in file][slice(0, 6_000) if tuning else slice(6_000, None)]
    requests = []
    for row in rows:
        roles = ["system", *("user", "assistant") * len(row["hash_ids"])]
        messages = tuple(Message(role, str(block), MOONCAKE_BLOCK) for role, block in zip(roles, row["hash_ids"], strict=False))
        requests.append(Request((row["timestamp"] - rows[0]["timestamp"]) / 1000, messages, max(row["output_length"], 1)))
    return requests


def load(workload: str, seconds: float, rate: float, seed: int, data: Path, tuning: bool = False) -> list[Request]:
    """`rate` applies to generated conversations. Traces keep their recorded arrival times."""
    if workload not in ("azure", "mooncake"):
        return conversations(workload, seconds, rate, seed)
    return [one for one in (azure if workload == "azure" else mooncake)(data, tuning) if one.at < seconds]
