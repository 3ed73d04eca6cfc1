"""`pilotfish usage`: show the tokens that a user's turns have cost."""

import argparse
import json
from dataclasses import asdict

from agent.cli.messages import fail, plain
from pilotfish import Sidecar, SidecarError
from pilotfish.usage import Usage

HEADINGS = ("PERIOD", "MODEL", "CALLS", "INPUT", "OUTPUT", "ESTIMATED")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("user", help="the user's ID")
    parser.add_argument("--by", choices=("day", "month"), default="day", help="the period of a row, in UTC (default: day)")
    parser.add_argument("--month", metavar="YYYY-MM", help="only this month")
    parser.add_argument("--api", help="the agent's API: host:port or unix:/path (default: $PILOTFISH_API, then the local agent)")
    parser.add_argument("--json", action="store_true", help="print JSON")


def run(args: argparse.Namespace) -> int:
    try:
        with Sidecar(args.api, timeout_s=30.0) as sidecar:
            rows = sidecar.usage(args.user, by=args.by, month=args.month)
    except (SidecarError, OSError, ValueError) as error:
        return fail("usage", plain(str(error)))
    print(json.dumps(list(map(asdict, rows)), indent=2) if args.json else _table(rows))
    return 0


def _table(rows: list[Usage]) -> str:
    if not rows:
        return "no usage is recorded"
    cells = [(row.period, plain(row.model), row.calls, row.input_tokens, row.output_tokens, row.estimated_tokens) for row in rows]
    lines = [HEADINGS, *(tuple(map(str, line)) for line in cells)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return "\n".join("  ".join(map(str.ljust, line, widths, strict=True)).rstrip() for line in lines)
