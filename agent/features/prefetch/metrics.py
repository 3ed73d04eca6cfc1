"""Prefetch metrics for HTTP services and the object cache."""

from typing import TYPE_CHECKING, Final

from agent.features.objects.spec import OBJECTS
from agent.features.prefetch.spec import PREFETCHER
from agent.framework.context import AgentContext
from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.core.prefetch.planner import Planner

PREFIX: Final = "pilotfish_prefetch_"
_SERVICE: Final = ("service",)
OBJECTS_LABEL: Final = "objects:"
"""The `service` label value used for the object cache."""
METRICS: Final[MetricDefinitions] = {
    PREFIX + "visits": ("counter", _SERVICE, "Requests observed by the prefetch predictor"),
    PREFIX + "predictions": (
        "counter",
        ("service", "outcome"),
        "Predictions of uncached entries: fetched, unknown (never cached), unworthy (too little benefit), over_budget",
    ),
    PREFIX + "fetches": (
        "counter",
        ("service", "outcome"),
        "Prefetches: used, late (requested before arrival or after removal), wasted (never requested), failed (not stored)",
    ),
    PREFIX + "fetched_bytes": ("counter", _SERVICE, "Bytes prefetched"),
    PREFIX + "wasted_bytes": ("counter", _SERVICE, "Prefetched bytes that were not requested in time"),
    PREFIX + "saved_seconds": ("counter", _SERVICE, "Estimated miss latency saved by prefetching"),
    PREFIX + "ranker": ("gauge", _SERVICE, "1 while the ranker makes predictions, 0 while the Markov chain does"),
    PREFIX + "trainings": (
        "counter",
        ("service", "outcome"),
        "Ranker training results: taken (adopted), kept (the current model is as good), dismissed (worse than the Markov chain)",
    ),
    PREFIX + "loss": (
        "gauge",
        ("service", "by"),
        "Recent mean log loss of the chain and the ranker on the same predictions; 0 without a ranker",
    ),
    PREFIX + "in_flight": ("gauge", _SERVICE, "Prefetches in flight"),
}


def prefetch_metrics(families: Families, agent: AgentContext) -> None:
    for name, planner in _planners(agent).items():
        stats = planner.stats
        families.add(PREFIX + "visits", (name,), stats.visits)
        for outcome in ("fetched", "unknown", "unworthy", "over_budget"):
            families.add(PREFIX + "predictions", (name, outcome), getattr(stats, outcome))
        for outcome in ("used", "late", "wasted", "failed"):
            families.add(PREFIX + "fetches", (name, outcome), getattr(stats, outcome))
        families.add(PREFIX + "fetched_bytes", (name,), stats.fetched_bytes)
        families.add(PREFIX + "wasted_bytes", (name,), stats.wasted_bytes)
        families.add(PREFIX + "saved_seconds", (name,), stats.saved_ms / 1000.0)
        families.add(PREFIX + "in_flight", (name,), planner.budget.in_flight)
        families.add(PREFIX + "ranker", (name,), int(planner.ranker is not None))
        families.add(PREFIX + "trainings", (name, "dismissed"), stats.dismissed)
        families.add(PREFIX + "loss", (name, "chain"), planner.comparison.chain)
        families.add(PREFIX + "loss", (name, "ranker"), planner.comparison.ranker)
    prefetcher = agent.get(PREFETCHER)
    for name, service in prefetcher.services.items() if prefetcher is not None else ():
        families.add(PREFIX + "trainings", (name, "taken"), service.trainings["taken"])
        families.add(PREFIX + "trainings", (name, "kept"), service.trainings["kept"])


def _planners(agent: AgentContext) -> dict[str, "Planner"]:
    prefetcher, objects = agent.get(PREFETCHER), agent.get(OBJECTS)
    found = {name: service.planner for name, service in prefetcher.services.items()} if prefetcher is not None else {}
    if objects is not None and objects.ahead is not None:
        found[OBJECTS_LABEL] = objects.ahead.planner
    return found
