"""The coordinator trains a service's forecast from its load history."""

from itertools import count, islice
from random import Random

import pytest

from agent.fleet.coordinator.scaling.evaluator import ScalingPart
from agent.ml.dependencies import missing
from tests.harness.coordinator.api import Replicas
from tests.harness.coordinator.processes import ask
from tests.harness.wait import wait_until

ADMIN = {"Authorization": "Bearer admin-1"}
FUTURE_HOUR = 60 * 10**6
"""In minutes. Only samples later than a version's training score it."""


@pytest.mark.slow
@pytest.mark.skipif(bool(missing()), reason="needs LightGBM")
def test_model_anticipates_an_hourly_peak_and_falls_back_when_it_stops():
    minutes, random = count(FUTURE_HOUR), Random(1)

    def feed(duration, peak):
        for minute in islice(minutes, duration):
            load = (peak if minute % 60 < 10 else 100) * random.uniform(0.97, 1.03)
            replicas.do(lambda minute=minute, load=load: forecaster.learn(minute, load))

    def state():
        return {row["name"]: row["state"] for row in ask(replicas.address(), "GET", "/v1/models", **ADMIN)[1]}.get("forecast.web")

    with Replicas() as replicas:
        wait_until(lambda: ask(replicas.address(), "PUT", "/v1/scaling/web", {"max_replicas": 9}, **ADMIN)[0] == 200, "the policy")
        wait_until(lambda: state() == "rules", "the forecast")
        forecaster = next(part for part in replicas.each["a"].parts if isinstance(part, ScalingPart)).autoscalers["web"].engine.forecaster
        feed(51 * 60, 300)
        wait_until(lambda: state() == "shadow", "training", 120)
        feed(13 * 60, 300)
        wait_until(lambda: state() == "active", "takeover")
        feed(58, 300)
        assert forecaster.ahead(0.9) == pytest.approx(300, rel=0.15)
        feed(24 * 60, 100)
        wait_until(lambda: state() != "active", "fallback")
        assert forecaster.ahead(0.9) < 200
        ask(replicas.address(), "DELETE", "/v1/scaling/web", **ADMIN)
        assert state() is None and replicas.run(replicas.store.get("models/forecast.web")) is None
