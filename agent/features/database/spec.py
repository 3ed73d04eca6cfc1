"""Registers the `database` feature."""

from agent.framework.spec import FeatureSpec, StopPhase

SPEC = FeatureSpec(
    name="database",
    enabled=lambda settings: settings.database is not None,
    factory="agent.features.database.feature:DatabaseFeature",
    stop_phase=StopPhase.LISTENERS,
    validate="agent.features.database.validation:validate",
    sections=("database",),
    reloadable=tuple(
        f"database.{name}" for name in ("shards", "password", "password_file", "tables", "replicas", "rebalance", "fence_timeout")
    ),
    secrets=("database.password", "database.shards.*", "database.replicas.*.*.url"),
    metrics="agent.features.database.metrics:METRICS",
    status={"database": None},
    status_types="agent.features.database.status:STATUS",
    commands={
        "database": ("agent.cli.commands.database", "manage sharded PostgreSQL: init, migrate, distribute, status, add, drain, import")
    },
    coordinator_parts=("agent.features.database.part:DatabasePart",),
)
