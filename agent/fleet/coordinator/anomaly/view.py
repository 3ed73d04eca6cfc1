"""The JSON document that both an agent and the coordinator serve."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final, TypedDict

from msgspec.structs import asdict

from agent.fleet.coordinator.anomaly.advice import advise
from agent.fleet.coordinator.anomaly.incidents import Analyzer, Edge, Incident
from agent.fleet.coordinator.anomaly.observations import Advice, Observation, Prediction

PREDICTIONS_MAX: Final = 200


class AgentPrediction(Prediction, frozen=True, kw_only=True):
    agent: str
    service: str


class Insights(TypedDict):
    map: list[Edge]
    incidents: list[Incident]
    predictions: list[AgentPrediction]
    advice: list[Advice]


def view(analyzer: Analyzer, observations: Sequence[Observation]) -> Insights:
    predictions = [
        AgentPrediction(agent=one.agent, service=one.service, **asdict(each)) for one in observations for each in one.insights.predictions
    ]
    return {
        "map": [analyzer.edges[pair] for pair in sorted(analyzer.edges)],
        "incidents": sorted(analyzer.incidents, key=lambda incident: (incident.ended_at is not None, -incident.id)),
        "predictions": sorted(predictions, key=lambda row: row.seconds_left)[:PREDICTIONS_MAX],
        "advice": advise(observations),
    }


def gauges(analyzer: Analyzer, observations: Sequence[Observation]) -> Iterator[tuple[str, tuple[str, ...], float]]:
    """Metric names without their prefix, labels and values."""
    for cause, count in Counter((incident.causes or incident.symptoms)[0].service for incident in analyzer.open).items():
        yield "incidents_open", (cause,), count
    for kind, count in Counter(advice.kind for advice in advise(observations)).items():
        yield "recommendations", (kind,), count
