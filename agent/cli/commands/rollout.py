"""`pilotfish rollout`: run or roll back a staged rollout, or a rolling restart, through the coordinator."""

import argparse

from rich.console import Group, RenderableType
from rich.text import Text

from agent.cli import cluster_text as text
from agent.cli import coordinator_client
from agent.cli.coordinator_client import Coordinator, CoordinatorError
from agent.cli.messages import fail, plain, warn
from agent.core.text import plural
from agent.fleet.coordinator.rollouts.responses import RestartStatus, RolloutStatus

ACTIONS = {
    "pause": "hold the current traffic split",
    "resume": "resume a paused rollout",
    "next": "advance to the next step now, regardless of metrics",
    "back": "roll back: send all traffic to the old version now",
    "end": "remove a finished rollout, so that the agents' configuration controls routing again",
}
ALIASES = {"back": ["rollback", "undo"], "next": ["promote"]}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    common = argparse.ArgumentParser(add_help=False)
    coordinator_client.add_arguments(common)
    commands = parser.add_subparsers(dest="command", required=True, metavar="|".join(["start", "status", *ACTIONS, "restart"]))
    start = commands.add_parser("start", parents=[common], help="start shifting a service's traffic to a new version")
    start.add_argument("service", help="service that clients call")
    start.add_argument("to", help="the service with the new version")
    start.add_argument("--blue-green", action="store_true", help="switch all traffic at once instead of in steps")
    start.add_argument("--steps", help="traffic percentages (default: 1%%,5%%,25%%,50%%,100%%)")
    for name, summary in (
        ("step-for", "minimum duration of a step (default: 2m)"),
        ("step-max", "pause for an operator if a step is undecided after this duration (default: 1h, or twice --step-for if longer)"),
        ("requests-min", "minimum requests to the new version per step (default: 100)"),
        ("warm-up", "ignore slow requests for this long at the start of each step, such as 30s (default: a quarter of the step)"),
        ("tolerance", "allowed ratio of the new version's error and slow-request rates to the old version's (default: 1.2)"),
        ("slow", "slow-request threshold, such as 250ms (default: derived from the old version's p95)"),
        ("sticky", "keep clients on one version by header:NAME, cookie:NAME or client"),
        ("on-failure", "action when the new version is worse: back (roll back) or pause (default: back)"),
        ("window", "interval between comparisons (default: 5s)"),
    ):
        start.add_argument(f"--{name}", help=summary)
    status = commands.add_parser("status", parents=[common], help="show rollout status")
    status.add_argument("service", nargs="?", help="service name (default: all rollouts)")
    for name, summary in ACTIONS.items():
        action = commands.add_parser(name, aliases=ALIASES.get(name, []), parents=[common], help=summary)
        action.add_argument("service", help="service that clients call")
        action.set_defaults(command=name)
    restart = commands.add_parser("restart", parents=[common], help="manage a rolling restart of agents")
    restart.add_argument("do", nargs="?", choices=("start", "pause", "resume", "stop"), help="action (default: show progress)")
    restart.add_argument("--at-once", "--max-unavailable", help="percentage of agents that may be down at once (default: 10%%)")
    restart.add_argument("--agents", help="comma-separated agent IDs (default: all live agents)")
    for name, summary in (
        ("region", "restart only agents in this region"),
        ("zone", "restart only agents in this zone"),
        ("back-within", "fail the restart if an agent does not return within this duration (default: 60s)"),
        ("settle", "time an agent must stay ready before the next one restarts (default: 2s)"),
    ):
        restart.add_argument(f"--{name}", help=summary)


def run(args: argparse.Namespace) -> int:
    try:
        coordinator = coordinator_client.client(args)
        if args.command == "restart":
            return _restart(coordinator, args)
        if args.command == "status":
            return _status(coordinator, args)
        if args.command == "start":
            found, sent = coordinator.call("PUT", f"/v1/rollouts/{args.service}", RolloutStatus, _plan(args))
            if found["declared_by"]:
                warn("rollout start", plain(f"{found['declared_by']} overrides this command's options"))
        else:
            found, sent = coordinator.post(f"/v1/rollouts/{args.service}/{args.command}", RolloutStatus)
        text.print_result(args.json, sent, lambda: _one(found))
        return 0
    except CoordinatorError as error:
        return fail(f"rollout {args.command}", plain(str(error)))


