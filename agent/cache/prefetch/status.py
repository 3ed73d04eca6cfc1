"""The responses of `/prefetch`."""

from typing import Any, TypedDict

from agent.core.units import Count


class PrefetchCounts(TypedDict):
    visits: Count
    predictions: Count
    unknown: Count
    unworthy: Count
    over_budget: Count
    fetched: Count
    fetched_bytes: Count
    failed: Count
    used: Count
    saved_ms: float
    late: Count
    wasted: Count
    wasted_bytes: Count
    dismissed: Count


class Trainings(TypedDict):
    taken: Count
    kept: Count


class PrefetchStatus(PrefetchCounts):
    precision: float | None
    in_flight: Count
    contexts: Count
    visitors: Count
    ranker: str
    trainings: Trainings
    judged: Count
    loss_chain: float
    loss_ranker: float


class PrefetchModel(TypedDict):
    service: str
    ranker: str


class PrefetchSamples(TypedDict):
    service: str
    features: list[str]
    rows: list[list[Any]]
