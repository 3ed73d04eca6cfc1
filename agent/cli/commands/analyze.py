"""`pilotfish analyze`: run the anomaly detector and root-cause ranking on exported metrics."""

import argparse
import sys
from collections import Counter
from collections.abc import Collection
from datetime import UTC, datetime
from difflib import get_close_matches
from pathlib import Path
from typing import Final

import msgspec

from agent.cli import cluster_text as text
from agent.cli import series_options
from agent.cli.messages import plain
from agent.fleet.coordinator.anomaly.detector import WARM_UP, Anomaly, alarms
from agent.fleet.coordinator.anomaly.root_cause import Graph, Metrics, rank_causes, traffic_metric
from agent.fleet.coordinator.timeseries.points import Points
from agent.fleet.coordinator.timeseries.reader import Options, read_edges, read_series
from agent.fleet.coordinator.timeseries.spelling import Spelling
from agent.fleet.coordinator.timeseries.table import BYTES_MAX
from agent.fleet.coordinator.timeseries.times import iso, parse_time

PANELS_MAX: Final = 12


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = parser.add_subparsers(dest="command", required=True)
    anomalies = commands.add_parser("anomalies", help="find anomalies, using only earlier points for each")
    anomalies.add_argument("file", type=Path, help="CSV with a time column and value columns, or Prometheus or CloudWatch JSON")
    anomalies.add_argument("--plot", type=Path, nargs="?", const=Path("anomalies.png"), help="draw to this file (default: anomalies.png)")
    cause = commands.add_parser("root-cause", help="rank the services that may have caused an incident")
    cause.add_argument("file", type=Path, help="CSV of time,service,metric,value around the incident")
    cause.add_argument("--baseline", type=Path, required=True, help="the same columns for a normal period")
    cause.add_argument("--graph", type=Path, required=True, help="CSV of caller,callee")
    cause.add_argument("--service", required=True, help="the service that showed the symptom")
    cause.add_argument("--metric", required=True, help="the metric that showed the symptom")
    cause.add_argument("--at", required=True, metavar="TIME", help="when it began: ISO 8601 or Unix time")
    for command in (anomalies, cause):
        series_options.add_arguments(command)
        command.add_argument("--json", action="store_true", help="print JSON instead of a table")


def run(args: argparse.Namespace) -> int:
    try:
        (_anomalies if args.command == "anomalies" else _root_cause)(args)
    except BrokenPipeError:
        raise
    except (OSError, ValueError) as error:
        _note(str(error))
        return 2
    return 0


def _note(message: str) -> None:
    print(f"pilotfish analyze: {plain(message)}", file=sys.stderr)


def _load(path: Path) -> tuple[bytes, str]:
    with path.open("rb") as file:
        return file.read(BYTES_MAX + 1), str(path)


def _anomalies(args: argparse.Namespace) -> None:
    series = {" ".join(key).strip(): points for key, points in read_series(*_load(args.file), series_options.options(args)).items()}
    if short := [name for name, points in series.items() if len(points) < 2 * WARM_UP]:
        _note(f"warning: {len(short)} series, such as {short[0]!r}, with fewer than {2 * WARM_UP} points: too short to judge reliably")
    found = {name: list(alarms(points)) for name, points in series.items()}
    rows = []
    table = text.columns("time", "series", "value", "typical", "score", "kind", right=("value", "typical", "score"))
    for alarm, name in sorted((alarm, name) for name, each in found.items() for alarm in each):
        label = {"series": name} if len(series) > 1 else {}
        rows.append({**alarm._asdict(), "time": iso(alarm.time), "score": round(alarm.score, 2), **label})
        table.add_row(iso(alarm.time), plain(name), f"{alarm.value:g}", f"{alarm.typical:g}", f"{alarm.score:.1f}", alarm.kind)
    text.print_result(args.json, {"anomalies": rows}, lambda: table if rows else "No anomalies.")
    if args.plot:
        _plot(series, found, args.plot)


