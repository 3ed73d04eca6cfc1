"""`pilotfish cluster`: inspect and manage cluster membership through an agent's admin API."""

import argparse
import base64
import json
import os
import sys
from functools import partial
from itertools import compress
from pathlib import Path

from agent.cli import cluster_text as text
from agent.cli.admin_client import Admin, AdminError, add_admin
from agent.cli.argument_types import whole_number
from agent.cli.messages import fail, plain, warn
from agent.cli.subcommands import Subcommands
from agent.cluster.status import KeysChanged, Member, Wan
from agent.core.statuses import EventGap
from agent.features.cluster import bodies


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = Subcommands(parser, "members|health|keys|leave|remove|ping|events")
    add_admin(commands.common)
    commands.common.add_argument("--json", action="store_true", help="print JSON; events are printed as JSON lines")
    members = commands.add("members", _members, "list cluster members")
    members.add_argument("--state", choices=tuple(text.COLOURS), help="list only members in this state")
    members.add_argument("--zone", help="list only members in this zone")
    members.add_argument("--wan", action="store_true", help="list the gateways of all regions, as seen from this region")
    commands.add("health", _health, "check cluster health; exit 1 if this agent or another member is unhealthy")
    keys = commands.add("keys", _keys, "list or rotate gossip encryption keys")
    keys.add_argument(
        "op",
        nargs="?",
        choices=("list", "install", "use", "remove", "generate"),
        help="key operation (default: show this agent's key fingerprints)",
    )
    keys.add_argument("key", nargs="?", default="", help="file containing the base64 key, or - for standard input")
    keys.add_argument(
        "--force", action="store_true", help="use or remove the key although members are down, which cuts them off, or it is inline"
    )
    commands.add("leave", _leave, "leave the cluster; the agent keeps serving traffic")
    remove = commands.add("remove", _remove, "mark a permanently failed member as having left")
    remove.add_argument("member", help="member's agent ID")
    ping = commands.add("ping", _ping, "probe a member")
    ping.add_argument("member", help="member's agent ID")
    ping.add_argument("--count", type=whole_number, default=1, help="number of probes")
    events = commands.add("events", _events, "stream membership events until Ctrl-C")
    events.add_argument("--recent", type=whole_number, default=0, help="number of past events to print first (default: 0)")
    events.add_argument("--count", type=whole_number, default=0, help="exit after this many events (default: no limit)")


def run(args: argparse.Namespace) -> int:
    try:
        return args.handler(Admin(args.admin), args) or 0
    except (AdminError, OSError, ValueError) as error:
        return fail(f"cluster {args.command}", plain(str(error)))


def _members(admin: Admin, args: argparse.Namespace) -> int:
    if args.wan:
        return _gateways(admin, args)
    members, sent = admin.get("/cluster/members", list[Member])
    zones = sorted({row["zone"] for row in members})
    if args.zone not in (None, *zones):
        raise ValueError(f"no member is in zone {args.zone!r}; the zones are: {', '.join(filter(None, zones)) or 'none'}")
    matches = [args.state in (None, row["state"]) and args.zone in (None, row["zone"]) for row in members]
    text.print_result(args.json, list(compress(sent, matches)), lambda: text.members(list(compress(members, matches))))
    return 0


def _gateways(admin: Admin, args: argparse.Namespace) -> int:
    if args.zone is not None:
        warn("cluster members", "--zone does not apply to --wan, so all gateways are listed")
    found, sent = admin.get("/cluster/wan", Wan)
    if found["members"] is not None:
        matches = [args.state in (None, row["state"]) for row in found["members"]]
        found["members"] = list(compress(found["members"], matches))
        sent["members"] = list(compress(sent["members"], matches))
    text.print_result(args.json, sent, lambda: text.wan(found))
    return 0 if found["members"] is not None else 1


def _health(admin: Admin, args: argparse.Namespace) -> int:
    found, sent = admin.get("/cluster/health", bodies.ClusterHealth)
    text.print_result(args.json, sent, lambda: text.health(found))
    return 1 if found["unhealthy_members"] or found["health_score"] or found["problem"] or found["health"]["level"] != "ok" else 0


def _keys(admin: Admin, args: argparse.Namespace) -> int:
    if args.op == "generate":
        print(base64.b64encode(os.urandom(32)).decode())
        return 0
    if args.op is None:
        own, sent = admin.get("/cluster/keys", bodies.Keys)
        text.print_result(args.json, sent, lambda: text.keys(own))
        return 0
    change: bodies.KeyChange = {"op": args.op}
    if args.force:
        change["force"] = True
    if args.op != "list":
        if not args.key:
            raise ValueError("a key file is required; use - for standard input")
        change["key"] = (sys.stdin.read() if args.key == "-" else Path(args.key).read_text(encoding="ascii")).strip()
    found, sent = admin.post("/cluster/keys", KeysChanged, change)
    text.print_result(args.json, sent, lambda: text.keys_changed(found))
    return 0 if found["acknowledged"] == found["expected_acks"] and not found["errors"] else 1


def _leave(admin: Admin, args: argparse.Namespace) -> None:
    sent = admin.post("/cluster/leave", bodies.Left).sent
    text.print_result(args.json, sent, lambda: "left the cluster; the agent keeps serving traffic")


def _remove(admin: Admin, args: argparse.Namespace) -> None:
    found, sent = admin.post("/cluster/remove", bodies.Removed, {"member": args.member})
    text.print_result(args.json, sent, lambda: f"{plain(found['member'])} has left")


def _ping(admin: Admin, args: argparse.Namespace) -> None:
    for _ in range(max(args.count, 1)):
        found, sent = admin.post("/cluster/ping", bodies.Ping, {"member": args.member})
        line = f"{plain(found['member'])}: {found['rtt_ms']:g} ms"
        text.print_result(args.json, sent, partial(str, line))


def _events(admin: Admin, args: argparse.Namespace) -> int:
    path = f"/cluster/events?recent={args.recent}"
    for seen, (name, sent) in enumerate(admin.events(path), 1):
        if name == "gap":
            line = text.gap(admin.decode(path, sent, EventGap).value)
        else:
            line = text.event(admin.decode(path, sent, bodies.MemberEvent).value)
        print(json.dumps(sent) if args.json else line, flush=True)
        if seen == args.count:
            return 0
    return fail("cluster events", "the agent ended the stream")
