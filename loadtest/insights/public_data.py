"""Scores the anomaly detector on NAB and root-cause ranking on PetShop, each beside a z-score baseline."""

import json
import tarfile
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from math import exp, sqrt
from pathlib import Path
from random import Random
from statistics import fmean

from agent.core.anomaly.detector import WARM_UP, alarms, quiet_period
from agent.core.anomaly.root_cause import Graph, rank_causes
from agent.core.timeseries.reader import Points, read_edges, read_series
from agent.core.timeseries.times import parse_time
from loadtest.insights.degraded import Case, variants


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
            quiet_until = index + quiet_period(index)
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


def nab(folder: Path) -> None:
    files = unpack(folder / "nab-half.tar.xz")
    results: dict[tuple[str, str], list[tuple[float, ...]]] = {}
    for name, labels in sorted(json.loads(files["windows.json"]).items()):
        part = "artificial" if name.startswith("artificial") else name.partition("/")[0]
        (points,) = read_series(files[Path(name).name], name).values()
        times = [at for at, _ in points]
        windows = [(bisect_left(times, parse_time(start)), bisect_right(times, parse_time(end)) - 1) for start, end in labels]
        for method, raised in (("Pilotfish", (alarm.time for alarm in alarms(points))), ("z-score", z_score_alarms(points))):
            row = (*nab_credit([bisect_left(times, at) for at in raised], windows, len(times)), len(windows))
            for key in (part, "all"):
                results.setdefault((key, method), []).append(row)
    print("| series | method | NAB score | windows detected | false alarms |\n|---|---|---|---|---|")
    for (part, method), rows in sorted(results.items()):
        credit, detected, false, count = map(sum, zip(*rows, strict=True))
        print(f"| {part} ({len(rows)}) | {method} | {50 * credit / count:.1f} | {detected} of {count} | {false} |")


def by_z_score(case: Case) -> list[str]:
    scores = {}
    for key, points in case.series.items():
        if key[1] == case.metric and (normal := [value for _, value in case.baseline.get(key, [])]):
            mean = fmean(normal)
            deviation = sqrt(fmean([(value - mean) ** 2 for value in normal])) or 1e-9
            scores[key[0]] = max(abs(value - mean) for _, value in points) / deviation
    return sorted(scores, key=scores.__getitem__, reverse=True)


def petshop(folder: Path) -> None:
    files = unpack(folder / "petshop-low-traffic.tar.xz")
    baseline, edges = read_series(files["baseline.csv"], "baseline.csv"), read_edges(files["graph.csv"], "graph.csv")
    results: dict[str, list[list[bool]]] = {}
    random = Random(1)
    for incident in json.loads(files["incidents.json"]):
        series = read_series(files[incident["file"]], incident["file"])
        recorded = Case(series, baseline, edges, incident["service"], incident["metric"], incident["at"], incident["cause"])
        for name, case in variants(recorded, random):
            causes = rank_causes(case.series, case.baseline, Graph(case.edges), case.service, case.metric, case.at)
            rankings = [cause.service for cause in causes], by_z_score(case)
            results.setdefault(name, []).append([case.cause in ranking[:top] for ranking in rankings for top in (1, 3)])
    print("| incidents | top-1 | top-3 | largest z-score, top-1 | top-3 |\n|---|---|---|---|---|")
    for name, rows in results.items():
        print(f"| {name} ({len(rows)}) |", *(f"{fmean(column):.2f} |" for column in zip(*rows, strict=True)))