def _plan(args: argparse.Namespace) -> dict[str, object]:
    plan: dict[str, object] = {"to": args.to, "strategy": "blue-green" if args.blue_green else "canary"}
    if args.steps:
        plan["steps"] = [part.strip() for part in args.steps.split(",")]
    plan.update(_given(args, "step_for", "step_max", "tolerance", "slow", "sticky", "on_failure", "requests_min", "warm_up", "window"))
    return plan


def _given(args: argparse.Namespace, *names: str) -> dict[str, object]:
    """Return the options that were given, with plain numbers converted."""
    found: dict[str, object] = {}
    for name in names:
        value = getattr(args, name)
        if value is not None:
            number = name not in ("region", "zone", "sticky") and value.replace(".", "", 1).isdecimal()
            found[name] = (float(value) if "." in value else int(value)) if number else value
    return found


def _status(coordinator: Coordinator, args: argparse.Namespace) -> int:
    if args.service:
        found, sent = coordinator.get(f"/v1/rollouts/{args.service}", RolloutStatus)
        text.print_result(args.json, sent, lambda: _one(found))
        return 0
    rows, sent = coordinator.get("/v1/rollouts", list[RolloutStatus])

    def shown() -> RenderableType:
        table = text.columns("service", "to", "phase", "share", "step", "now", right=("share",))
        for row in rows:
            table.add_row(
                plain(row["service"]),
                row["to"],
                row["phase"],
                f"{row['share']:.1%}",
                f"{row['step']}/{row['steps']}",
                Text("\n".join(map(plain, [row["now"], *row["warnings"]]))),
            )
        return table if rows else Text("no rollouts")

    text.print_result(args.json, sent, shown)
    return 0


def _one(row: RolloutStatus) -> RenderableType:
    evidence = row["evidence"]
    lines = [
        f"{row['service']} -> {row['to']}: {row['phase']}, {row['share']:.1%} of the requests, step {row['step']} of {row['steps']}",
        f"  {row['now']}" if row["now"] else "",
        (
            f"  {row['requests']} requests evaluated in this step; regression scores: errors {evidence['errors']}, latency "
            f"{evidence['slow']} (fails at {evidence['threshold']})"
        ),
        *(f"  {warning}" for warning in row["warnings"]),
    ]
    for one in row["history"]:
        at = text.clock(one["at"])
        lines.append(f"  {at}  {one['share']:6.1%}  {one['action']} ({one['actor']}){': ' + one['reason'] if one['reason'] else ''}")
    return Group(*(Text(plain(line)) for line in lines if line))


def _restart(coordinator: Coordinator, args: argparse.Namespace) -> int:
    if args.do is None:
        found, sent = coordinator.get("/v1/restart", RestartStatus)
    elif args.do == "start":
        plan = _given(args, "region", "zone", "at_once", "back_within", "settle")
        if args.agents:
            plan["agents"] = [name.strip() for name in args.agents.split(",")]
        found, sent = coordinator.call("PUT", "/v1/restart", RestartStatus, plan)
    else:
        found, sent = coordinator.post(f"/v1/restart/{args.do}", RestartStatus)

    def shown() -> RenderableType:
        lines = [f"{found['phase']}: {found['done']} of {plural(found['total'], 'agent')} restarted", found["reason"]]
        lines += [
            f"restarting: {', '.join(found['restarting'])}" if found["restarting"] else "",
            f"lost: {', '.join(found['lost'])}" if found["lost"] else "",
        ]
        return Group(*(Text(plain(line)) for line in lines if line))

    text.print_result(args.json, sent, shown)
    return 1 if found["phase"] == "failed" else 0
