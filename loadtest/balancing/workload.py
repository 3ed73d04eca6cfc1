"""The request trace and the inference server model, shared by the simulation and the replay with real processes."""

import csv
import gzip
from datetime import datetime
from heapq import heapreplace
from pathlib import Path
from random import Random
from typing import NamedTuple

TUNING = slice(0, 7_500)
HELD_OUT = slice(12_000, 18_400)
WARM_UP = 0.15
"""The share of requests that is not scored."""
AGENTS = 3
BYTES_PER_TOKEN = 4
PREFILL_SPEEDUP = 200
"""A prompt token takes this many times less than a generated one."""
FLEETS = {
    "speeds": [(2.0, 12)] * 2 + [(1.0, 12)] * 4 + [(0.5, 12)] * 2,
    "sizes": [(1.5, 16)] * 2 + [(1.0, 12)] * 4 + [(0.75, 8)] * 2,
    "uniform": [(1.0, 12)] * 8,
}
"""The relative speed and the number of batch slots of each backend."""


class Request(NamedTuple):
    at: float
    prompt: int
    generated: int


class Backend:
    """Requests wait in order for a batch slot, prefill one at a time, then generate in parallel."""

    def __init__(self, token_s: float, slots: int) -> None:
        self.token_s = token_s
        self.slots = [0.0] * slots
        self._prefill_until = 0.0
        self._ends: list[float] = []

    def serve(self, now: float, prompt: int, generated: int) -> tuple[float, float]:
        """The times of the first and last token."""
        first = self._prefill_until = max(now, self.slots[0], self._prefill_until) + prompt * self.token_s / PREFILL_SPEEDUP
        last = first + generated * self.token_s
        heapreplace(self.slots, last)
        self._ends = [end for end in self._ends if end > now] + [last]
        return first, last

    def report(self, now: float) -> dict[str, float]:
        active, slots = sum(end > now for end in self._ends), len(self.slots)
        return {"ai": min(active / slots, 1.0), "queue": float(max(active - slots, 0))}


def read_trace(path: Path, part: slice, speedup: float) -> list[Request]:
    with gzip.open(path, "rt") as file:
        rows = list(csv.reader(file))[1:][part]
    start = datetime.fromisoformat(rows[0][0])
    return [Request((datetime.fromisoformat(at) - start).total_seconds() / speedup, int(prompt), int(out)) for at, prompt, out in rows]


def uniform(like: list[Request], seed: int) -> list[Request]:
    """Identical requests with Poisson arrivals at the same mean rate."""
    random = Random(seed)
    return sorted(Request(random.uniform(0, like[-1].at), 1_000, 200) for _ in like)


def backends(fleet: str, requests: list[Request], load: float) -> list[Backend]:
    """Backends whose total capacity the requests use to the share `load`, on average."""
    tokens_per_s = sum(one.generated + one.prompt / PREFILL_SPEEDUP for one in requests) / requests[-1].at
    token_s = load * sum(speed * slots for speed, slots in FLEETS[fleet]) / tokens_per_s
    return [Backend(token_s / speed, slots) for speed, slots in FLEETS[fleet]]


def percentile(values: list[float], share: float) -> float:
    """Of values in arrival order, without the warm-up."""
    scored = sorted(values[int(WARM_UP * len(values)) :])
    return scored[int(share * len(scored))]
