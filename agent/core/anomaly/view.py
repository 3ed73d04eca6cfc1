"""The JSON document that both an agent and the coordinator serve, and its schema."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import asdict

from agent.core.anomaly.advice import advise
from agent.core.anomaly.incidents import Analyzer
from agent.core.anomaly.observations import Observation
from agent.core.schema import COUNT, NUMBER, TEXT, array, fields, or_null

PREDICTIONS_MAX: Final = 200
_OPTIONAL: Final = or_null(NUMBER)
PROPERTIES: Final = {
    "map": array(fields(caller=TEXT, callee=TEXT, requests_per_s=NUMBER, error_ratio=NUMBER, latency_s=_OPTIONAL, seen_at=NUMBER)),
    "incidents": array(
        fields(
            id=COUNT,
            started_at=NUMBER,
            ended_at=_OPTIONAL,
            symptoms=array(fields(service=TEXT, metric=TEXT, started_at=NUMBER, ended_at=_OPTIONAL, value=NUMBER, typical=NUMBER)),
            causes=array(fields(service=TEXT, score=NUMBER, evidence=TEXT, kind=TEXT)),
            changes=array(fields(at=NUMBER, service=TEXT, description=TEXT)),
        )
    ),
    "predictions": array(
        fields(agent=TEXT, service=TEXT, signal=TEXT, seconds_left=NUMBER, value=NUMBER, limit=NUMBER, evidence=TEXT, source=TEXT)
    ),
    "advice": array(fields(kind=TEXT, service=TEXT, summary=TEXT, evidence=TEXT, apply=TEXT)),
}


def view(analyzer: Analyzer, observations: Sequence[Observation]) -> dict[str, object]:
    predictions = [
        {"agent": one.agent, "service": one.service, **asdict(each)} for one in observations for each in one.insights.predictions
    ]
    return {
        "map": [analyzer.edges[pair] for pair in sorted(analyzer.edges)],
        "incidents": sorted(analyzer.incidents, key=lambda incident: (incident.ended_at is not None, -incident.id)),
        "predictions": sorted(predictions, key=lambda row: row["seconds_left"])[:PREDICTIONS_MAX],
        "advice": advise(observations),
    }


def gauges(analyzer: Analyzer, observations: Sequence[Observation]) -> Iterator[tuple[str, tuple[str, ...], float]]:
    """Metric names without their prefix, labels and values."""
    for cause, count in Counter((incident.causes or incident.symptoms)[0].service for incident in analyzer.open).items():
        yield "incidents_open", (cause,), count
    for kind, count in Counter(advice.kind for advice in advise(observations)).items():
        yield "recommendations", (kind,), count
