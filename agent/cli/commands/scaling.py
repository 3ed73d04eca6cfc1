"""`pilotfish scaling`: show scaling decisions and forecasts, and manage policies."""

import argparse
import json
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

import yaml
from rich.console import Group, RenderableType
from rich.text import Text

from agent.cli import cluster_text as text
from agent.cli import coordinator_client
from agent.cli.coordinator_client import Coordinator, CoordinatorError, Policy
from agent.cli.messages import fail, plain, warn, with_nearest
from agent.cli.subcommands import Subcommands
from agent.core.text import plural
from agent.fleet.assignments import assign
from agent.fleet.coordinator.scaling.policy import ScalingDecision
from agent.fleet.coordinator.scaling.responses import CapacityPlan, Scaling, ScalingGone


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = Subcommands(parser, "show|plan|set|history|wake|remove")
    coordinator_client.add_arguments(commands.common)
    show = commands.add("show", _show, "show replicas, load and reasons for autoscaled services")
    show.add_argument("service", nargs="?", help="service name")
    for name, handler, summary in (
        ("plan", _plan, "show the next day's hourly load and replica forecast"),
        ("history", _history, "show recent scaling decisions and their reasons"),
        ("wake", _wake, "scale a service up from zero replicas"),
        ("remove", _remove, "stop autoscaling a service"),
    ):
        commands.add(name, handler, summary).add_argument("service", help="service name")
    change = commands.add("set", _set, "set or update a service's scaling policy")
    change.add_argument("service", help="service name")
    change.add_argument(
        "change",
        nargs="*",
        metavar="NAME=VALUE",
        help="settings to change, such as max_replicas=20 apply=true forecast.quantile=0.9 metrics.cpu=0.7",
    )
    change.add_argument("--file", type=Path, help="YAML file containing the complete policy")


def run(args: argparse.Namespace) -> int:
    try:
        return args.handler(coordinator_client.client(args), args) or 0
    except CoordinatorError as error:
        return fail(f"scaling {args.command}", plain(str(error)))


def _path(args: argparse.Namespace, rest: str = "") -> str:
    return f"/v1/scaling/{quote(args.service, safe='')}{rest}"


def _show(coordinator: Coordinator, args: argparse.Namespace) -> None:
    if args.service is None:
        found, sent = coordinator.get("/v1/scaling", list[Scaling])
        text.print_result(args.json, sent, lambda: _all(found))
    else:
        one, sent = coordinator.get(_path(args), Scaling)
        text.print_result(args.json, sent, lambda: _one(one))


def _all(found: list[Scaling]) -> RenderableType:
    if not found:
        return Text("no service is autoscaled: start with `pilotfish scaling set SERVICE max_replicas=10`")
    table = text.columns("service", "replicas", "recommended", "load", "prepared for", "enabled", "price per hour")
    for row in found:
        stats = (row.current, row.replicas, _number(row.load), _number(row.predicted_load))
        enabled = "yes" if row.apply else "dry run"
        table.add_row(Text(plain(row.service)), *map(str, stats), enabled, _number(row.price_hour))
    return table


def _one(row: Scaling) -> RenderableType:
    error_line = f"error: {plain(row.problem)}" if row.problem else ""
    if row.overridden_by:
        return Text(plain(f"{row.service}: {row.overridden_by} overrides this policy"))
    if not row.at:
        return Text(error_line or f"{plain(row.service)}: no decision yet")
    mode = "enabled" if row.apply else "dry run"
    lines = [f"{row.service}: {plural(row.current, 'replica')}, {row.replicas} recommended ({mode})"]
    lines += [f"  {reason}" for reason in row.reasons]
    if row.declared_by:
        lines.append(f"  the policy is {row.declared_by}")
    if row.pools:
        lines.append(f"  on {', '.join((f'{name}: {count}' for name, count in row.pools.items()))}, at {_number(row.price_hour)} per hour")
    if row.spot:
        risk = f"{row.spot:.0%} of the capacity is spot: expect {row.preemptions_per_hour:.2g} replica interruptions per hour"
        lines.append(f"  {risk}; all spot replicas can be interrupted at once")
    return Text("\n".join([*map(plain, lines), *([error_line] if error_line else [])]))


