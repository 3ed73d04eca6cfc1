"""`pilotfish consensus`: manage a consensus group through an agent's admin API, or recover from a lost quorum."""

import argparse
import sys
from collections.abc import Callable
from typing import Final

from agent.cli import cluster_text as text
from agent.cli import consensus_text
from agent.cli.admin_client import Admin, AdminError, add_admin

MODES: Final = ("ordered", "fast", "byzantine", "auto")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    common = argparse.ArgumentParser(add_help=False)
    add_admin(common)
    common.add_argument("--json", action="store_true", help="JSON instead of text")
    names = "status|members|mode|add|remove|transfer|regions|snapshot|recover"
    commands = parser.add_subparsers(dest="command", required=True, metavar=names)
    commands.add_parser("status", parents=[common], help="how the group stands; exit 1 where it cannot decide anything")
    commands.add_parser("members", parents=[common], help="its members, and who may become one")
    mode = commands.add_parser("mode", parents=[common], help="which protocol decides and why, or go over to another")
    mode.add_argument("mode", nargs="?", choices=MODES, help="without one: how it stands; auto: what configuration and rules want")
    mode.add_argument("--pin", action="store_true", help="keep it, whatever configuration and rules want")
    mode.add_argument("--unpin", action="store_true", help="as `auto`")
    for name, told in (("add", "make an agent a voter"), ("remove", "let the group go on without a member")):
        order = commands.add_parser(name, parents=[common], help=told)
        order.add_argument("agent")
    transfer = commands.add_parser("transfer", parents=[common], help="hand the leadership over")
    transfer.add_argument("agent", nargs="?", default="", help="a voter; without one: whoever is best")
    regions = commands.add_parser(
        "regions", parents=[common], help="the group of all regions (consensus.hierarchy); exit 1 where none leads"
    )
    regions.add_argument(
        "order",
        nargs="?",
        default="list",
        choices=("list", "add", "remove", "transfer", "recover", "join"),
        help="let a region in, or go, or lead; begin anew with this one, or join what was begun anew, when a majority is lost for good",
    )
    regions.add_argument("region", nargs="?", default="", help="its name; `transfer` without one: whichever is best")
    regions.add_argument("--yes", action="store_true", help="of recover and join: do it; without, it is only said what would be done")
    commands.add_parser("snapshot", parents=[common], help="take a snapshot on this agent")
    recover = commands.add_parser("recover", help="begin a new group from what a stopped agent's folder holds, when a majority is lost")
    recover.add_argument("folder", help="the group's folder: consensus.data and the group's name, such as /var/lib/pilotfish/main")
    recover.add_argument("--name", required=True, help="the agent's id")
    recover.add_argument("--yes", action="store_true", help="do it; without, it is only said what would be done")


def run(args: argparse.Namespace) -> int:
    try:
        if args.command == "recover":
            from agent.cli.commands.consensus_recover import recover

            return recover(args.folder, args.name, sure=args.yes)
        return _COMMANDS[args.command](Admin(args.admin), args)
    except (AdminError, OSError, ValueError) as error:
        print(f"pilotfish consensus {args.command}: {text.plain(str(error))}", file=sys.stderr)
        return 1


def _status(admin: Admin, args: argparse.Namespace) -> int:
    found = admin.get("/consensus")
    text.tell(args.json, found, lambda: consensus_text.status(found))
    return 0 if found["ready"] else 1


def _members(admin: Admin, args: argparse.Namespace) -> int:
    rows = admin.get("/consensus/members")
    text.tell(args.json, rows, lambda: consensus_text.members(rows))
    return 0


def _order(admin: Admin, args: argparse.Namespace) -> int:
    found = admin.post(f"/consensus/{args.command}", {"agent": args.agent})
    text.tell(args.json, found, lambda: f"{args.command} {args.agent}".strip() + ": begun; `pilotfish consensus members` shows how it goes")
    return 0


def _regions(admin: Admin, args: argparse.Namespace) -> int:
    if args.order in ("recover", "join") and not args.yes:
        found = admin.get("/consensus/regions")
        print(consensus_text.regrouping(args.order, found))
        return 1
    if args.order != "list":
        found = admin.post(f"/consensus/regions/{args.order}", {"region": args.region})
        said = f"{args.order} {args.region}".strip() + ": begun; `pilotfish consensus regions` shows how it goes"
        text.tell(args.json, found, lambda: said)
        return 0
    found = admin.get("/consensus/regions")
    text.tell(args.json, found, lambda: consensus_text.regions(found))
    return 0 if found["ready"] else 1


def _mode(admin: Admin, args: argparse.Namespace) -> int:
    wanted = args.mode or ("auto" if args.unpin else "")
    if (args.unpin and (args.pin or wanted != "auto")) or (args.pin and wanted in ("", "auto")):
        raise ValueError("--pin goes with ordered, fast or byzantine; --unpin stands alone")
    if not wanted:
        found = admin.get("/consensus/mode")
        text.tell(args.json, found, lambda: consensus_text.mode(found))
        return 0
    found = admin.post("/consensus/mode", {"mode": wanted, "pinned": args.pin})
    text.tell(args.json, found, lambda: consensus_text.ordered_mode(found))
    return 0


def _snapshot(admin: Admin, args: argparse.Namespace) -> int:
    found = admin.post("/consensus/snapshot", {})
    text.tell(args.json, found, lambda: f"a snapshot of everything up to index {found['index']} is on disk")
    return 0


_COMMANDS: Final[dict[str, Callable[[Admin, argparse.Namespace], int]]] = {
    "status": _status,
    "members": _members,
    "mode": _mode,
    "add": _order,
    "remove": _order,
    "transfer": _order,
    "regions": _regions,
    "snapshot": _snapshot,
}
