"""Latency and token counts of model calls. Bucket bounds follow OpenTelemetry's GenAI conventions."""

import re
from collections import Counter
from typing import Final, NamedTuple

from agent.core.histogram import Histogram

DURATION_BOUNDS_S: Final = tuple(0.01 * 2**power for power in range(14))
FIRST_TOKEN_BOUNDS_S: Final[tuple[float, ...]] = (
    0.001,
    0.005,
    0.01,
    0.02,
    0.04,
    0.06,
    0.08,
    0.1,
    0.25,
    0.5,
    0.75,
    1.0,
    2.5,
    5.0,
    7.5,
    10.0,
    20.0,
    40.0,
    80.0,
)
"""The last three extend the conventions, for servers with a queue."""
PER_TOKEN_BOUNDS_S: Final[tuple[float, ...]] = (0.01, 0.025, 0.05, 0.075, 0.1, 0.15, 0.2, 0.3, 0.4, 0.5, 0.75, 1.0, 2.5)
TOKEN_BOUNDS: Final = tuple(4.0**power for power in range(14))
MODELS_MAX: Final = 16
OTHER: Final = "_OTHER"
_MODEL_NAME: Final = re.compile(r"[\w.:/@+-]{1,96}", re.ASCII)


class Labels(NamedTuple):
    operation: str
    provider: str
    model: str


class Usage(NamedTuple):
    """`estimated` says that the server reported no counts, or only some."""

    input: int
    output: int
    cached: int
    estimated: bool


def model_label(model: str) -> str:
    """Clients choose the name, so anything but an identifier could be private text."""
    return model if _MODEL_NAME.fullmatch(model) else OTHER


class CallStats:
    def __init__(self) -> None:
        self.durations: dict[str, Histogram] = {}
        """By error type, which is empty for a success."""
        self.first_token = Histogram(FIRST_TOKEN_BOUNDS_S)
        self.per_token = Histogram(PER_TOKEN_BOUNDS_S)
        self.usage = {"input": Histogram(TOKEN_BOUNDS), "output": Histogram(TOKEN_BOUNDS)}
        self.tokens: Counter[tuple[str, str]] = Counter()
        """By type and source."""

    def record(self, duration_s: float, error: str, usage: Usage | None, per_token_s: float | None) -> None:
        if error not in self.durations:
            self.durations[error] = Histogram(DURATION_BOUNDS_S)
        self.durations[error].add(duration_s)
        if per_token_s is not None:
            self.per_token.add(per_token_s)
        if usage is None:
            return
        source = "estimated" if usage.estimated else "reported"
        self.tokens.update({("input", source): usage.input, ("output", source): usage.output, ("cached", source): usage.cached})
        if not usage.estimated:
            self.usage["input"].add(usage.input)
            self.usage["output"].add(usage.output)


class ServiceStats:
    def __init__(self) -> None:
        self.calls: dict[Labels, CallStats] = {}
        self.fallbacks: Counter[str] = Counter()
        """By destination."""
        self.fallbacks_skipped: Counter[str] = Counter()
        """Failed calls that could not use the configured fallback, by reason."""
        self.unread: Counter[str] = Counter()
        """Bodies that were forwarded without being read, by reason."""
        self.started = 0
        """Calls that received a first token."""
        self._models: set[str] = set()

    def of(self, labels: Labels, accepted: bool) -> CallStats:
        """A model gets its own series once a server has accepted a request for it."""
        if accepted and len(self._models) < MODELS_MAX:
            self._models.add(labels.model)
        if labels.model not in self._models:
            labels = labels._replace(model=OTHER)
        if labels not in self.calls:
            self.calls[labels] = CallStats()
        return self.calls[labels]
