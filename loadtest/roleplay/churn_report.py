"""Judges, prints and plots the result of `churn.py`."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

from loadtest.harness.growth import Trend, trend
from loadtest.proxy.plot import HOW_TO_GET

KEPT_KIB_MAX = 8
"""What the tables keep for each erased user, so that a restore or a returning replica revives nothing.

That is the erasure's record in partition 0, one archive row with the other partitions' copies, and the tombstones of three documents.
"""
SERIES = {
    "memory_mib": ("Memory, MiB", 0.05),
    "descriptors": ("Descriptors", 0.2),
    "store_mib": ("Tables, MiB", 0.05),
    "log_rows": ("Rows in the change log", 0.2),
    "p99_ms": ("p99, ms", 0.5),
}
"""Each one's title, and the share by which it may grow in the second half."""


@dataclass(frozen=True)
class Sample:
    time_s: float
    erased: int
    memory_mib: float
    descriptors: int
    store_mib: float
    log_rows: int
    p99_ms: float


@dataclass(frozen=True)
class Result:
    samples: list[Sample]
    faults: dict[float, str]
    succeeded: int
    errors: dict[str, int]
    problems: list[str]


def trends(samples: list[Sample]) -> list[Trend]:
    """Of the second half."""
    half = samples[len(samples) // 2 :]
    times_s = [sample.time_s for sample in half]
    found = []
    for field, (title, share) in SERIES.items():
        values = [getattr(sample, field) for sample in half]
        tolerance = share * median(values)
        if field == "store_mib":
            tolerance += (half[-1].erased - half[0].erased) * KEPT_KIB_MAX / 1024
        found.append(trend(title, times_s, values, tolerance))
    return found


def report(result: Result, out: Path | None) -> bool:
    """Returns whether the run has passed. Requests may fail during faults, so their share is only reported."""
    requests = result.succeeded + sum(result.errors.values())
    share = result.succeeded / max(requests, 1)
    print(f"{result.succeeded} of {requests} requests succeeded ({share:.3%}) through {len(result.faults)} faults")
    for error, count in result.errors.items():
        print(f"  {count} times: {error}")
    fitted = trends(result.samples)
    for one in fitted:
        verdict = ": GROWS" if one.grows else ""
        print(f"{one.name}: {one.level:.1f}, and {one.growth:+.1f} in the second half (allowed: {one.tolerance:.1f}){verdict}")
    print("\n".join(result.problems) or "no acknowledged write was lost, and both regions agree")
    if out is not None:
        out.mkdir(parents=True, exist_ok=True)
        (out / "churn.json").write_text(json.dumps(asdict(result)))
        _plot(result, out / "churn.svg")
    return bool(result.succeeded) and not result.problems and not any(one.grows for one in fitted)


def _plot(result: Result, path: Path) -> None:
    try:
        from matplotlib.figure import Figure
    except ImportError:
        print(HOW_TO_GET)
        return
    figure = Figure(figsize=(9, 9), layout="constrained")
    minutes = [sample.time_s / 60 for sample in result.samples]
    for axes, (field, (title, _)) in zip(figure.subplots(len(SERIES), sharex=True), SERIES.items(), strict=True):
        values = [getattr(sample, field) for sample in result.samples]
        axes.plot(minutes, values, color="#0b7285")
        axes.set_title(title, loc="left")
        axes.set_ylim(0, 1.1 * max(values))
        for time_s in result.faults:
            axes.axvline(time_s / 60, color="#ced4da", zorder=0)
    figure.supxlabel("Minutes; grey lines mark faults")
    figure.savefig(path, metadata={"Date": None})
