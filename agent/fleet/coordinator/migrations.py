"""What the coordinator's stored records owe to earlier releases. No other code knows their old spellings.

Replicas of two releases share one store during a rolling upgrade, so a field that is renamed in the code keeps its stored name.
Each table maps a field to that name, and is the `rename` of the record's type.
"""

from typing import Final

SHARD_POLICY_NAMES: Final = {"quarantine_crashes": "deadly_hosts", "quarantine_window": "deadly_window"}
OVERRIDE_NAMES: Final = {"removed": "buried"}
SCALING_STATUS_NAMES: Final = {
    "predicted_load": "load_ahead",
    "replica_capacity": "carried",
    "preemptions_per_hour": "lost_hour",
    "pending_replicas": "told",
}
ROLLOUT_EVENT_NAMES: Final = {"action": "what", "reason": "why", "actor": "who"}
RESTART_NAMES: Final = {"instances": "of", "restarting": "away", "reason": "why"}


def rollout_baseline(rates: dict[str, float], errors: float, slow: float) -> dict[str, float]:
    """Return the old version's rates. A rollout stored before 0.8 has only `errors` and `slow`, so every release writes and reads those."""
    return {**rates, "errors": errors, "slow": slow}
