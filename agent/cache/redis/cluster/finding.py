"""A diagnostic finding about a Redis deployment, with a suggested remedy."""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct

CRITICAL: Final = "critical"
WARNING: Final = "warning"
INFO: Final = "info"
RANK: Final = {CRITICAL: 0, WARNING: 1, INFO: 2}


class Finding(Struct, frozen=True):
    """Critical means failing requests or imminent data loss, and warning that one more fault would cause them.

    `code` is stable, for rules and dashboards. `where` is a node's address, a slot or ``cluster``.
    """

    severity: str
    code: str
    where: str
    found: str
    expected: str
    advice: str


def ordered(findings: Iterable[Finding]) -> list[Finding]:
    """Sort deterministically, most severe first."""
    return sorted(findings, key=lambda one: (RANK[one.severity], one.code, one.where, one.found))


def worst(findings: Iterable[Finding]) -> str:
    """The highest severity, or an empty string without findings."""
    return min((one.severity for one in findings), key=RANK.__getitem__, default="")


class Thresholds(Struct, frozen=True):
    """The limits at which findings are reported."""

    memory_share: float = 0.9
    """A fraction of `maxmemory`."""
    fragmentation_ratio: float = 1.5
    fragmentation_bytes: int = 128 * 1024 * 1024
    """Must be exceeded as well as the ratio, which is always high on a small server."""
    clients_share: float = 0.8
    cpu_share: float = 0.85
    """A fraction of the core that executes commands."""
    ping_ms: float = 20.0
    lag_bytes: int = 16 * 1024 * 1024
    lag_s: float = 20.0
    """Two ping periods: by default, an idle primary contacts its replicas only every 10 s."""
    save_age_s: float = 24 * 3600.0
    """Since the last successful save, while there are changes to save."""
    slow_window_s: float = 3600.0
    slow_ms: float = 50.0
    big_key_bytes: int = 8 * 1024 * 1024
    big_key_elements: int = 100_000
    expiring_share: float = 0.1
    """The minimum fraction of keys with a TTL under a ``volatile-*`` eviction policy."""
    hot_slot_share: float = 0.1
    """A fraction of the cluster's operations."""
    imbalance: float = 0.2
    """How far a primary's load is over the mean."""
