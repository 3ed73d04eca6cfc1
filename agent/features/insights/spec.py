"""Registers the `insights` feature."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from agent.framework.spec import AdminRoutes, FeatureSpec, ServiceKey

if TYPE_CHECKING:
    from agent.framework.config import Settings


INSIGHTS: ServiceKey[Callable[[], object]] = ServiceKey("insights")
"""Builds the body of `GET /insights`."""

SPEC = FeatureSpec(
    name="insights",
    enabled=lambda settings: settings.insights is not None,
    factory="agent.features.insights.feature:InsightsFeature",
    validate="agent.features.insights.spec:validate",
    sections=("insights",),
    secrets=("insights.metrics_url", "coordinator.recovery.webhook"),
    admin=AdminRoutes("/insights", "agent.features.insights.admin:InsightsApi"),
    metrics="agent.features.insights.metrics:METRICS",
    commands={
        "insights": ("agent.cli.commands.insights", "show incidents, predicted failures, advice, the service map and models"),
        "analyze": ("agent.cli.commands.analyze", "find anomalies and root causes in exported metrics"),
    },
    coordinator_parts=("agent.fleet.coordinator.insights.analysis:InsightsPart", "agent.fleet.coordinator.insights.recovery:RecoveryPart"),
)


ENTRIES_MAX = 16


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.insights
    assert config is not None
    found = []
    if config.metrics_url and not config.metrics_url.startswith(("http://", "https://")):
        found.append(("insights.metrics_url", "found no HTTP URL, expected one such as http://127.0.0.1:8000/metrics"))
    for name, count in (("limits", len(config.limits)), ("disks", len(config.disks))):
        if count > ENTRIES_MAX:
            found.append((f"insights.{name}", f"found {count} entries, expected at most {ENTRIES_MAX}"))
    return found
