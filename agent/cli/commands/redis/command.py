"""Arguments and dispatch for `pilotfish redis`."""

import argparse
import os
import sys
from pathlib import Path
from typing import Final

from agent.core.units import quantity

CRITICAL_EXIT: Final = 3
"""Beside 0 (well), 1 (warnings, or it failed) and 2 (wrong use)."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    where = _where()
    pace, plan = _pace(), _plan()
    commands = parser.add_subparsers(dest="command", required=True, metavar="status|check|plan|rebalance")
    commands.add_parser("status", parents=[where], help="nodes, memory, operations, latency, hot slots, big keys, and what is wrong")
    check = commands.add_parser("check", parents=[where, pace], help="what is wrong; exit 0 where nothing is, 1 for warnings, 3 for worse")
    check.add_argument("--fix", action="store_true", help="finish or undo slots that were left open, and give away those that nobody owns")
    commands.add_parser("plan", parents=[where, plan], help="which slots to move so that the primaries carry the same, and why")
    rebalance = commands.add_parser("rebalance", parents=[where, plan, pace], help="carry such a plan out; without --yes only show it")
    rebalance.add_argument("--yes", action="store_true", help="do it")
    rebalance.add_argument("--dry-run", action="store_true", help="only show the plan, whatever else is said")


def _where() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--nodes", help="host:port of some nodes, by commas; the others are found through them")
    parser.add_argument(
        "--config", type=Path, default=os.environ.get("PILOTFISH_CONFIG"), help="or the agent's file, which has them under tiers"
    )
    parser.add_argument("--tier", choices=("l2", "l3"), default="l2", help="which of its tiers (l2)")
    parser.add_argument("--master", default="", help="what the Sentinels call the primary")
    parser.add_argument("--username", default="", help="of an ACL")
    parser.add_argument("--password-file", default="", help="a file with the password; one here would be seen")
    parser.add_argument("--sentinel-username", default="", help="ACL user on the Sentinels (default: default)")
    parser.add_argument("--sentinel-password-file", default="")
    parser.add_argument("--tls", action="store_true", help="TLS to the nodes")
    parser.add_argument("--tls-authorities", default="", help="PEM: whose certificates are believed; the system's where absent")
    parser.add_argument("--tls-certificate", default="", help="PEM: ours")
    parser.add_argument("--tls-key", default="")
    parser.add_argument("--tls-server-name", default="", help="the name in the servers' certificates, where it is not the host")
    parser.add_argument("--timeout", type=_seconds, default=2.0, help="of one answer (2s)")
    parser.add_argument("--interval", type=_seconds, default=1.0, help="between the two looks that rates come from (1s)")
    parser.add_argument("--scan-keys", type=_count, default=1000, help="keys of each primary that are looked at for big ones (1000)")
    parser.add_argument(
        "--hot",
        action="append",
        default=[],
        metavar="FILE|URL",
        help="operations a second by slot or key, as an agent's /v1/hot has them; once for each agent, which are added",
    )
    parser.add_argument("--json", action="store_true", help="JSON instead of text")
    return parser


def _plan() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--tolerance", type=_share, default=0.1, help="how far from its fair share a primary may be (10%%)")
    parser.add_argument("--by", default="keys,bytes,ops", help="what makes a slot heavy (keys,bytes,ops)")
    parser.add_argument("--drain", action="append", default=[], metavar="NODE", help="take everything off this primary; may be repeated")
    parser.add_argument("--weight", action="append", default=[], metavar="NODE=N", help="its part beside the others' 1; may be repeated")
    parser.add_argument("--slots-max", type=_count, default=16384, help="move so many at most")
    parser.add_argument("--bytes-max", type=_size, help="move so much at most")
    return parser


def _pace() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--keys-per-s", type=_count, default=10_000, help="(10000; 0: no bound)")
    parser.add_argument("--bytes-per-s", type=_size, default=50 * 1024 * 1024, help="(50MiB; 0: no bound)")
    parser.add_argument(
        "--latency-max", type=_seconds, default=0.02, help="pause while source or target answers so much slower than at its quickest (20ms)"
    )
    parser.add_argument("--call-max", type=_seconds, default=0.01, help="how long one call may hold two nodes up (10ms)")
    parser.add_argument("--key-bytes-max", type=_size, default=0, help="leave slots with a larger key where they are (by node timeout)")
    return parser


def _count(word: str) -> int:
    if not (word.isascii() and word.isdigit() and len(word) < 12):
        raise argparse.ArgumentTypeError(f"found {word!r}, expected a whole number")
    return int(word)


def _of(word: str, unit: str, expected: str) -> float:
    found = quantity(word, unit)
    if found is None or found < 0:
        raise argparse.ArgumentTypeError(f"found {word!r}, expected {expected}")
    return found


def _seconds(word: str) -> float:
    return _of(word, "duration", "a length of time, such as 20ms or 2s")


def _size(word: str) -> int:
    return int(_of(word, "size", "a size, such as 64MiB"))


def _share(word: str) -> float:
    return _of(word, "share", "a share, such as 0.1 or 10%")


def run(args: argparse.Namespace) -> int:
    import asyncio

    from agent.cli.cluster_text import plain
    from agent.cli.commands.redis.actions import COMMANDS, FAILURES, UsageError, where

    try:
        place = where(args)
    except UsageError as error:
        print(f"pilotfish redis {args.command}: {plain(str(error))}", file=sys.stderr)
        return 2
    try:
        return asyncio.run(COMMANDS[args.command](place, args))
    except UsageError as error:
        print(f"pilotfish redis {args.command}: {plain(str(error))}", file=sys.stderr)
        return 2
    except FAILURES as error:
        print(f"pilotfish redis {args.command}: {plain(str(error))}", file=sys.stderr)
        return CRITICAL_EXIT if args.command == "check" else 1
