"""Registers the `shards` feature."""

from agent.framework.spec import FeatureSpec

SPEC = FeatureSpec(
    name="shards",
    enabled=lambda settings: any(service.shards for service in (*settings.services.values(), settings.application) if service is not None),
    factory="agent.features.shards.feature:ShardsFeature",
    validate="agent.features.shards.validation:validate",
    metrics="agent.features.shards.metrics:METRICS",
    commands={"shards": ("agent.cli.commands.shards", "manage shard ownership: show, plan, move, drain, policy")},
)
