"""Paces scale-ups for a latency target: one step at a time, and the next only if the last has helped.

A slow model or database makes a service miss its target however many replicas it has. A surge does not wait for any of this, since the
load shows how many replicas it needs.
"""

from collections import deque
from statistics import median
from typing import Final, NamedTuple

from msgspec.structs import replace

from agent.fleet.coordinator.scaling.core.targets import MetricRecommendation, round_up

SAMPLES: Final = 6
SAMPLES_MIN: Final = 3
SETTLE_S: Final = 15.0
"""A step is judged by the median of the last samples, once its replicas have been ready for this long."""
HELPED_EXPONENT: Final = 1 / 3
"""A step has helped if latency fell by this power of the growth in replicas: by a fifth for a doubling."""
LOAD_GROWTH: Final = 1.5
"""With this much more load, it is unknown whether a step has helped."""
RECOVERED: Final = 0.8
"""Below this fraction of the target, the last step is forgotten."""
LOAD_PER_REPLICA_MIN: Final = 1.0
"""Meeting the target with less load says nothing about a replica's capacity."""


class _Sample(NamedTuple):
    latency_s: float
    load: float


class _Step(NamedTuple):
    """The state before a scale-up."""

    ready: float
    before: _Sample


class LatencySteps:
    """Follows one latency target of one service."""

    def __init__(self) -> None:
        self._samples: deque[_Sample] = deque(maxlen=SAMPLES)
        """Since the number of ready replicas last changed."""
        self._ready = 0.0
        self._ready_since = 0.0
        self._step: _Step | None = None
        self._proven_load = 0.0
        """The highest load per replica at which the target was met."""

    def review(self, now: float, wanted: MetricRecommendation, current: int, ready: float, load: float) -> MetricRecommendation:
        """Return the recommendation that applies in place of the latency rule's own. Call it for every decision."""
        if ready != self._ready:
            self._ready, self._ready_since = ready, now
            self._samples.clear()
        if not wanted.mean or wanted.replicas is None:
            return wanted
        self._samples.append(_Sample(wanted.mean, load))
        usual = _Sample(*map(median, zip(*self._samples, strict=True)))
        if wanted.replicas <= current:
            self._note_success(wanted, usual)
            return wanted
        obstacle = self._obstacle(now, wanted.target, current, usual)
        step = current if obstacle else wanted.replicas
        surge = self._for_load(load, wanted.mean / wanted.target)
        if max(step, surge) > current and ready >= current:
            self._step = _Step(ready, _Sample(max(usual.latency_s, wanted.target), max(usual.load, load)))
        measured = f"{wanted.metric}: {wanted.mean:.3g} s, objective {wanted.target:g} s"
        if surge > step:
            return replace(wanted, replicas=surge, why=f"{measured}: it was met at a load of {self._proven_load:.3g} per replica")
        return replace(wanted, replicas=current, why=f"{measured}: {obstacle}") if obstacle else wanted

    def _note_success(self, wanted: MetricRecommendation, usual: _Sample) -> None:
        if usual.latency_s <= wanted.target and usual.load >= LOAD_PER_REPLICA_MIN * self._ready:
            self._proven_load = max(self._proven_load, usual.load / self._ready)
        if len(self._samples) == SAMPLES and usual.latency_s < RECOVERED * wanted.target:
            self._step = None

    def _for_load(self, load: float, ratio: float) -> int:
        """Return the replicas that the load has needed before, but grow no more than the latency has."""
        return round_up(min(load / self._proven_load, ratio * self._ready)) if self._proven_load else 0

    def _obstacle(self, now: float, target_s: float, current: int, usual: _Sample) -> str:
        """Return why there must be no further step now, or an empty string."""
        if self._ready < current:
            return "waiting for the replicas that are starting"
        step = self._step
        if step is None or self._ready <= step.ready:
            return ""
        if len(self._samples) < SAMPLES_MIN or now - self._ready_since < SETTLE_S:
            return "measuring the effect of the last replicas"
        if usual.latency_s <= target_s:
            return "it is usually met"
        has_helped = usual.latency_s < step.before.latency_s * (step.ready / self._ready) ** HELPED_EXPONENT
        if has_helped or usual.load > LOAD_GROWTH * step.before.load:
            return ""
        return f"growing from {step.ready:g} to {self._ready:g} replicas has not helped"
