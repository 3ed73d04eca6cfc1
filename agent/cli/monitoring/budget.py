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
    """`factor` times as fast as the budget allows, over both windows: the long one says that it matters, the short one that it still goes
    on."""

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
"""Over the long window: of few requests, one that failed is a large share."""
RATIO_MAX: Final = 0.9
"""With a low objective the budget cannot burn as fast as `factor` says even where every request fails, which has to be heard of."""
WINDOWS: Final = ("5m", "30m", "1h", "6h", "3d")


def burn_rate(burn: Burn, objective: Objective) -> str:
    """PromQL, over the recorded ratios."""
    most = f"{min(burn.factor * (1 - objective.good), RATIO_MAX):.6g}"
    failures = f"sum by (service) (increase({COUNT}{{{BAD}}}[{{{burn.long}}}]))"
    return " and ".join(
        (f"pilotfish:errors:ratio_{burn.long} > {most}", f"pilotfish:errors:ratio_{burn.short} > {most}", f"{failures} >= {FAILURES_MIN}")
    )
