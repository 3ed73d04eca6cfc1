"""Altered copies of a recorded incident, which show what root-cause ranking depends on."""

from collections.abc import Callable, Iterator
from random import Random
from statistics import median
from typing import NamedTuple

from agent.fleet.coordinator.anomaly.root_cause import TRAFFIC, Metrics


class Case(NamedTuple):
    series: Metrics
    baseline: Metrics
    edges: set[tuple[str, str]]
    service: str
    metric: str
    at: float
    cause: str


def variants(case: Case, random: Random) -> Iterator[tuple[str, Case]]:
    yield "as recorded", case
    if case.metric == "latency":
        for metric in ("latency_p50", "latency_p90", "latency_p99"):
            yield f"{metric} as the symptom", case._replace(metric=metric)
        percentiles = {key: points for key, points in case.series.items() if key[1] != "latency"}
        yield "latency_p90 without the mean", case._replace(metric="latency_p90", series=percentiles)
    series, baseline = ({key: points for key, points in each.items() if key[1] in (case.metric, TRAFFIC)} for each in case[:2])
    case = case._replace(series=series, baseline=baseline)
    yield "services and metrics renamed", _renamed(case, random)
    yield "10 times the baseline's traffic", case._replace(series=_scaled(series, TRAFFIC, lambda: 10))
    yield "each service's traffic scaled by 0.5 to 2", case._replace(series=_scaled(series, TRAFFIC, lambda: 2 ** random.uniform(-1, 1)))
    yield "baseline latency off by 0.5 to 2", case._replace(baseline=_scaled(baseline, "latency", lambda: 2 ** random.uniform(-1, 1)))
    yield "fault a third as large", case._replace(series=_weakened(case, random))
    yield "baseline of 12 points", case._replace(baseline={key: points[-12:] for key, points in baseline.items()})
    uncounted = [{key: points for key, points in each.items() if key[1] != TRAFFIC} for each in (series, baseline)]
    yield "no request counts", case._replace(series=uncounted[0], baseline=uncounted[1])
    sparse = {key: sorted(random.sample(points, round(0.8 * len(points)))) for key, points in series.items()}
    yield "20% of values missing", case._replace(series=sparse)
    yield "10% of edges missing", case._replace(edges={edge for edge in sorted(case.edges) if random.random() > 0.1})
    yield "time 5 minutes early", case._replace(at=case.at - 300)
    yield "time 5 minutes late", case._replace(at=case.at + 300)


def _scaled(metrics: Metrics, metric: str, factor: Callable[[], float]) -> Metrics:
    factors = {key: factor() if key[1] == metric else 1.0 for key in metrics}
    return {key: [(at, value * factors[key]) for at, value in points] for key, points in metrics.items()}


def _weakened(case: Case, random: Random) -> Metrics:
    """Adds a third of each service's deviation to a random normal period, so that the noise does not shrink with the fault."""
    offset = random.choice(case.baseline[case.service, case.metric][:-10])[0] - case.series[case.service, case.metric][0][0]
    series = dict(case.series)
    for key, points in case.series.items():
        if key[1] == case.metric and (normal := dict(case.baseline.get(key, []))):
            usual = median(normal.values())
            series[key] = [(at, normal.get(at + offset, usual) + (value - usual) / 3) for at, value in points]
    return series


def _renamed(case: Case, random: Random) -> Case:
    services = {key[0] for key in (*case.series, *case.baseline)}.union(*case.edges)
    names = {name: random.randbytes(8).hex() for name in (*sorted(services), case.metric)} | {TRAFFIC: "RequestCount"}
    series, baseline = ({(names[service], names[metric]): points for (service, metric), points in each.items()} for each in case[:2])
    edges = {(names[caller], names[callee]) for caller, callee in case.edges}
    return Case(series, baseline, edges, names[case.service], names[case.metric], case.at, names[case.cause])
