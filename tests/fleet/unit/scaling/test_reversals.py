"""Small changes of direction wait; large and urgent ones do not."""

import pytest

from agent.fleet.coordinator.scaling.core.engine import Engine, Observation
from agent.fleet.coordinator.scaling.core.forecast import Seasonal
from agent.fleet.coordinator.scaling.core.policy import Ahead, Policy, Target
from agent.fleet.coordinator.scaling.core.regression import Margin
from agent.fleet.coordinator.scaling.core.targets import Reading

METRICS = (Target(metric="in_flight", value=1.0), Target(metric="p99_s", value=1.0))


@pytest.mark.parametrize(
    ("previous", "load", "latency", "least", "delay"),
    [
        (+1, 1.05, 0.0, 0, 0),
        (-1, 1.05, 0.0, 0, 3600),
        (-1, 1.10, 0.0, 0, 0),
        (-1, 1.00, 1.05, 0, 0),
        (-1, 1.00, 0.0, 21, 0),
        (-1, 0.85, 0.0, 0, 0),
        (+1, 0.85, 0.0, 0, 1800),
        (+1, 0.50, 0.0, 0, 0),
    ],
)
def test_delay_before_scaling(previous, load, latency, least, delay):
    engine = Engine(Policy(max_replicas=50, metrics=METRICS if latency else METRICS[:1], forecast=Ahead(enabled=False)))
    engine.pace.changed(0.0, previous)
    seen = Observation(20, (Reading(True, {"in_flight": load, "p99_s": latency}),) * 20, least=least)
    assert next(now for now in range(0, 7200, 60) if engine.decide(now, now, seen).replicas != 20) == delay


@pytest.mark.parametrize(("load", "delay"), [(0.75, 600), (0.5, 0)])
def test_a_surplus_of_one_replica_must_persist(load, delay):
    engine = Engine(Policy(max_replicas=50, metrics=METRICS[:1], forecast=Ahead(enabled=False)))
    seen = Observation(4, (Reading(True, {"in_flight": load}),) * 4)
    assert next(now for now in range(0, 7200, 60) if engine.decide(now, now, seen).replicas != 4) == delay


def test_one_spike_barely_widens_the_forecast_margin():
    margin = Margin(0.9, usual=0.02)
    before = margin.value
    margin.learn(1.6, before)
    assert before < margin.value < 1.2 * before


def test_the_forecast_does_not_rebound_after_a_spike():
    forecast, after = Seasonal(3), []
    for minute in range(1_000):
        forecast.learn(minute, 500 if 100 <= minute % 200 < 120 else 100)
        if minute > 920:
            after.append(forecast.expected())
    assert max(after) < 1.02 * min(after)
