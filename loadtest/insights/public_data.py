"""Scores the anomaly detector on NAB and root-cause ranking on PetShop, each beside a z-score baseline."""

import json
import tarfile
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from math import exp, sqrt
from pathlib import Path
from statistics import fmean, pstdev

from agent.core.anomaly.detector import QUIET, WARM_UP, alarms
from agent.core.anomaly.root_cause import Graph, rank_causes
from agent.core.timeseries.reader import Points, read_edges, read_series
from agent.core.timeseries.times import parse_time


def unpack(path: Path) -> dict[str, bytes]:
    with tarfile.open(path) as archive:
        return {Path(member.name).name: file.read() for member in archive if (file := archive.extractfile(member))}


def z_score_alarms(points: Points) -> Iterator[float]:
    """Four standard deviations from the mean of all earlier points, with the detector's quiet period."""
    mean = squares = 0.0
    quiet_until = WARM_UP
    for index, (at, value) in enumerate(points):
        change = value - mean
        if index >= quiet_until and abs(change) > 4 * sqrt(squares / index):
            quiet_until = index + QUIET
            yield at
        mean += change / (index + 1)
        squares += change * (value - mean)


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


def nab(folder: Path, tuning_only: bool) -> None:
    """Every third series in name order is held out."""
    files = unpack(folder / "nab-half.tar.xz")
    results: dict[tuple[str, str], list[tuple[float, ...]]] = {}
    for number, (name, labels) in enumerate(sorted(json.loads(files["windows.json"]).items())):
        part = "held out" if number % 3 == 2 else "tuning"
        if tuning_only and part != "tuning":
            continue
        (points,) = read_series(files[Path(name).name], name).values()
        times = [at for at, _ in points]
        windows = [(bisect_left(times, parse_time(start)), bisect_right(times, parse_time(end)) - 1) for start, end in labels]
        for method, raised in (("Pilotfish", (alarm.time for alarm in alarms(points))), ("z-score", z_score_alarms(points))):
            row = (*nab_credit([bisect_left(times, at) for at in raised], windows, len(times)), len(windows))
            for key in (part,) if tuning_only else (part, "all"):
                results.setdefault((key, method), []).append(row)
    print("| series | method | NAB score | windows detected | false alarms |\n|---|---|---|---|---|")
    for (part, method), rows in sorted(results.items()):
        credit, detected, false, count = map(sum, zip(*rows, strict=True))
        print(f"| {part} ({len(rows)}) | {method} | {50 * credit / count:.1f} | {detected} of {count} | {false} |")


def petshop(folder: Path, tuning_only: bool) -> None:
    """The later half of the incidents is held out."""
    files = unpack(folder / "petshop-low-traffic.tar.xz")
    baseline, graph = read_series(files["baseline.csv"], "baseline.csv"), Graph(read_edges(files["graph.csv"], "graph.csv"))
    usual = {key: (fmean(values := [value for _, value in points]), pstdev(values) or 1e-9) for key, points in baseline.items()}
    incidents = sorted(json.loads(files["incidents.json"]), key=lambda incident: incident["at"])
    half = len(incidents) // 2
    results: dict[tuple[str, str], list[tuple[bool, bool]]] = {}
    for number, incident in enumerate(incidents[:half] if tuning_only else incidents):
        series = read_series(files[incident["file"]], incident["file"])
        ours = [cause.service for cause in rank_causes(series, baseline, graph, incident["service"], incident["metric"], incident["at"])]
        z_scores = {
            key[0]: max(abs(value - usual[key][0]) for _, value in points) / usual[key][1]
            for key, points in series.items()
            if key[1] == incident["metric"] and key in usual
        }
        for method, ranking in (("Pilotfish", ours), ("largest z-score", sorted(z_scores, key=z_scores.__getitem__, reverse=True))):
            hits = incident["cause"] in ranking[:1], incident["cause"] in ranking[:3]
            results.setdefault(("tuning" if number < half else "held out", method), []).append(hits)
    print("| incidents | method | top-1 | top-3 |\n|---|---|---|---|")
    for (part, method), rows in results.items():
        print(f"| {part} ({len(rows)}) | {method} | {fmean(row[0] for row in rows):.2f} | {fmean(row[1] for row in rows):.2f} |")
