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
"""In a service's place: the cache of objects."""
METRICS: Final[MetricDefinitions] = {
    PREFIX + "visits": ("counter", _SERVICE, "Requests that something may follow from"),
    PREFIX + "guesses": (
        "counter",
        ("service", "outcome"),
        "What was expected to be asked for and not held: fetched, unknown (nothing was ever stored), unworthy, over_budget",
    ),
    PREFIX + "fetches": (
        "counter",
        ("service", "outcome"),
        "What was fetched ahead: used, late (asked for before it came or after it went), wasted (by nobody), failed (not stored)",
    ),
    PREFIX + "fetched_bytes": ("counter", _SERVICE, "Octets fetched ahead"),
    PREFIX + "wasted_bytes": ("counter", _SERVICE, "Of them, those that nobody asked for in time"),
    PREFIX + "saved_seconds": ("counter", _SERVICE, "What misses would have taken whoever used what was fetched ahead"),
    PREFIX + "ranker": ("gauge", _SERVICE, "1 while a ranker's word stands, 0 while the chain's does"),
    PREFIX + "trainings": (
        "counter",
        ("service", "outcome"),
        "Rankers trained from this service's samples: taken; kept (what there was is as good); dismissed (it did worse than the chain)",
    ),
    PREFIX + "loss": (
        "gauge",
        ("service", "by"),
        "Mean logarithmic loss of late, of the same guesses: by chain, by ranker; 0 while there is no ranker to judge",
    ),
    PREFIX + "under_way": ("gauge", _SERVICE, "Fetches ahead that are under way"),
}


def prefetch_metrics(families: Families, agent: AgentContext) -> None:
    """Of an agent's services that fetch ahead, and of its cache of objects."""
    for name, planner in _planners(agent).items():
        figures = planner.figures
        families.add(PREFIX + "visits", (name,), figures.visits)
        for outcome in ("fetched", "unknown", "unworthy", "over_budget"):
            families.add(PREFIX + "guesses", (name, outcome), getattr(figures, outcome))
        for outcome in ("used", "late", "wasted", "failed"):
            families.add(PREFIX + "fetches", (name, outcome), getattr(figures, outcome))
        families.add(PREFIX + "fetched_bytes", (name,), figures.fetched_bytes)
        families.add(PREFIX + "wasted_bytes", (name,), figures.wasted_bytes)
        families.add(PREFIX + "saved_seconds", (name,), figures.saved_ms / 1000.0)
        families.add(PREFIX + "under_way", (name,), planner.budget.under_way)
        families.add(PREFIX + "ranker", (name,), int(planner.ranker is not None))
        families.add(PREFIX + "trainings", (name, "dismissed"), figures.dismissed)
        families.add(PREFIX + "loss", (name, "chain"), planner.contest.chain)
        families.add(PREFIX + "loss", (name, "ranker"), planner.contest.ranker)
    prefetcher = agent.get(PREFETCHER)
    for name, service in prefetcher.services.items() if prefetcher is not None else ():
        for outcome, count in service.trainings.items():
            families.add(PREFIX + "trainings", (name, outcome), count)


def _planners(agent: AgentContext) -> dict[str, "Planner"]:
    prefetcher, objects = agent.get(PREFETCHER), agent.get(OBJECTS)
    found = {name: service.planner for name, service in prefetcher.services.items()} if prefetcher is not None else {}
    if objects is not None and objects.ahead is not None:
        found[OBJECTS_LABEL] = objects.ahead.planner
    return found
