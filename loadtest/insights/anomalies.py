"""Scores the anomaly detector on NAB and on Microsoft's cloud monitoring series, beside a rolling z-score."""

import json
import tarfile
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from math import exp, fsum, sqrt
from pathlib import Path
from typing import NamedTuple

from agent.fleet.coordinator.anomaly.detector import WARM_UP, alarms, quiet_period
from agent.fleet.coordinator.timeseries.reader import Options, Points, read_series
from agent.fleet.coordinator.timeseries.times import parse_time
from loadtest.harness.data_sets import require
from loadtest.insights.public_data import unpack

Z_WINDOW = 168
Z_LIMIT = 4.0
JOIN_POINTS = 20


class Labelled(NamedTuple):
    category: str
    points: Points
    windows: list[tuple[int, int]]


def z_score_alarms(points: Points) -> Iterator[float]:
    """Four standard deviations from the mean of the previous 168 points, with the detector's quiet period."""
    values = [value for _, value in points]
    quiet_until = WARM_UP
    for index, (at, value) in enumerate(points):
        if index >= quiet_until:
            window = values[max(index - Z_WINDOW, 0) : index]
            mean = fsum(window) / len(window)
            if abs(value - mean) > Z_LIMIT * sqrt(fsum([(other - mean) ** 2 for other in window]) / len(window)):
                quiet_until = index + quiet_period(index)
                yield at


def nab_credit(raised: list[int], windows: list[tuple[int, int]], length: int) -> tuple[float, int, int]:
    """The standard profile's raw score above that of a silent detector, the windows detected and the false alarms."""

    def weight(position: float) -> float:
        return 2 / (1 + exp(5 * min(position, 10))) - 1

    credit, detected, false = 0.0, set(), 0
    for index in (index for index in raised if index >= min(int(0.15 * length), 750)):
        window = max((window for window in windows if window[0] <= index), default=None)
        position = (index - window[1]) / (window[1] - window[0]) if window else 10
        if position > 0:
            credit, false = credit + 0.11 * weight(position), false + 1
        elif window not in detected:
            detected.add(window)
            credit += 1 + weight(position) / weight(-1)
    return credit, len(detected), false


def nab_series(folder: Path) -> Iterator[Labelled]:
    files = unpack(require(folder / "nab-half.tar.xz"))
    for name, labels in sorted(json.loads(files["windows.json"]).items()):
        (points,) = read_series(files[Path(name).name], name).values()
        times = [at for at, _ in points]
        windows = [(bisect_left(times, parse_time(start)), bisect_right(times, parse_time(end)) - 1) for start, end in labels]
        yield Labelled("artificial" if name.startswith("artificial") else name.partition("/")[0], points, windows)


def cloud_series(folder: Path) -> Iterator[Labelled]:
    """Labels within 20 points form one event. As in NAB, the windows start early, by 5% of the series in total."""
    with tarfile.open(require(folder / "cloud-monitoring-half.tar.gz")) as archive:
        files = {
            Path(member.name): file.read() for member in archive if member.name.endswith(".csv") and (file := archive.extractfile(member))
        }
    for path, data in sorted(files.items()):
        (points,), (labels,) = (read_series(data, path.name, Options(column)).values() for column in ("Value", "Label"))
        flagged = {at for at, label in labels if label}
        events: list[list[int]] = []
        for index in (index for index, (at, _) in enumerate(points) if at in flagged):
            if events and index - events[-1][1] <= JOIN_POINTS:
                events[-1][1] = index
            else:
                events.append([index, index])
        padding = max(len(points) // (20 * max(len(events), 1)), 1)
        yield Labelled(path.parent.name, points, [(max(start - padding, 0), end) for start, end in events])


def compare(series: Iterable[Labelled]) -> None:
    results: dict[tuple[str, str], list[tuple[float, ...]]] = {}
    for category, points, windows in series:
        times = [at for at, _ in points]
        for method, raised in (("Pilotfish", (alarm.time for alarm in alarms(points))), ("z-score", z_score_alarms(points))):
            row = (*nab_credit([bisect_left(times, at) for at in raised], windows, len(times)), len(windows))
            for key in (category, "all"):
                results.setdefault((key, method), []).append(row)
    print("| series | method | NAB score | windows detected | false alarms |\n|---|---|---|---|---|")
    for (category, method), rows in sorted(results.items()):
        credit, detected, false, count = map(sum, zip(*rows, strict=True))
        print(f"| {category} ({len(rows)}) | {method} | {50 * credit / max(count, 1):.1f} | {detected} of {count} | {false} |")
