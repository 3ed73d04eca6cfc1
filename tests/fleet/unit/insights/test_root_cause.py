"""Root-cause ranking on incomplete and differently named metrics."""

import pytest

from agent.fleet.coordinator.anomaly.root_cause import Graph, rank_causes

EDGES = [("web", "api"), ("api", "db"), ("web", "mail")]


def metric(name, before, **during):
    return {(service, name): [(60.0 * i, value if i >= 4 else before) for i in range(8)] for service, value in during.items()}


def slow_database(counter="requests"):
    """mail slows down more, but is rarely called."""
    return metric("latency", 1, web=2, api=2, db=2, mail=30) | metric(counter, 100, web=100, api=100, db=100) | metric(counter, 1, mail=0.1)


def best(series, name="latency", drift=1):
    baseline = {key: [(at, value * drift) for at, value in points[:4]] for key, points in series.items()}
    return rank_causes(series, baseline, Graph(EDGES), "web", name, 240)[0]


@pytest.mark.parametrize("counter", ["requests", "RequestCount", "http_requests_per_second", "req/s"])
def test_traffic_is_recognized(counter):
    series = slow_database(counter) | metric("latency", 1, web=2, api=1, db=1, mail=30)
    assert best(series).service == "web"


@pytest.mark.parametrize("name", ["latency", "requests"])
def test_gaps_do_not_shift_the_blame_to_a_caller(name):
    series = slow_database()
    del series["db", name][5:]
    assert best(series).service == "db"


@pytest.mark.parametrize("drift", [0.2, 3])
def test_the_baseline_may_come_from_another_load(drift):
    assert best(slow_database(), drift=drift).service == "db"


def test_a_percentile_is_traced_through_the_means():
    cause = best(slow_database() | metric("latency_p90", 2, web=9, api=2, db=2, mail=2), "latency_p90")
    assert (cause.service, cause.evidence) == ("db", "latency went from 1 to 2; no dependency accounts for that")


def test_without_traffic_degraded_callers_decide():
    assert best(metric("latency", 1, web=2, api=2, db=2, mail=30)).service == "db"


def test_an_error_ratio_is_given_as_a_percentage():
    series = metric("errors", 0, web=0.3125, api=0.3125, db=0.3125)
    baseline = {key: points[:4] for key, points in series.items()}
    [cause, *_] = rank_causes(series, baseline, Graph(EDGES), "web", "errors", 240, unit="ratio")
    assert cause.evidence.startswith("errors went from 0 % to 31.2 %")
