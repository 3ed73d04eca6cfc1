"""`pilotfish insights`: incidents, predicted failures, recoveries, advice, the service map and learned models."""

import argparse
import json
from collections.abc import Callable, Iterable
from textwrap import indent
from typing import Final

from rich.console import RenderableType

from agent.cli import cluster_text as text
from agent.cli import coordinator_client
from agent.cli.admin_client import Admin, AdminError
from agent.cli.coordinator_client import Coordinator, CoordinatorError
from agent.cli.messages import fail, plain
from agent.cli.responses import Response
from agent.fleet.coordinator.anomaly.incidents import Edge, Incident
from agent.fleet.coordinator.anomaly.observations import Advice
from agent.fleet.coordinator.anomaly.view import AgentPrediction, Insights
from agent.fleet.coordinator.api.responses import ModelStatus, ModelVersion
from agent.fleet.coordinator.failure.budget import Recovery
from agent.fleet.coordinator.failure.trend import WARM_UP
from agent.fleet.insights.status import AgentInsights, Signal

Renderers = dict[str, Callable[[], RenderableType]]
TOPICS: Final = ("incidents", "predictions", "recoveries", "advice", "map", "models", "signals", "problems")
COORDINATOR_ONLY: Final = ("recoveries", "models")
_WARM_UP_NOTE: Final = f"Trends count only after {WARM_UP} samples of a running application, which is 15 minutes by default."
_AGENT_ONLY_WARNS: Final = "An agent only warns. Recovery needs a coordinator, whose `pilotfish insights recoveries` gives its reasons."


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("topic", nargs="?", choices=TOPICS, help="what to show (default: everything)")
    parser.add_argument("--admin", metavar="ADDRESS", help="query one agent, such as 127.0.0.1:15020, instead of the coordinator")
    coordinator_client.add_arguments(parser)


def run(args: argparse.Namespace) -> int:
    if args.admin and args.topic in COORDINATOR_ONLY:
        return fail("insights", f"{args.topic} cannot be combined with --admin, since only a coordinator has them", 2)
    if not args.admin and args.topic in ("signals", "problems"):
        return fail("insights", f"{args.topic} needs --admin", 2)
    try:
        topics, sent = _of_agent(Admin(args.admin)) if args.admin else _of_fleet(coordinator_client.client(args))
    except (AdminError, CoordinatorError) as error:
        return fail("insights", plain(str(error)))
    chosen = [topic for topic in TOPICS if topic in topics and args.topic in (None, topic)]
    if args.json:
        print(json.dumps({topic: sent[topic] for topic in chosen}, indent=2))
        return 0
    for topic in chosen:
        has_rows = bool(sent[topic])
        print(f"{topic.capitalize()}:{'' if has_rows else ' none'}")
        if has_rows:
            text.show(topics[topic]())
        if topic == "predictions" and args.admin and sent["signals"]:
            print(_AGENT_ONLY_WARNS if has_rows else _WARM_UP_NOTE)
        if has_rows:
            print()
    return 0


def _of_agent(admin: Admin) -> Response[Renderers]:
    found, sent = admin.get("/insights", AgentInsights)
    own: Renderers = {
        "signals": lambda: _signals(found["signals"]),
        "problems": lambda: _table(("source", "problem"), found["problems"].items()),
    }
    return Response(_common(found) | own, sent)


def _of_fleet(coordinator: Coordinator) -> Response[Renderers]:
    found, sent = coordinator.get("/v1/insights", Insights)
    recoveries, sent["recoveries"] = coordinator.get("/v1/recoveries", list[Recovery])
    models, sent["models"] = coordinator.get("/v1/models", list[ModelStatus])
    own: Renderers = {"recoveries": lambda: _recoveries(recoveries), "models": lambda: _models(models)}
    return Response(_common(found) | own, sent)


def _common(found: Insights) -> Renderers:
    return {
        "incidents": lambda: _incidents(found["incidents"]),
        "predictions": lambda: _predictions(found["predictions"]),
        "advice": lambda: _advice(found["advice"]),
        "map": lambda: _map(found["map"]),
    }


def _table(titles: tuple[str, ...], rows: Iterable[Iterable[object]]) -> RenderableType:
    table = text.columns(*titles)
    for row in rows:
        table.add_row(*(plain(str(cell)) for cell in row))
    return table


def _incidents(rows: list[Incident]) -> str:
    lines = []
    for row in rows:
        lines.append(f"Incident {row.id}, {'resolved' if row.ended_at else 'open'}, began {text.clock(row.started_at)}")
        lines += [f"  cause {rank}  {one.service}: {one.evidence}" for rank, one in enumerate(row.causes, 1)]
        lines += [f"  symptom  {one.service} {one.metric}: {one.value:.3g}, usually {one.typical:.3g}" for one in row.symptoms]
        lines += [f"  change   {text.clock(one.at)} {one.description}" for one in row.changes]
    return "\n".join(map(plain, lines))


def _predictions(rows: list[AgentPrediction]) -> RenderableType:
    cells = ((row.agent, row.signal, text.ago(row.seconds_left), row.evidence, row.source) for row in rows)
    return _table(("agent", "signal", "time left", "evidence", "source"), cells)


def _recoveries(rows: list[Recovery]) -> RenderableType:
    cells = ((text.clock(row.started_at), row.agent, row.phase, row.reason or row.evidence) for row in rows)
    return _table(("began", "agent", "phase", "reason"), cells)


def _advice(rows: list[Advice]) -> str:
    blocks = (f"{row.service}: {row.summary}\n  {row.evidence}\n{indent(row.apply, '    ')}" for row in rows)
    return "\n".join(plain(line) for block in blocks for line in block.splitlines())


def _map(rows: list[Edge]) -> RenderableType:
    latencies = ("-" if row.latency_s is None else f"{row.latency_s * 1000:.1f}" for row in rows)
    cells = ((row.caller, row.callee, f"{row.requests_per_s:.1f}", f"{row.error_ratio:.1%}", next(latencies)) for row in rows)
    return _table(("caller", "callee", "requests/s", "errors", "mean ms"), cells)


def _trial(trial: ModelVersion | None) -> str:
    if trial is None:
        return "-"
    return f"version {trial['version']}" + (
        f": loss {trial['loss']:.3g}, best rule {min(trial['rules'].values()):.3g}" if trial["rules"] else ""
    )


def _models(rows: list[ModelStatus]) -> RenderableType:
    cells = []
    for row in rows:
        verdict = row["error"] or row["verdict"]
        cells.append((row["name"], row["state"], row["samples"], _trial(row["active"]), _trial(row["shadow"]), verdict))
    return _table(("model", "state", "samples", "active", "shadow", "verdict"), cells)


def _signals(signals: dict[str, Signal]) -> RenderableType:
    cells = ((name, f"{one.value:.4g}", f"{one.limit:.4g}", f"{one.value / one.limit:.0%}") for name, one in signals.items())
    return _table(("signal", "value", "limit", "used"), cells)
