"""`pilotfish shards`: show shard ownership and apply operator overrides."""

import argparse
from contextlib import suppress
from functools import partial
from typing import Literal
from urllib.parse import quote

from rich.console import Group, RenderableType
from rich.text import Text

from agent.cli import cluster_text as text
from agent.cli import coordinator_client
from agent.cli.coordinator_client import Coordinator, CoordinatorError, Policy
from agent.cli.messages import fail, plain, warn, with_nearest
from agent.cli.subcommands import Subcommands
from agent.fleet.coordinator.shards.responses import KeyView, OwnerOverrides, PlanView, ShardSet, ShardSets

ROWS_MAX = 40
"""Maximum slices or moves shown. `--json` lists all."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = Subcommands(parser, "show|plan|move|drain|mark-dead|policy|unpin")
    coordinator_client.add_arguments(commands.common)
    show = commands.add("show", _show, "list shard sets, or show one set's owners, load, slices and recent plans")
    show.add_argument("set", nargs="?", help="shard set name (default: list all sets)")
    show.add_argument("--of", metavar="KEY", help="show this key's slot and owner")
    plan = commands.add("plan", _plan, "preview the next rebalance")
    plan.add_argument("set", help="shard set name")
    plan.add_argument("--apply", action="store_true", help="apply the plan now instead of waiting for the next rebalance")
    move = commands.add("move", _move, "move a key's slot or a slot range to an agent")
    move.add_argument("set", help="shard set name")
    selector = move.add_mutually_exclusive_group(required=True)
    selector.add_argument("--of", metavar="KEY", help="move the slot containing this key")
    selector.add_argument("--slots", help="inclusive slot range, such as 0-1023")
    move.add_argument("--to", required=True, metavar="AGENT", help="new owner's agent ID")
    drain = commands.add("drain", partial(_set_override, "drained"), "move all shards off an agent")
    drain.add_argument("agent", help="agent ID")
    drain.add_argument("--undo", action="store_true", help="allow the agent to own shards again")
    bury = commands.add(
        "mark-dead",
        partial(_set_override, "removed"),
        "declare an unreachable agent permanently dead, for sets that keep unreachable owners",
        aliases=["bury"],
    )
    bury.set_defaults(command="bury")
    bury.add_argument("agent", help="agent ID")
    bury.add_argument("--undo", action="store_true", help="withdraw the declaration")
    policy = commands.add("policy", _policy, "show or change a set's placement policy")
    policy.add_argument("set", help="shard set name")
    policy.add_argument("change", nargs="*", metavar="NAME=VALUE", help="settings to change, such as mode=exclusive hold=5s")
    forgive = commands.add("unpin", _forgive, "unpin slots that were pinned after repeated owner crashes", aliases=["forgive"])
    forgive.set_defaults(command="forgive")
    forgive.add_argument("set", help="shard set name")


def run(args: argparse.Namespace) -> int:
    try:
        return args.handler(coordinator_client.client(args), args) or 0
    except CoordinatorError as error:
        return fail(f"shards {args.command}", plain(str(error)))


def _path(args: argparse.Namespace, rest: str = "") -> str:
    return f"/v1/shards/{quote(args.set, safe='')}{rest}"


def _show(coordinator: Coordinator, args: argparse.Namespace) -> None:
    if args.set is None:
        sets, sent = coordinator.get("/v1/shards", ShardSets)
        text.print_result(args.json, sent, lambda: _sets(sets))
        return
    found, sent = coordinator.get(_path(args, f"?key={quote(args.of, safe='')}" if args.of is not None else ""), ShardSet)
    text.print_result(args.json, sent, lambda: _key(found["key"]) if "key" in found else _set(found))


def _sets(found: ShardSets) -> RenderableType:
    table = text.columns("set", "mode", "owners", "slices", "moving", "pinned slots", "hottest / mean", "version")
    for row in found["sets"]:
        values = (row["owners"], row["slices"], row["moving"], row["pinned"], f"{row['imbalance']:.2f}", row["version"])
        table.add_row(Text(plain(row["name"])), row["mode"], *map(str, values))
    excluded = {"drained": found["drained"], "removed": found["removed"]}
    overrides = [f"{kind}: {', '.join(map(plain, agents))}" for kind, agents in excluded.items() if agents]
    warnings = [plain(f"{row['name']}: {warning}") for row in found["sets"] for warning in row["warnings"]]
    notes = overrides + warnings
    if not notes and not found["sets"]:
        notes = ["no agent has registered a shard set yet"]
    return Group(table, Text("\n".join(notes)))


def _key(key: KeyView) -> RenderableType:
    return Text(f"slot {key['slot']}: {', '.join(map(plain, key['owners'])) or 'none'}")


def _set(found: ShardSet) -> RenderableType:
    owners = text.columns("owner", "state", "zone", "address", "slices", "keys", "load", "requests/s")
    for member in found["members"]:
        is_down = not member["up"] and member["state"] in ("alive", "suspect")
        state = member["state"] + (", application down" if is_down else "") + (", canary" if member["is_canary"] else "")
        stats = (str(member["slices"]), f"{member['keys']:.1%}", f"{member['load']:.1%}", f"{member['requests_per_s']:.1f}")
        owners.add_row(Text(plain(member["id"])), state, plain(member["zone"]), plain(member["address"]), *stats)
    slices = text.columns("slots", "owner", "moving to", "generation", "load")
    hot = sorted(found["slices"], key=lambda one: (not one["to"], -one["load"]))[:ROWS_MAX]
    for one in sorted(hot, key=lambda one: one["start"]):
        names = (plain(", ".join(one["owners"]) or "none"), plain(", ".join(one["to"])))
        slices.add_row(f"{one['start']}-{one['end'] - 1}", *names, str(one["generation"]), f"{one['load']:.2%}")
    head = f"{found['name']}: {found['mode']}, version {found['version']}, the hottest owner has {found['imbalance']:.2f} times the mean"
    left = len(found["slices"]) - len(hot)
    parts: list[RenderableType] = [Text(plain(head)), owners, slices]
    if left:
        parts.append(Text(f"and {left} slices with less load"))
    if found["pinned"]:
        parts.append(
            Text(
                f"{found['pinned']} slots are pinned because their owners crashed repeatedly. Run `pilotfish shards unpin` to release them"
            )
        )
    parts.extend(Text(plain(warning)) for warning in found["warnings"])
    parts.extend(Text(plain(f"version {one['version']}: {one['plan']['reason']}")) for one in found["plans"][-5:])
    return Group(*parts)


def _plan(coordinator: Coordinator, args: argparse.Namespace) -> None:
    path = _path(args, "/plan")
    found, sent = coordinator.post(path, PlanView) if args.apply else coordinator.get(path, PlanView)
    text.print_result(args.json, sent, lambda: _moves(found))


def _moves(found: PlanView) -> RenderableType:
    parts: list[RenderableType] = [Text(plain(found["reason"]))]
    if found["moves"]:
        table = text.columns("slots", "from", "to", "load", "reason")
        for move in found["moves"][:ROWS_MAX]:
            names = (plain(", ".join(move.before) or "none"), plain(", ".join(move.after)))
            table.add_row(f"{move.start}-{move.end - 1}", *names, f"{move.load:.2%}", plain(move.reason))
        parts.append(table)
    if len(found["moves"]) > ROWS_MAX:
        parts.append(Text(f"and {len(found['moves']) - ROWS_MAX} more moves"))
    if "imbalance_after" in found:
        change = f"peak-to-mean owner load: {found['imbalance_before']:.2f} before, {found['imbalance_after']:.2f} after"
        parts.append(Text(f"{change}; {found['splits']} slices split, {found['merges']} merged"))
    return Group(*parts)


def _move(coordinator: Coordinator, args: argparse.Namespace) -> None:
    body: dict[str, str | int] = {"to": args.to}
    if args.of is not None:
        body["key"] = args.of
    else:
        first, _, last = args.slots.partition("-")
        if not first.isdecimal() or not (last or first).isdecimal():
            raise CoordinatorError(f"--slots: found {args.slots!r}, expected a range such as 0-1023")
        body.update(start=int(first), end=int(last or first) + 1)
    found, sent = coordinator.post(_path(args, "/move"), PlanView, body)
    text.print_result(args.json, sent, lambda: _moves(found))


def _set_override(field: Literal["drained", "removed"], coordinator: Coordinator, args: argparse.Namespace) -> None:
    found, sent = coordinator.call("PUT", f"/v1/shard-owners/{quote(args.agent, safe='')}", OwnerOverrides, {field: not args.undo})
    state = field if found[field] else f"not {field}"
    text.print_result(args.json, sent, lambda: f"{plain(args.agent)}: {state}")


def _policy(coordinator: Coordinator, args: argparse.Namespace) -> None:
    def read() -> Policy:
        try:
            return coordinator.get(_path(args), ShardSet).value["policy"]
        except CoordinatorError as error:
            if error.status != 404 or not args.change:
                raise
            return {}

    def changed(policy: Policy) -> None:
        for change in args.change:
            name, equals, value = change.partition("=")
            if not equals:
                raise CoordinatorError(f"found {change!r}, expected NAME=VALUE")
            if name == "namespaces":
                policy[name] = [namespace for namespace in value.split(",") if namespace]
            else:
                policy[name] = int(value) if value.removeprefix("-").isdecimal() else value

    found = coordinator.change(_path(args, "/policy"), Policy, read, changed).value if args.change else read()
    lines = (f"{name}: {plain(str(value))}" for name, value in found.items())
    text.print_result(args.json, found, lambda: "\n".join(lines))
    if args.change:
        with suppress(CoordinatorError):
            _warn_if_ineffective(coordinator, args.set, args.change)


def _warn_if_ineffective(coordinator: Coordinator, name: str, changes: list[str]) -> None:
    sets = {row["name"]: row for row in coordinator.get("/v1/shards", ShardSets).value["sets"]}
    source = sets[name]["mode_declared_by"] if name in sets else ""
    if source and any(change.startswith("mode=") and change != f"mode={sets[name]['mode']}" for change in changes):
        warn("shards policy", plain(f"the mode stays {sets[name]['mode']}, because {source} overrides this command"))
    owned = [other for other, row in sets.items() if row["owners"]]
    if name not in owned:
        warn("shards policy", with_nearest(f"the policy is set, but no agent owns shards of {name!r}", name, owned))


def _forgive(coordinator: Coordinator, args: argparse.Namespace) -> None:
    found, sent = coordinator.post(_path(args, "/forgive"), ShardSet)
    text.print_result(args.json, sent, lambda: _set(found))
