"""`pilotfish consensus`: manage a consensus group through an agent's admin API, or recover from a lost quorum."""

import argparse
from typing import Final

from agent.cli import cluster_text as text
from agent.cli import consensus_text
from agent.cli.admin_client import Admin, AdminError, add_admin
from agent.cli.messages import fail, plain
from agent.cli.subcommands import Subcommands
from agent.consensus.hierarchy.status import GlobalStatus
from agent.consensus.status import MemberStatus, ModeStatus
from agent.features.consensus import bodies

MODES: Final = ("ordered", "fast", "byzantine", "auto")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = Subcommands(parser, "status|members|mode|add|remove|transfer|regions|snapshot|recover")
    add_admin(commands.common)
    commands.common.add_argument("--json", action="store_true", help="print JSON")
    commands.add("status", _status, "show consensus status; exit 1 if the group cannot commit")
    commands.add("members", _members, "list members and eligible agents")
    mode = commands.add("mode", _mode, "show or switch the consensus protocol")
    mode.add_argument(
        "mode",
        nargs="?",
        choices=MODES,
        help="protocol to switch to; auto follows the configuration and rules (default: show the current mode)",
    )
    mode.add_argument("--pin", action="store_true", help="keep this mode, overriding the configuration and rules")
    mode.add_argument("--unpin", action="store_true", help="same as `auto`")
    commands.add("add", _order, "add an agent as a voter").add_argument("agent", help="agent ID")
    commands.add("remove", _order, "remove a member from the group").add_argument("agent", help="agent ID")
    transfer = commands.add("transfer", _order, "transfer leadership")
    transfer.add_argument("agent", nargs="?", default="", help="voter to transfer to (default: the best candidate)")
    regions = commands.add("regions", _regions, "manage the global group (consensus.hierarchy); exit 1 if it has no leader")
    regions.add_argument(
        "order",
        nargs="?",
        default="list",
        choices=("list", "add", "remove", "retire", "transfer", "recover", "join"),
        help="retire closes a region for good; after permanent quorum loss, run recover in one region and join in the others",
    )
    regions.add_argument("region", nargs="?", default="", help="region name (default for transfer: the best candidate)")
    regions.add_argument("--yes", action="store_true", help="apply recover or join (default: dry run)")
    commands.add("snapshot", _snapshot, "take a snapshot on this agent")
    recover = commands.subparsers.add_parser("recover", help="bootstrap a new group from a stopped agent's data after quorum loss")
    recover.add_argument("folder", help="group's data directory: consensus.data plus the group name, such as /var/lib/pilotfish/main")
    recover.add_argument("--name", required=True, help="the agent's id")
    recover.add_argument("--yes", action="store_true", help="apply the recovery (default: dry run)")


def run(args: argparse.Namespace) -> int:
    try:
        if args.command == "recover":
            from agent.cli.commands.consensus_recover import recover

            return recover(args.folder, args.name, sure=args.yes)
        return args.handler(Admin(args.admin), args) or 0
    except (AdminError, OSError, ValueError) as error:
        return fail(f"consensus {args.command}", plain(str(error)))


def _status(admin: Admin, args: argparse.Namespace) -> int:
    found, sent = admin.get("/consensus", bodies.ConsensusStatus)
    text.print_result(args.json, sent, lambda: consensus_text.status(found))
    return 0 if found["ready"] else 1


def _members(admin: Admin, args: argparse.Namespace) -> None:
    rows, sent = admin.get("/consensus/members", list[MemberStatus])
    text.print_result(args.json, sent, lambda: consensus_text.members(rows))


def _order(admin: Admin, args: argparse.Namespace) -> None:
    sent = admin.post(f"/consensus/{args.command}", bodies.MemberChangeAccepted, {"agent": args.agent}).sent
    text.print_result(
        args.json, sent, lambda: f"{args.command} {args.agent}".strip() + ": started; run `pilotfish consensus members` to see progress"
    )


def _regions(admin: Admin, args: argparse.Namespace) -> int:
    if args.order in ("recover", "join") and not args.yes:
        print(consensus_text.regrouping(args.order, admin.get("/consensus/regions", GlobalStatus).value))
        return 1
    if args.order != "list":
        sent = admin.post(f"/consensus/regions/{args.order}", bodies.RegionChangeAccepted, {"region": args.region}).sent
        message = f"{args.order} {args.region}".strip() + ": started; run `pilotfish consensus regions` to see progress"
        text.print_result(args.json, sent, lambda: message)
        return 0
    found, sent = admin.get("/consensus/regions", GlobalStatus)
    text.print_result(args.json, sent, lambda: consensus_text.regions(found))
    return 0 if found["ready"] else 1


def _mode(admin: Admin, args: argparse.Namespace) -> int:
    wanted = args.mode or ("auto" if args.unpin else "")
    if (args.unpin and (args.pin or wanted != "auto")) or (args.pin and wanted in ("", "auto")):
        raise ValueError("--pin requires ordered, fast or byzantine; --unpin takes no mode")
    if not wanted:
        found, sent = admin.get("/consensus/mode", ModeStatus)
        text.print_result(args.json, sent, lambda: consensus_text.mode(found))
        return 0
    accepted, sent = admin.post("/consensus/mode", bodies.ModeChangeAccepted, {"mode": wanted, "pinned": args.pin})
    text.print_result(args.json, sent, lambda: consensus_text.ordered_mode(accepted))
    return 0


def _snapshot(admin: Admin, args: argparse.Namespace) -> None:
    found, sent = admin.post("/consensus/snapshot", bodies.SnapshotTaken)
    text.print_result(args.json, sent, lambda: f"a snapshot of everything up to index {found['index']} is on disk")
