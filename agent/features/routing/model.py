"""The fleet-wide model that turns an endpoint's load and recent errors into a correction of its predicted response time."""

from math import exp, log
from typing import Final

from agent.core.models.spec import Model, ModelSpec
from agent.proxy.routing.predictive.estimator import EndpointStats, Prediction
from agent.proxy.routing.predictive.load_report import REPORTED

UNREPORTED: Final = -1.0
CORRECTION_MAX: Final = 3.0
"""In natural logarithms: a factor of 20."""
BALANCING_MODEL: Final = ModelSpec(
    name="balancing",
    features=(*REPORTED, "waiting", "recent_error"),
    rules=("no_correction", "utilization", "recent_error"),
    objective="l1",
    trees=40,
    trial=500,
)


def score(stats: EndpointStats, model: Model | None) -> None:
    """Evaluate the model for one endpoint, so that requests only read the result."""
    features = (*(stats.report.get(name, UNREPORTED) for name in REPORTED), float(stats.waiting), stats.error.value)
    if model is None:
        stats.model_version, stats.model_factor = 0, 1.0
    elif features != stats.features or model.version != stats.model_version:
        stats.model_version = model.version
        stats.model_factor = exp(max(-CORRECTION_MAX, min(CORRECTION_MAX, model.forest.predict(features))))
    stats.features = features


def sample(outcome: Prediction) -> tuple[tuple[float, ...], float, tuple[float, ...]]:
    """Features, label and the rules' predictions."""
    return outcome.features, log(outcome.observed_s / outcome.estimate_s), (0.0, log(outcome.rule_factor), outcome.features[-1])
