"""`pilotfish rollout`: run or roll back a staged rollout, or a rolling restart, through the coordinator."""

import argparse
import sys
from datetime import datetime
from typing import Any

from rich.console import Group, RenderableType
from rich.text import Text

from agent.cli import cluster_text as text
from agent.cli import coordinator_client
from agent.cli.coordinator_client import Coordinator, CoordinatorError

ACTIONS = {
    "pause": "let the share stay as it is",
    "resume": "go on",
    "next": "take the next step now, whatever the figures say",
    "back": "give all requests to the old version again, now",
    "end": "once a rollout is over: let the agents' configuration decide again",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    common = argparse.ArgumentParser(add_help=False)
    coordinator_client.add_arguments(common)
    commands = parser.add_subparsers(dest="command", required=True, metavar="|".join(["start", "status", *ACTIONS, "restart"]))
    start = commands.add_parser("start", parents=[common], help="begin to send a service's requests to another one")
    start.add_argument("service")
    start.add_argument("to", help="the service with the new version")
    start.add_argument("--blue-green", action="store_true", help="all at once, in place of steps")
    start.add_argument("--steps", help="shares of the requests, as 1%%,10%%,100%%")
    for name, told in (
        ("step-for", "how long a step lasts at least, as 2m"),
        ("step-max", "how long a step goes on without a decision before it waits for a person; else an hour, or twice --step-for"),
        ("requests-min", "requests that the new version must have had in a step"),
        ("warm-up", "how long it may be slow at the beginning of each step, as 30s; else a quarter of that step"),
        ("tolerance", "up to how many times the old version's share of errors and slow requests counts as equal"),
        ("slow", "what is slow, as 250ms; else well above what 95 of 100 of the old version's requests take"),
        ("sticky", "who comes back to the same version: header:NAME, cookie:NAME or client"),
        ("on-failure", "back or pause"),
        ("window", "how often both are compared, as 5s"),
    ):
        start.add_argument(f"--{name}", help=told)
    status = commands.add_parser("status", parents=[common], help="how rollouts stand")
    status.add_argument("service", nargs="?")
    for name, told in ACTIONS.items():
        commands.add_parser(name, parents=[common], help=told).add_argument("service")
    restart = commands.add_parser("restart", parents=[common], help="restart agents, a few at a time; without options: how that stands")
    restart.add_argument("do", nargs="?", choices=("start", "pause", "resume", "stop"))
    restart.add_argument("--agents", help="their ids, with commas; all that are alive where absent")
    for name, told in (
        ("region", "only agents there"),
        ("zone", "only agents there"),
        ("at-once", "share of them that may be away at a time, as 10%%"),
        ("back-within", "an agent that is not back by then stops it, as 60s"),
        ("settle", "how long each must have been ready before the next one goes"),
    ):
        restart.add_argument(f"--{name}", help=told)


def run(args: argparse.Namespace) -> int:
    try:
        coordinator = coordinator_client.client(args)
        if args.command == "restart":
            return _restart(coordinator, args)
        if args.command == "status":
            return _status(coordinator, args)
        if args.command == "start":
            found = coordinator.call("PUT", f"/v1/rollouts/{args.service}", _plan(args))
        else:
            found = coordinator.post(f"/v1/rollouts/{args.service}/{args.command}")
        text.tell(args.json, found, lambda: _one(found))
        return 0
    except CoordinatorError as error:
        print(f"pilotfish rollout {args.command}: {text.plain(str(error))}", file=sys.stderr)
        return 1


def _plan(args: argparse.Namespace) -> dict[str, Any]:
    plan: dict[str, Any] = {"to": args.to, "strategy": "blue-green" if args.blue_green else "canary"}
    if args.steps:
        plan["steps"] = [part.strip() for part in args.steps.split(",")]
    plan.update(_given(args, "step_for", "step_max", "tolerance", "slow", "sticky", "on_failure", "requests_min", "warm_up", "window"))
    return plan


def _given(args: argparse.Namespace, *names: str) -> dict[str, Any]:
    """Options that are there; what is a plain number goes as one."""
    found = {}
    for name in names:
        value = getattr(args, name)
        if value is not None:
            number = value.replace(".", "", 1).isdigit()
            found[name] = (float(value) if "." in value else int(value)) if number else value
    return found


def _status(coordinator: Coordinator, args: argparse.Namespace) -> int:
    if args.service:
        found = coordinator.get(f"/v1/rollouts/{args.service}")
        text.tell(args.json, found, lambda: _one(found))
        return 0
    rows = coordinator.get("/v1/rollouts")

    def shown() -> RenderableType:
        table = text.columns("service", "to", "phase", "share", "step", "now", right=("share",))
        for row in rows:
            table.add_row(
                text.plain(row["service"]),
                row["to"],
                row["phase"],
                f"{row['share']:.1%}",
                f"{row['step']}/{row['steps']}",
                Text(row["now"]),
            )
        return table if rows else Text("no rollouts")

    text.tell(args.json, rows, shown)
    return 0


def _one(row: dict[str, Any]) -> RenderableType:
    evidence = row["evidence"]
    lines = [
        f"{row['service']} -> {row['to']}: {row['phase']}, {row['share']:.1%} of the requests, step {row['step']} of {row['steps']}",
        f"  {row['now']}" if row["now"] else "",
        f"  {row['requests']} requests judged in this step; evidence that it is worse: errors {evidence['errors']}, "
        f"slow {evidence['slow']}; {evidence['suffices']} suffices",
        *(f"  waiting for {agent}" for agent in row["missing"][:5]),
        f"  silent, and may still share out requests as before: {', '.join(row['unreached'][:5])}" if row["unreached"] else "",
        *(f"  refused by {agent}: {why}" for agent, why in sorted(row["refused"].items())[:5]),
    ]
    for one in row["history"]:
        at = datetime.fromtimestamp(one["at"]).isoformat(" ", "seconds")
        lines.append(f"  {at}  {one['share']:6.1%}  {one['what']} ({one['who']}){': ' + one['why'] if one['why'] else ''}")
    return Group(*(Text(text.plain(line)) for line in lines if line))


def _restart(coordinator: Coordinator, args: argparse.Namespace) -> int:
    if args.do is None:
        found = coordinator.get("/v1/restart")
    elif args.do == "start":
        plan = _given(args, "region", "zone", "at_once", "back_within", "settle")
        if args.agents:
            plan["agents"] = [name.strip() for name in args.agents.split(",")]
        found = coordinator.call("PUT", "/v1/restart", plan)
    else:
        found = coordinator.post(f"/v1/restart/{args.do}")

    def shown() -> RenderableType:
        lines = [f"{found['phase']}: {found['done']} of {found['of']} agents restarted", found["why"]]
        lines += [
            f"away: {', '.join(found['away'])}" if found["away"] else "",
            f"lost: {', '.join(found['lost'])}" if found["lost"] else "",
        ]
        return Group(*(Text(text.plain(line)) for line in lines if line))

    text.tell(args.json, found, shown)
    return 1 if found["phase"] == "failed" else 0