def _history(coordinator: Coordinator, args: argparse.Namespace) -> None:
    found, sent = coordinator.get(_path(args), Scaling)
    text.print_result(args.json, sent["history"], lambda: _decisions(found.history))


def _decisions(found: Sequence[ScalingDecision]) -> RenderableType:
    table = text.columns("when", "replicas", "done", "why")
    for row in found:
        done = plain(row.error) or ("yes" if row.applied else "dry run")
        table.add_row(_clock(row.at), f"{row.before} → {row.replicas}", done, Text(plain("; ".join(row.reasons))))
    return table if found else Text("no decision yet")


def _plan(coordinator: Coordinator, args: argparse.Namespace) -> None:
    found, sent = coordinator.get(_path(args, "/plan"), CapacityPlan)
    text.print_result(args.json, sent, lambda: _hours(found))


def _hours(found: CapacityPlan) -> RenderableType:
    table = text.columns("from", "load: low", "expected", "high", "replicas", "price per hour")
    for row in found["hours"]:
        replicas = "–".join(str(count) for count in (row.replicas or ())[::2])
        price = "–".join(_number(one) for one in (row.price_hour or ())[::2])
        table.add_row(_clock(row.at), *map(_number, row.load), replicas, price)
    if not found["hours"]:
        return Text(plain(found["why"]))
    return Group(table, Text("low and high are the 10th and 90th percentiles of the load forecast"))


def _set(coordinator: Coordinator, args: argparse.Namespace) -> None:
    def changed(policy: Policy) -> None:
        for assignment in args.change:
            try:
                assign(policy, assignment)
            except ValueError as error:
                raise CoordinatorError(str(error)) from None

    try:
        if args.file:
            policy = yaml.safe_load(args.file.read_text(encoding="utf-8"))
            if not isinstance(policy, dict):
                raise CoordinatorError(f"{args.file}: found no mapping, expected a policy")
            changed(policy)
            found, sent = coordinator.call("PUT", _path(args), Scaling, policy)
        else:
            found, sent = coordinator.change(_path(args), Scaling, lambda: _known(coordinator, args), changed)
    except (OSError, UnicodeDecodeError, yaml.YAMLError) as error:
        raise CoordinatorError(f"cannot read the policy: {error}") from None
    text.print_result(args.json, sent, lambda: Text(json.dumps(found.policy, indent=2)))
    if found.overridden_by:
        warn("scaling set", plain(f"the policy is set, but {found.overridden_by} overrides it"))
    if not found.policy.get("kubernetes"):  # its pods need not name the service
        with suppress(CoordinatorError):
            _warn_if_unreported(coordinator, args.service)


def _warn_if_unreported(coordinator: Coordinator, service: str) -> None:
    reported: set[str] = set()
    for agent, _ in coordinator.agents():
        sections = agent["sections"]
        replica = sections.get("replica") or {}
        reported.update(name.partition(":")[0] for name in sections.get("services") or ())
        reported.add(replica.get("service", ""))
        if replica.get("service") and replica.get("namespace"):
            reported.add(f"{replica['service']}.{replica['namespace']}")
        if service in reported:
            return
    warn("scaling set", with_nearest(f"the policy is set, but no agent reports a service {service!r}", service, reported - {""}))


def _known(coordinator: Coordinator, args: argparse.Namespace) -> Policy:
    try:
        return coordinator.get(_path(args), Scaling).value.policy
    except CoordinatorError as error:
        if error.status != 404:
            raise
        return {}


def _wake(coordinator: Coordinator, args: argparse.Namespace) -> None:
    sent = coordinator.post(_path(args, "/wake"), Scaling).sent
    text.print_result(args.json, sent, lambda: Text(f"{plain(args.service)} will be scaled up if it has no replicas"))


def _remove(coordinator: Coordinator, args: argparse.Namespace) -> None:
    sent = coordinator.call("DELETE", _path(args), ScalingGone).sent
    text.print_result(args.json, sent, lambda: Text(f"{plain(args.service)} is no longer autoscaled"))


def _number(value: float | None) -> str:
    return "" if value is None else f"{value:.3g}" if value < 1000 else f"{value:,.0f}"


def _clock(at: float) -> str:
    return time.strftime("%m-%d %H:%M:%S", time.localtime(at))
