"""A model of an inference server. Each step decodes one token per running request, and prefills one chunk of uncached prompt tokens."""

from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

STEP_S = 0.02
SEQUENCE_S = 0.0004
PREFILL_TOKEN_S = 0.0001
CHUNK_TOKENS = 2_048
BATCH_MAX = 48
CACHE_TOKENS = 400_000
IDLE_STEPS = 4
"""Steps are merged while nothing prefills, to save timers."""
FLEETS = {"equal": (1.0,) * 8, "unequal": (1.75, 1.75, 1.0, 1.0, 1.0, 1.0, 0.45, 0.45)}


@dataclass(eq=False)
class Job:
    blocks: Sequence[tuple[str, int]]
    to_generate: int
    on_first_token: Callable[[], None]
    on_end: Callable[[], None]
    to_prefill: int = 0


class Engine:
    """`call_later(seconds, callback)` is an event loop's or a simulation's."""

    def __init__(self, speed: float, call_later: Callable[[float, Callable[[], None]], object]) -> None:
        self._speed, self._call_later = speed, call_later
        self.queue: deque[Job] = deque()
        self.batch: list[Job] = []
        self.prompt_tokens = self.reused_tokens = 0
        self._cache: OrderedDict[str, int] = OrderedDict()
        self._cached_tokens = 0
        self._stepping = False

    def submit(self, job: Job) -> None:
        self.queue.append(job)
        if not self._stepping:
            self._step()

    def _admit(self, job: Job) -> None:
        keys, key = [], ""
        for name, _ in job.blocks:
            keys.append(key := str(hash((key, name))))
        total = sum(tokens for _, tokens in job.blocks)
        reused = sum(self._cache.get(key, 0) for key in keys)  # eviction takes a prompt's last block first
        for key, (_, tokens) in reversed(list(zip(keys, job.blocks, strict=True))):
            self._cached_tokens += tokens - self._cache.pop(key, 0)
            self._cache[key] = tokens
        while self._cached_tokens > CACHE_TOKENS:
            self._cached_tokens -= self._cache.popitem(last=False)[1]
        self.prompt_tokens += total
        self.reused_tokens += reused
        job.to_prefill = max(total - reused, 1)
        self.batch.append(job)

    def _step(self) -> None:
        while self.queue and len(self.batch) < BATCH_MAX:
            self._admit(self.queue.popleft())
        self._stepping = bool(self.batch)
        if not self._stepping:
            return
        prefilled, started = 0, []
        for job in self.batch:
            if job.to_prefill and prefilled < CHUNK_TOKENS:
                tokens = min(job.to_prefill, CHUNK_TOKENS - prefilled)
                job.to_prefill -= tokens
                prefilled += tokens
                if not job.to_prefill:
                    started.append(job)
        steps = 1 if prefilled else IDLE_STEPS
        seconds = steps * (STEP_S + SEQUENCE_S * len(self.batch)) + PREFILL_TOKEN_S * prefilled
        self._call_later(seconds / self._speed, lambda: self._emit(started, steps))

    def _emit(self, started: list[Job], steps: int) -> None:
        for job in started:
            job.on_first_token()
        for job in self.batch:
            if not job.to_prefill:
                job.to_generate -= steps
                if job.to_generate <= 0:
                    job.on_end()
        self.batch = [job for job in self.batch if job.to_prefill or job.to_generate > 0]
        self._step()
