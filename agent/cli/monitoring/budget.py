"""Service level objectives and multi-window burn rates (Google SRE Workbook, "Alerting on SLOs")."""

from dataclasses import dataclass
from typing import Final, Literal

COUNT: Final = "pilotfish_request_duration_seconds_count"
BAD: Final = 'code="5xx"'


@dataclass(frozen=True, slots=True)
class Objective:
    """`good`: share of requests that must not end in a 5xx, over 30 days."""

    good: float = 0.999


@dataclass(frozen=True, slots=True)
class Burn:
    """Fires when the budget burns at `factor` times the allowed rate over both windows.

    The long window shows that it is significant, the short one that it is ongoing.
    """

    name: str
    factor: float
    long: str
    short: str
    held: str
    severity: Literal["page", "ticket"]


BURNS: Final = (
    Burn("Fast", 14.4, "1h", "5m", "{2m}", "page"),
    Burn("Steady", 6.0, "6h", "30m", "{15m}", "page"),
    Burn("Slow", 1.0, "3d", "6h", "{1h}", "ticket"),
)
FAILURES_MIN: Final = 10
"""Minimum failures in the long window, because one failure is a large ratio at low traffic."""
RATIO_MAX: Final = 0.9
"""Cap on the threshold. With a low objective it could exceed 100%, and a total outage would not alert."""
WINDOWS: Final = ("5m", "30m", "1h", "6h", "3d")


def burn_rate(burn: Burn, objective: Objective) -> str:
    """Return the alert's PromQL expression over the recorded ratios."""
    threshold = f"{min(burn.factor * (1 - objective.good), RATIO_MAX):.6g}"
    failures = f"sum by (service) (increase({COUNT}{{{BAD}}}[{{{burn.long}}}]))"
    return " and ".join(
        (
            f"pilotfish:errors:ratio_{burn.long} > {threshold}",
            f"pilotfish:errors:ratio_{burn.short} > {threshold}",
            f"{failures} >= {FAILURES_MIN}",
        )
    )
