"""Prefetch metrics for HTTP services and the object cache."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from agent.features.objects.spec import OBJECTS
from agent.features.prefetch.spec import PREFETCHER
from agent.framework.context import AgentContext
from agent.framework.metrics import Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.cache.prefetch.planner import Planner

OBJECTS_LABEL: Final = "objects:"
"""The `service` label value used for the object cache."""


def _trainings(agent: AgentContext) -> Iterator[tuple[tuple[str, str], int]]:
    for name, planner in _planners(agent).items():
        yield (name, "dismissed"), planner.stats.dismissed
    if (prefetcher := agent.get(PREFETCHER)) is not None:
        for name, service in prefetcher.services.items():
            yield (name, "taken"), service.trainings["taken"]
            yield (name, "kept"), service.trainings["kept"]


METRICS: Final[MetricDefinitions] = {}
_AGENT: MetricSource[AgentContext] = MetricSource(METRICS)
_PLANNER: MetricSource[Planner] = MetricSource(METRICS, "service")

_PLANNER.counter("pilotfish_prefetch_visits", "Requests observed by the prefetch predictor", lambda planner: planner.stats.visits)
_PLANNER.counter(
    "pilotfish_prefetch_predictions",
    "Predictions of uncached entries: fetched, unknown (never cached), unworthy (too little benefit), over_budget",
    lambda planner: {outcome: getattr(planner.stats, outcome) for outcome in ("fetched", "unknown", "unworthy", "over_budget")},
    by="outcome",
)
_PLANNER.counter(
    "pilotfish_prefetch_fetches",
    "Prefetches: used, late (requested before arrival or after removal), wasted (never requested), failed (not stored)",
    lambda planner: {outcome: getattr(planner.stats, outcome) for outcome in ("used", "late", "wasted", "failed")},
    by="outcome",
)
_PLANNER.counter("pilotfish_prefetch_fetched_bytes", "Bytes prefetched", lambda planner: planner.stats.fetched_bytes)
_PLANNER.counter(
    "pilotfish_prefetch_wasted_bytes", "Prefetched bytes that were not requested in time", lambda planner: planner.stats.wasted_bytes
)
_PLANNER.counter(
    "pilotfish_prefetch_saved_seconds", "Estimated miss latency saved by prefetching", lambda planner: planner.stats.saved_ms / 1000.0
)
_PLANNER.gauge(
    "pilotfish_prefetch_ranker",
    "1 while the ranker makes predictions, 0 while the Markov chain does",
    lambda planner: int(planner.ranker is not None),
)
_AGENT.counter(
    "pilotfish_prefetch_trainings",
    "Ranker training results: taken (adopted), kept (the current model is as good), dismissed (worse than the Markov chain)",
    _trainings,
    by=("service", "outcome"),
)
_PLANNER.gauge(
    "pilotfish_prefetch_loss",
    "Recent mean log loss of the chain and the ranker on the same predictions; 0 without a ranker",
    lambda planner: {"chain": planner.comparison.chain, "ranker": planner.comparison.ranker},
    by="by",
)
_PLANNER.gauge("pilotfish_prefetch_in_flight", "Prefetches in flight", lambda planner: planner.budget.in_flight)


def prefetch_metrics(families: Families, agent: AgentContext) -> None:
    _AGENT.collect(families, agent)
    for name, planner in _planners(agent).items():
        _PLANNER.collect(families, planner, name)


def _planners(agent: AgentContext) -> dict[str, Planner]:
    prefetcher, objects = agent.get(PREFETCHER), agent.get(OBJECTS)
    found = {name: service.planner for name, service in prefetcher.services.items()} if prefetcher is not None else {}
    if objects is not None and objects.ahead is not None:
        found[OBJECTS_LABEL] = objects.ahead.planner
    return found
