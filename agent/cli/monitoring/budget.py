"""Service level objectives and multi-window burn rates (Google SRE Workbook, "Alerting on SLOs")."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from agent.proxy.telemetry.counters import LATENCY_BOUNDS_S

WORKLOAD: Final = "job, namespace, workload"
"""The labels that tell applications apart. The agent sets `workload`, and Prometheus the others."""
SERVICE: Final = f"{WORKLOAD}, service"
"""One workload's inbound requests, or its calls to one service."""
AGENTS: Final = 'job=~".*pilotfish.*"'
LATENCY_SHARE: Final = "99%"
BOUNDS_S: Final = {f"{bound:g}s" if bound >= 1 else f"{bound * 1000:g}ms": bound for bound in LATENCY_BOUNDS_S if bound >= 0.001}
"""The latencies that the histogram can decide exactly, by their spelling."""


class LatencyObjective(NamedTuple):
    """The share of requests that get their first byte within `bound_s`, which is a bound of the histogram."""

    bound_s: float
    good: float


@dataclass(frozen=True, slots=True)
class Objective:
    """The objectives over 30 days. They become recorded series, so that the Helm chart can add some without changing an alert."""

    good: float = 0.999
    """The share of requests that must not fail."""
    availability: Mapping[str, float] = field(default_factory=dict)
    """Replaces `good` for these services."""
    latency: Mapping[str, LatencyObjective] = field(default_factory=dict)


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


def _burning(burn: Burn, ratio: str, objective: str) -> str:
    threshold = f"clamp_max({burn.factor:g} * (1 - {objective}), {RATIO_MAX})"
    return f"{ratio}_{burn.long} > {threshold} and {ratio}_{burn.short} > {threshold}"


def error_burn_rate(burn: Burn) -> str:
    """Return the PromQL expression of an availability alert."""
    failures = f"pilotfish:failures:increase_{burn.long}"
    return f"{_burning(burn, 'pilotfish:errors:ratio', 'pilotfish:availability:objective')} and {failures} >= {FAILURES_MIN}"


def latency_burn_rate(burn: Burn) -> str:
    """Return the PromQL expression of a latency alert."""
    slow = f"pilotfish:slow:ratio_{burn.long} * pilotfish:requests:increase_{burn.long}"
    return f"{_burning(burn, 'pilotfish:slow:ratio', 'pilotfish:latency:objective')} and {slow} >= {FAILURES_MIN}"


def parse_objectives(availabilities: Sequence[str], latencies: Sequence[str]) -> Objective:
    """Parse `[SERVICE=]SHARE` and `SERVICE=DURATION[@SHARE]`. Raises ValueError."""
    shares = {}
    for text in availabilities:
        service, _, share = text.rpartition("=")
        shares[service] = _share("--objective", share)
    default = shares.pop("", Objective().good)
    return Objective(default, shares, dict(map(_latency, latencies)))


def _latency(text: str) -> tuple[str, LatencyObjective]:
    service, _, target = text.rpartition("=")
    duration, _, share = target.partition("@")
    if not service or duration not in BOUNDS_S:
        raise ValueError(f"--latency: found {text!r}, expected SERVICE=DURATION with one of {', '.join(BOUNDS_S)}")
    return service, LatencyObjective(BOUNDS_S[duration], _share("--latency", share or LATENCY_SHARE))


def _share(option: str, text: str) -> float:
    try:
        share = float(text.rstrip("% ")) / (100.0 if "%" in text else 1.0)
    except ValueError:
        share = 0.0
    if not 0.5 <= share < 1.0:
        raise ValueError(f"{option}: found {text!r}, expected 50% or more, and less than 100%")
    return share