def _plot(series: dict[str, Points], found: dict[str, list[Anomaly]], path: Path) -> None:
    try:
        from matplotlib.figure import Figure
    except ImportError:
        raise ValueError("--plot needs matplotlib: pip install matplotlib") from None
    names = sorted(series, key=lambda name: -len(found[name]))[:PANELS_MAX]
    figure = Figure(figsize=(12, 1 + 2.5 * len(names)), layout="constrained")
    for name, (axes,) in zip(names, figure.subplots(len(names), sharex=True, squeeze=False), strict=True):
        for points, style, label in ((series[name], "-", "value"), ([alarm[:2] for alarm in found[name]], "ro", "anomaly")):
            axes.plot([datetime.fromtimestamp(at, UTC) for at, _ in points], [value for _, value in points], style, lw=0.7, label=label)
        axes.set_title(name, parse_math=False)
        axes.legend(loc="upper left")
    figure.supxlabel("time (UTC)")
    figure.savefig(path)
    _note(f"drew {len(names)} of {len(series)} series to {path}")


def _require(option: str, value: str, known: Collection[str]) -> None:
    if value not in known:
        raise ValueError(f"found {option} {value!r}, expected one in the file, such as {', '.join(get_close_matches(value, known, 5, 0))}")


def _by_service(path: Path, options: Options) -> Metrics:
    series = read_series(*_load(path), options)
    if not any(service for service, _ in series):
        raise ValueError(f"{path}: expected a header with the columns time, service, metric and value")
    return series


def _respelled(incident: Metrics, edges: set[tuple[str, str]], baseline: Metrics) -> tuple[Metrics, set[tuple[str, str]]]:
    """The incident and the graph with the baseline's spelling of each name, unless both agree on another."""
    counts = Counter({service for service, _ in incident} & {name for edge in edges for name in edge})
    for key, points in baseline.items():
        counts.update(dict.fromkeys(key, len(points)))
    spelling = Spelling(counts)
    merged: dict[tuple[str, str], Points] = {}
    for (service, metric), points in incident.items():
        merged.setdefault((spelling.of(service), spelling.of(metric)), []).extend(points)
    edges = {(spelling.of(caller), spelling.of(callee)) for caller, callee in edges}
    for typed, name in sorted(spelling.corrected.items())[:5]:
        _note(f"warning: reading {typed!r} as {name!r}")
    return {key: sorted(points) for key, points in merged.items()}, edges


def _root_cause(args: argparse.Namespace) -> None:
    options = series_options.options(args)
    at = parse_time(args.at.strip(), options.date_order)
    if at is None:
        raise ValueError(f"found --at {args.at!r}, expected a time such as 2024-06-25T14:30:00Z, or Unix time")
    incident, baseline = (_by_service(path, options) for path in (args.file, args.baseline))
    incident, edges = _respelled(incident, read_edges(*_load(args.graph)), baseline)
    _require("--service", args.service, {service for service, _ in incident})
    _require("--metric", args.metric, {metric for service, metric in incident if service == args.service})
    graph = Graph(edges)
    if (args.service, args.metric) not in baseline:
        raise ValueError(f"{args.baseline}: found no {args.metric} of {args.service}")
    if unknown := sorted({service for service, _ in incident} - {service for service, _ in baseline}):
        _note(f"warning: not in the baseline, so check the spelling: {', '.join(map(repr, unknown[:5]))}")
    if not graph.dependencies(args.service):
        _note(f"warning: {args.service} calls no service in {args.graph}")
    elif isolated := sorted({service for service, _ in incident}.difference(*edges)):
        _note(f"warning: not in {args.graph}, so ranked low: {', '.join(map(repr, isolated[:5]))}")
    if not traffic_metric({**baseline, **incident}):
        _note("warning: no metric is named requests or similar; the ranking is less reliable without traffic")
    try:
        ranking = rank_causes(incident, baseline, graph, args.service, args.metric, at)
    except ValueError as error:
        points = incident[args.service, args.metric]
        raise ValueError(f"--at {iso(at)}: {error}; the file covers {iso(points[0][0])} to {iso(points[-1][0])}") from None
    table = text.columns("service", "score", "evidence")
    for cause in ranking[:10]:
        table.add_row(plain(cause.service), f"{cause.score:.2f}", plain(cause.evidence))
    text.print_result(args.json, {"ranking": msgspec.to_builtins(ranking)}, lambda: table)
