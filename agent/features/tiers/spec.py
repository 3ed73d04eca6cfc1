"""Registers the `tiers` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, ServiceKey, StopPhase

if TYPE_CHECKING:
    from agent.cache.redis.tier import RedisTier
    from agent.framework.config import Settings

TIERS: ServiceKey[list[RedisTier]] = ServiceKey("tiers")
"""Nearest first. Published in `setup`, so that other features can attach before the tiers connect."""

SPEC = FeatureSpec(
    name="tiers",
    enabled=lambda settings: any((settings.tiers.l2, settings.tiers.l3, settings.tiers.rebalance)),
    factory="agent.features.tiers.feature:TiersFeature",
    stop_phase=StopPhase.CONNECTIONS,
    validate="agent.features.tiers.spec:validate",
    sections=("tiers",),
    complete="agent.cache.redis.urls:expand_tiers",
    secrets=("tiers.*.password",),
    status={"tiers": []},
    status_types="agent.features.tiers.status:STATUS",
    metrics="agent.features.tiers.metrics:METRICS",
    commands={"redis": ("agent.cli.commands.redis.command", "manage Redis servers and cluster slots: status, check, plan, rebalance")},
    coordinator_parts=("agent.features.tiers.part:RedisPart",),
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    from agent.cache.redis.validate import problems as tier_problems

    tiers = settings.tiers
    found = tier_problems(tiers)
    has_cluster = any(tier is not None and tier.mode == "cluster" for tier in (tiers.l2, tiers.l3))
    if tiers.rebalance is not None and settings.coordinator is None:
        found.append(("rebalance", "is set, but this agent has no `coordinator` section: only the leading coordinator rebalances"))
    if tiers.rebalance is not None and not has_cluster:
        found.append(("rebalance", "is set, but no tier has mode: cluster"))
    return [(f"tiers.{path}", message) for path, message in found]
