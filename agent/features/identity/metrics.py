"""Workload identity metrics."""

from typing import Final

from agent.framework.metrics import MetricDefinitions

METRICS: Final[MetricDefinitions] = {
    "pilotfish_identity_expiry_timestamp_seconds": ("gauge", (), "When the workload certificate expires"),
    "pilotfish_identity_renewals": ("counter", ("result",), "Certificate renewals or file reloads: ok or failed"),
    "pilotfish_identity_denials": ("counter", ("reason",), "Inbound denials: plaintext (strict mode), rule, or dry_run (not enforced)"),
}
