"""A diagnostic finding about a Redis deployment, with a suggested remedy."""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct

CRITICAL: Final = "critical"
WARNING: Final = "warning"
INFO: Final = "info"
RANK: Final = {CRITICAL: 0, WARNING: 1, INFO: 2}


class Finding(Struct, frozen=True):
    """`severity`: critical (requests fail, data are lost or are about to be), warning (the next trouble does so), info (worth knowing).
    `code`: stable, for rules and dashboards. `where`: a node's address, a slot, or ``cluster``. What was found and what is expected there,
    and what to do."""

    severity: str
    code: str
    where: str
    found: str
    expected: str
    advice: str


def ordered(findings: Iterable[Finding]) -> list[Finding]:
    """The worst first, and always in the same order."""
    return sorted(findings, key=lambda one: (RANK[one.severity], one.code, one.where, one.found))


def worst(findings: Iterable[Finding]) -> str:
    """The severity of the worst; empty where there is none."""
    return min((one.severity for one in findings), key=RANK.__getitem__, default="")


class Bounds(Struct, frozen=True):
    """From where on something is a finding."""

    memory_share: float = 0.9
    """Of `maxmemory`."""
    fragmentation_ratio: float = 1.5
    fragmentation_bytes: int = 128 * 1024 * 1024
    """Both: a small server is always fragmented."""
    clients_share: float = 0.8
    cpu_share: float = 0.85
    """Of the one core that executes commands."""
    ping_ms: float = 20.0
    lag_bytes: int = 16 * 1024 * 1024
    lag_s: float = 10.0
    save_age_s: float = 24 * 3600.0
    """Since the last successful save, while there are changes to save."""
    slow_window_s: float = 3600.0
    slow_ms: float = 50.0
    big_key_bytes: int = 8 * 1024 * 1024
    big_key_elements: int = 100_000
    expiring_share: float = 0.1
    """Of the keys, at least so many with a time to live where only such are evicted."""
    hot_slot_share: float = 0.1
    """Of the operations of the whole cluster."""
    imbalance: float = 0.2
    """How far a primary's load is over the mean."""
