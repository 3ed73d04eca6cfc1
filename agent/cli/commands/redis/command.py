"""Arguments and dispatch for `pilotfish redis`."""

import argparse
import os
from pathlib import Path
from typing import Final

from agent.cli.argument_types import non_negative, whole_number
from agent.cli.messages import fail, plain

CRITICAL_EXIT: Final = 3
"""The other exit codes are 0 (healthy), 1 (warnings or failure) and 2 (usage error)."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    where = _connection_options()
    pace, plan = _throttle_options(), _plan()
    commands = parser.add_subparsers(dest="command", required=True, metavar="status|check|plan|rebalance")
    commands.add_parser("status", parents=[where], help="show nodes, memory, throughput, latency, hot slots, big keys and problems")
    check = commands.add_parser(
        "check", parents=[where, pace], help="check for problems; exit 0 if none, 1 for warnings, 3 for more severe problems"
    )
    check.add_argument("--fix", action="store_true", help="finish or roll back interrupted slot migrations, and assign unowned slots")
    commands.add_parser("plan", parents=[where, plan], help="propose slot moves that balance the primaries")
    rebalance = commands.add_parser(
        "rebalance", parents=[where, plan, pace], help="move slots to balance the primaries; a dry run without --yes"
    )
    rebalance.add_argument("--yes", action="store_true", help="apply the plan")
    rebalance.add_argument("--dry-run", action="store_true", help="only print the plan, even with --yes")


def _connection_options() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--nodes", help="comma-separated seed nodes, as host:port")
    parser.add_argument(
        "--config",
        type=Path,
        default=os.environ.get("PILOTFISH_CONFIG"),
        help="read the nodes and the mTLS identity from this agent configuration (default: $PILOTFISH_CONFIG)",
    )
    parser.add_argument("--tier", choices=("l2", "l3"), default="l2", help="tier to read from --config")
    parser.add_argument("--master", default="", help="Sentinel master name")
    parser.add_argument("--username", default="", help="ACL user name")
    parser.add_argument("--password-file", default="", help="file containing the password")
    parser.add_argument("--sentinel-username", default="", help="ACL user on the Sentinels (default: default)")
    parser.add_argument("--sentinel-password-file", default="", help="file containing the Sentinel password")
    parser.add_argument("--tls", action="store_true", help="connect with TLS")
    parser.add_argument("--tls-authorities", default="", help="PEM file of trusted CAs (default: the system trust store)")
    parser.add_argument("--tls-certificate", default="", help="PEM client certificate")
    parser.add_argument("--tls-key", default="", help="PEM private key for --tls-certificate")
    parser.add_argument("--tls-server-name", default="", help="name to verify in server certificates (default: the host)")
    parser.add_argument("--timeout", type=_seconds, default=2.0, help="timeout per command (default: 2s)")
    parser.add_argument("--interval", type=_seconds, default=1.0, help="time between the two samples used to compute rates (default: 1s)")
    parser.add_argument("--scan-keys", type=whole_number, default=1000, help="keys to sample on each primary when looking for big keys")
    parser.add_argument(
        "--hot",
        action="append",
        default=[],
        metavar="FILE|URL",
        help="operations per second by slot or key, from an agent's /v1/hot; repeat to sum several agents",
    )
    parser.add_argument("--json", action="store_true", help="print JSON")
    return parser


def _plan() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--tolerance", type=_share, default=0.1, help="allowed deviation from a primary's fair share (default: 10%%)")
    parser.add_argument("--by", default="keys,bytes,ops", help="comma-separated measures of slot load")
    parser.add_argument("--drain", action="append", default=[], metavar="NODE", help="move all slots off this primary; repeatable")
    parser.add_argument(
        "--weight", action="append", default=[], metavar="NODE=N", help="relative weight of a primary; repeatable (default: 1 each)"
    )
    parser.add_argument("--slots-max", type=whole_number, default=16384, help="maximum number of slots to move")
    parser.add_argument("--bytes-max", type=_size, help="maximum data to move, such as 1GiB (default: no limit)")
    return parser


def _throttle_options() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--keys-per-s", type=whole_number, default=10_000, help="maximum keys moved per second; 0 for no limit")
    parser.add_argument(
        "--bytes-per-s", type=_size, default=50 * 1024 * 1024, help="maximum data moved per second; 0 for no limit (default: 50MiB)"
    )
    parser.add_argument(
        "--latency-max",
        type=_seconds,
        default=0.02,
        help="pause while source or target latency exceeds its minimum by this much (default: 20ms)",
    )
    parser.add_argument(
        "--call-max", type=_seconds, default=0.01, help="time for which one migration call may block both nodes (default: 10ms)"
    )
    parser.add_argument(
        "--key-bytes-max",
        type=_size,
        default=0,
        help="skip slots containing a key above this size (default: derived from the node timeout)",
    )
    return parser


def _seconds(text: str) -> float:
    return non_negative(text, "duration", "a duration, such as 20ms or 2s")


def _size(text: str) -> int:
    return int(non_negative(text, "size", "a size, such as 64MiB"))


def _share(text: str) -> float:
    return non_negative(text, "share", "a fraction, such as 0.1 or 10%")


def run(args: argparse.Namespace) -> int:
    import asyncio

    from agent.app.borrowed_identity import borrowed_identity
    from agent.cli.commands.redis.actions import COMMANDS, FAILURES, UsageError, agent_settings, where

    try:
        target = where(args)
        with borrowed_identity(agent_settings(args)):
            return asyncio.run(COMMANDS[args.command](target, args))
    except UsageError as error:
        return fail(f"redis {args.command}", plain(str(error)), 2)
    except (*FAILURES, OSError) as error:
        return fail(f"redis {args.command}", plain(str(error)), CRITICAL_EXIT if args.command == "check" else 1)
