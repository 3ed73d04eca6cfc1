"""Scores root-cause ranking on PetShop, beside a z-score baseline."""

import json
import tarfile
from math import sqrt
from pathlib import Path
from random import Random
from statistics import fmean

from agent.fleet.coordinator.anomaly.root_cause import Graph, rank_causes
from agent.fleet.coordinator.timeseries.reader import read_edges, read_series
from loadtest.harness.data_sets import require
from loadtest.insights.degraded import Case, variants


def unpack(path: Path) -> dict[str, bytes]:
    with tarfile.open(path) as archive:
        return {Path(member.name).name: file.read() for member in archive if (file := archive.extractfile(member))}


def by_z_score(case: Case) -> list[str]:
    scores = {}
    for key, points in case.series.items():
        if key[1] == case.metric and (normal := [value for _, value in case.baseline.get(key, [])]):
            mean = fmean(normal)
            deviation = sqrt(fmean([(value - mean) ** 2 for value in normal])) or 1e-9
            scores[key[0]] = max(abs(value - mean) for _, value in points) / deviation
    return sorted(scores, key=scores.__getitem__, reverse=True)


def petshop(folder: Path) -> None:
    files = unpack(require(folder / "petshop-low-traffic.tar.xz"))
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
