"""Registers the `insights` feature."""

from collections.abc import Callable

from agent.framework.spec import FeatureSpec, ServiceKey

INSIGHTS: ServiceKey[Callable[[], object]] = ServiceKey("insights")
"""Builds the body of `GET /insights`."""

SPEC = FeatureSpec(
    name="insights",
    enabled=lambda settings: settings.insights is not None,
    factory="agent.features.insights.feature:InsightsFeature",
    validate="agent.features.insights.validation:validate",
    sections=("insights",),
    secrets=("insights.metrics_url", "coordinator.recovery.webhook"),
    admin="agent.features.insights.admin:InsightsApi",
    routes={"GET /insights": "show"},
    openapi="agent.features.insights.openapi",
    metrics="agent.features.insights.metrics:METRICS",
    commands={
        "insights": ("agent.cli.commands.insights", "show incidents, predicted failures, advice, the service map and models"),
        "analyze": ("agent.cli.commands.analyze", "find anomalies and root causes in exported metrics"),
    },
    coordinator_parts=("agent.coordinator.insights.part:InsightsPart", "agent.coordinator.insights.recovery:RecoveryPart"),
)
