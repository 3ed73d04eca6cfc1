"""The response of `GET /insights`."""

from msgspec import Struct

from agent.fleet.coordinator.anomaly.view import Insights


class Signal(Struct, frozen=True):
    value: float
    limit: float


class AgentInsights(Insights):
    signals: dict[str, Signal]
    problems: dict[str, str]
