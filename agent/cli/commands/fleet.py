"""``pilotfish fleet``: the coordinator and the agents that report to it."""

import argparse
import json
import sys
from typing import Final
from urllib.parse import quote

from rich.console import Group, RenderableType
from rich.text import Text

from agent.cli import cluster_text as text
from agent.cli import coordinator_client
from agent.cli.coordinator_client import Coordinator, CoordinatorError
from agent.cli.messages import fail, plain
from agent.cli.subcommands import Subcommands
from agent.core.text import plural
from agent.fleet.coordinator.api.responses import Agent, Ordered, Resigned, Status
from agent.fleet.coordinator.console.overview import FleetHealth, Overview, ScopeHealth

STATE_COLOURS: Final = {"healthy": "green", "degraded": "yellow", "failing": "red", "off": "dim"}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = Subcommands(parser, "status|agents|show|drain|events|resign")
    coordinator_client.add_arguments(commands.common)
    commands.add("status", _status, "show health, targets and coordinators; exit 1 if there is no leader")
    commands.add("agents", _agents, "list agents that report to the coordinator")
    show = commands.add("show", _show, "show one agent's latest report")
    drain = commands.add("drain", _drain, "finish in-flight requests and stop the given agents, one at a time")
    show.add_argument("agent", help="agent ID")
    drain.add_argument("agent", nargs="+", help="agent ID")
    events = commands.add("events", _events, "stream fleet events")
    events.add_argument("--recent", type=int, default=20, help="number of past events to print first")
    commands.add("resign", _resign, "transfer coordinator leadership, for example before stopping the leader")


def run(args: argparse.Namespace) -> int:
    try:
        return args.handler(coordinator_client.client(args), args) or 0
    except CoordinatorError as error:
        return fail(f"fleet {args.command}", plain(str(error)))


def _status(coordinator: Coordinator, args: argparse.Namespace) -> int:
    found, sent = coordinator.get("/v1/status", Status)
    health = sent["health"] = None
    if found["leader"]:
        try:
            overview = coordinator.get("/v1/overview", Overview)
            health, sent["health"] = overview.value["health"], overview.sent["health"]
        except CoordinatorError as error:
            print(f"pilotfish fleet status: health is unknown: {plain(str(error))}", file=sys.stderr)
    text.print_result(args.json, sent, lambda: Group(_replicas(found), *_health(health)))
    return 0 if found["leader"] else 1


def _health(health: FleetHealth | None) -> list[RenderableType]:
    if health is None:
        return []
    components = text.columns("component", "state", "summary", "problems")
    for one in health["components"]:
        state = Text(one["state"], style=STATE_COLOURS.get(one["state"], ""))
        problems = Text("\n".join(map(plain, one["problems"])))
        components.add_row(one["title"], state, one["summary"], problems)
    missed = [Text(f"missed: {plain(one)}", style="red") for one in health["missed_targets"]]
    listed = {"target", *(one["title"] for one in health["components"])}
    others = [
        Text(plain(f"{one['source']}: {one['text']}"), style=STATE_COLOURS[one["state"]])
        for one in health["problems"]
        if one["source"] not in listed
    ]
    verdict = Text(f"the fleet is {health['status']}", style=STATE_COLOURS.get(health["status"], ""))
    return ["", components, "", _targets(health["scopes"]), "", *missed, *others, verdict]


def _targets(scopes: list[ScopeHealth]) -> RenderableType:
    fleet = scopes[0]["readings"].values()
    table = text.columns("", *(one["title"] for one in fleet))
    table.add_row("target", *(one["target_text"] for one in fleet))
    for scope in scopes:
        cells = []
        for reading in scope["readings"].values():
            cell = Text(reading["text"], style="red" if reading["met"] is False else "")
            if scope["kind"] == "service" and reading["target"] is not None:
                cell.append(f" ({reading['target_text']})")
            cells.append(cell)
        label = "fleet" if scope["kind"] == "fleet" else f"{scope['kind']} {scope['name']}"
        table.add_row(Text(plain(label)), *cells)
    return table


def _replicas(found: Status) -> RenderableType:
    table = text.columns("replica", "role", "answers", "address", "since", "build")
    for row in found["replicas"]:
        table.add_row(
            Text(plain(row["id"])),
            Text("leader" if row["id"] == found["leader"] else "follower"),
            Text("yes" if row["answers"] else "no", style="green" if row["answers"] else "red"),
            Text(plain(row["address"])),
            text.clock(row["started_at"]),
            Text(plain(row["build"])),
        )
    store = found["store"]
    summary = f"store: {store['kind']}" + ("" if store["available"] else f", unavailable: {plain(store['problem'])}")
    warning = "" if found["leader"] else "\nno leader: the coordinator cannot make changes"
    return Group(table, Text(summary + warning, style="red" if warning or not store["available"] else ""))


def _agents(coordinator: Coordinator, args: argparse.Namespace) -> None:
    rows = list(coordinator.agents())

    def render() -> RenderableType:
        table = text.columns("agent", "state", "region", "zone", "last report", "admin", "version", right=("last report",))
        for row, _ in rows:
            state = "draining" if row["draining"] and row["state"] == "alive" else row["state"]
            table.add_row(
                Text(plain(row["id"])),
                Text(state, style=text.COLOURS.get(row["state"], "")),
                Text(plain(row["region"])),
                Text(plain(row["zone"])),
                text.ago(row["silent_s"]),
                Text(plain(row["addresses"].get("admin", "-"))),
                Text(plain(row["version"])),
            )
        return Group(table, Text(plural(len(rows), "agent")))

    text.print_result(args.json, [row.sent for row in rows], render)


def _show(coordinator: Coordinator, args: argparse.Namespace) -> None:
    sent = coordinator.get(f"/v1/agents/{quote(args.agent, safe='')}", Agent).sent
    text.print_result(args.json, sent, lambda: Text("\n".join(map(plain, _flatten(sent)))))


def _flatten(value: object, path: str = "") -> list[str]:
    """Flatten a document into lines of path and value."""
    if isinstance(value, dict):
        return [line for key, inner in value.items() for line in _flatten(inner, f"{path}.{key}" if path else str(key))]
    return [f"{path:<36} {json.dumps(value) if isinstance(value, list) else value}"]


def _drain(coordinator: Coordinator, args: argparse.Namespace) -> None:
    found = [coordinator.post(f"/v1/agents/{quote(name, safe='')}/drain", Ordered) for name in args.agent]
    lines = (f"{plain(row['id'])} is draining and will exit" for row, _ in found)
    text.print_result(args.json, [row.sent for row in found], lambda: "\n".join(lines))


def _events(coordinator: Coordinator, args: argparse.Namespace) -> None:
    for event, sent in coordinator.events(f"/v1/events?recent={args.recent}"):
        line = plain(f"{text.clock(event['at'])} {event['kind']:7} {event['subject']}: {event['text']}")
        print(json.dumps(sent) if args.json else line, flush=True)


def _resign(coordinator: Coordinator, args: argparse.Namespace) -> None:
    found, sent = coordinator.post("/v1/leader/resign", Resigned)
    message = f"{plain(found['resigned'])} resigned; run `pilotfish fleet status` to see the new leader"
    text.print_result(args.json, sent, lambda: message)
