"""Parses the objectives on the command line of `pilotfish monitoring`."""

from collections.abc import Sequence
from typing import Final

from agent.cli.monitoring.budget import LatencyObjective, Objective
from agent.proxy.telemetry.counters import LATENCY_BOUNDS_S

LATENCY_SHARE: Final = "99%"
BOUNDS_S: Final = {f"{bound:g}s" if bound >= 1 else f"{bound * 1000:g}ms": bound for bound in LATENCY_BOUNDS_S if bound >= 0.001}
"""The latencies that the histogram can decide exactly, by their spelling."""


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
