"""Registers the `backup` feature."""

from agent.framework.spec import AdminRoutes, FeatureSpec

SPEC = FeatureSpec(
    name="backup",
    enabled=lambda settings: settings.coordinator is not None,  # the admin route works regardless
    factory="agent.features.backup.coordinator:BackupFeature",
    admin=AdminRoutes("/backup", "agent.features.backup.admin:BackupApi"),
    coordinator_parts=("agent.features.backup.coordinator:BackupPart",),
    commands={"backup": ("agent.cli.commands.backup", "back up state and documents: save, erasures, verify, restore")},
)
