"""`pilotfish database`: prepare, inspect and rebalance PostgreSQL shards."""

import argparse
import os
import sys
from pathlib import Path

from agent.app.borrowed_identity import borrowed_identity
from agent.app.settings import ConfigError, read


def add_arguments(parser: argparse.ArgumentParser) -> None:
    actions = parser.add_subparsers(dest="action", required=True)

    def action(name: str, summary: str, plans: bool = False) -> argparse.ArgumentParser:
        sub = actions.add_parser(name, help=summary, description=summary)
        default = os.environ.get("PILOTFISH_CONFIG")
        sub.add_argument("-c", "--config", type=Path, default=default, required=not default, help="a configuration with a database section")
        if plans:
            sub.add_argument("--dry-run", action="store_true", help="run the preflight checks and print the plan")
        return sub

    summary = "list what keeps an existing database from being sharded, without changing it; exit 1 on a finding"
    check = actions.add_parser("check", help=summary, description=summary)
    check.add_argument("source", help="its postgresql:// URL")
    key_help = "the shard key of every table that has this column, or of one table; can be repeated"
    check.add_argument("--key", action="append", required=True, metavar="[TABLE.]COLUMN", help=key_help)
    init = action("init", "prepare empty shards")
    init.add_argument("--schema", type=Path, help="SQL that creates the tables (default: create them through the router later)")
    sizes = [2**power for power in range(1, 11)]
    init.add_argument("--buckets", type=int, choices=sizes, default=64, metavar="N", help="a power of two up to 1024 (default: 64)")
    migrate = action("migrate", "apply schema changes to all shards")
    migrate.add_argument("files", type=Path, nargs="+", help="SQL files; each is applied once")
    distribute = action("distribute", "shard existing tables as database.tables lists them; their statements wait meanwhile")
    distribute.add_argument("tables", nargs="*", help="table names (default: all that are listed and not distributed yet)")
    explain = action("explain", "show how a statement is routed, without running it")
    explain.add_argument("sql", help="one statement")
    explain.add_argument("parameters", nargs="*", help="values for $1, $2 and so on")
    action("status", "show sizes, load and moves; exit 1 if a shard is down").add_argument("--json", action="store_true", help="print JSON")
    verify = action("verify", "compare the copies of reference tables, and look for half-applied transactions; exit 1 on a finding")
    verify.add_argument("--repair", action="store_true", help="replace differing copies with the home shard's rows")
    verify.add_argument("--dismiss", action="store_true", help="stop reporting the half-applied transactions found so far")
    action("add", "add a shard and move buckets to it", plans=True).add_argument("shard", help="its name in database.shards")
    action("drain", "move all buckets off a shard and remove it", plans=True).add_argument("shard", help="its name")
    move = action("move", "move the given buckets", plans=True)
    move.add_argument("buckets", type=int, nargs="+", help="bucket numbers")
    move.add_argument("--to", required=True, metavar="SHARD", help="their new owner")
    action("rebalance", "propose moves that even out the load").add_argument("--apply", action="store_true", help="run the moves")
    action("resume", "finish an interrupted move or migration")
    action("abort", "cancel the running and pending moves")
    action("relink", "store the shards' changed addresses for agents that do not list them")
    action("import", "copy an unsharded database into empty shards").add_argument("source", help="its postgresql:// URL")


def _check(args: argparse.Namespace) -> int:
    try:
        from agent.cli.database_actions import run_check
    except ImportError as error:
        print(f"this command needs the postgres extra: {error}", file=sys.stderr)
        return 2
    return run_check(args.source, args.key)


def run(args: argparse.Namespace) -> int:
    if args.action == "check":  # it needs no configuration
        return _check(args)
    try:
        settings = read(args.config, os.environ).settings
    except ConfigError as error:
        print(error, file=sys.stderr)
        return 2
    if (config := settings.database) is None:
        print(f"{args.config}: found no database section, expected one", file=sys.stderr)
        return 2
    from agent.cli.database_actions import run_action  # needs the postgres extra, which validation has checked

    with borrowed_identity(settings):
        return run_action(config, args)
