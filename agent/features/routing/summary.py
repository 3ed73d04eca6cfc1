"""Recent model traffic, as agents report it and the coordinator adds it up."""

from collections import deque
from collections.abc import Iterable, Sequence
from typing import Annotated, Final

from msgspec import Struct

from agent.core.histogram import quantile_ms
from agent.core.schema import choice
from agent.proxy.inference.core.stats import FIRST_TOKEN_BOUNDS_S, PER_TOKEN_BOUNDS_S, ServiceStats

WINDOW: Final = 10
"""Readings, about a second apart."""
COUNTS: Final = ("requests", "errors", "input", "output", "cached")


class ModelReport(Struct, frozen=True):
    """One entry of the report section `inference`. All values are per second."""

    service: str
    model: str
    counts: tuple[float, ...]
    """In the order of `COUNTS`."""
    first_token: tuple[float, ...]
    """By bucket, like `per_token`."""
    per_token: tuple[float, ...]


class ModelSummary(Struct, frozen=True):
    service: str
    model: str
    measured_at: Annotated[str, choice(("client", "server"))]
    requests_per_s: float
    errors_per_s: float
    input_tokens_per_s: float
    output_tokens_per_s: float
    cached_tokens_per_s: float
    first_token_p50_ms: float | None
    first_token_p99_ms: float | None
    per_token_p50_ms: float | None


def _add(rows: Iterable[Sequence[float]]) -> tuple[float, ...]:
    return tuple(map(sum, zip(*rows, strict=False)))


class RateWindow:
    """Turns one service's cumulative stats into rates."""

    def __init__(self, now: float) -> None:
        self._readings: deque[tuple[float, dict[str, tuple[float, ...]], int, float]] = deque([(now, {}, 0, 0.0)], maxlen=WINDOW + 1)

    def read(self, stats: ServiceStats, waiting: float, now: float) -> None:
        """`waiting` is the length of the servers' queues."""
        rows: dict[str, list[Sequence[float]]] = {}
        for labels, calls in stats.calls.items():
            ended = {error: histogram.count for error, histogram in calls.durations.items()}
            errors = sum(count for error, count in ended.items() if error not in ("", "cancelled"))
            tokens = [calls.tokens[kind, "reported"] + calls.tokens[kind, "estimated"] for kind in COUNTS[2:]]
            rows.setdefault(labels.model, []).append(
                (sum(ended.values()), errors, *tokens, *calls.first_token.buckets, *calls.per_token.buckets)
            )
        self._readings.append((now, {model: _add(found) for model, found in rows.items()}, stats.started, waiting))

    def reports(self, service: str) -> list[ModelReport]:
        (start, before, *_), (end, after, *_) = self._readings[0], self._readings[-1]
        reports = []
        for model, totals in after.items():
            earlier = before.get(model) or (0.0,) * len(totals)
            rates = tuple(round((new - old) / max(end - start, 1.0), 3) for new, old in zip(totals, earlier, strict=True))
            split = len(COUNTS) + len(FIRST_TOKEN_BOUNDS_S) + 1
            reports.append(ModelReport(service, model, rates[: len(COUNTS)], rates[len(COUNTS) : split], rates[split:]))
        return reports

    def queue_time_s(self) -> float:
        """By Little's law: the time that requests spent in the queue, per request that left it."""
        (start, _, before, _), *later = self._readings
        if not later:
            return 0.0
        waited_s = (later[-1][0] - start) * sum(reading[3] for reading in later) / len(later)
        return min(waited_s / max(later[-1][2] - before, 1), 60.0)


def summarize(service: str, model: str, measured_at: str, reports: Sequence[ModelReport]) -> ModelSummary:
    counts = (*_add(report.counts for report in reports), *(0.0,) * len(COUNTS))
    first_token = [round(1000 * rate) for rate in _add(report.first_token for report in reports)]
    per_token = [round(1000 * rate) for rate in _add(report.per_token for report in reports)]
    requests, errors, sent, generated, cached = (round(rate, 3) for rate in counts[: len(COUNTS)])
    p50, p99 = (quantile_ms(FIRST_TOKEN_BOUNDS_S, first_token, share) for share in (0.5, 0.99))
    return ModelSummary(
        service, model, measured_at, requests, errors, sent, generated, cached, p50, p99, quantile_ms(PER_TOKEN_BOUNDS_S, per_token, 0.5)
    )
