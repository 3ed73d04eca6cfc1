"""`pilotfish wal`: inspect a replica's write-ahead log. Read-only, so the agent may be running."""

import argparse
import json
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec

from agent.cli.messages import fail
from agent.consensus.wal.core.disk import SEGMENT
from agent.consensus.wal.core.errors import REMEDY
from agent.consensus.wal.core.inspect import Report, dump, inspect
from agent.consensus.wal.folder import RealFolder


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = parser.add_subparsers(dest="command", required=True, metavar="verify|dump")
    verify = commands.add_parser("verify", help="verify the log and snapshots; exit 1 if a replica could not start from them")
    verify.add_argument("folder", type=Path, help="log directory")
    verify.add_argument("--json", action="store_true", help="print JSON")
    shown = commands.add_parser("dump", help="print log records")
    shown.add_argument("path", type=Path, help="log directory or segment file")


def run(args: argparse.Namespace) -> int:
    try:
        return _verify(args) if args.command == "verify" else _dump(args.path)
    except OSError as error:
        return fail(f"wal {args.command}", error, 2)


def _verify(args: argparse.Namespace) -> int:
    with closing(RealFolder(args.folder)) as folder:
        report = inspect(folder)
    if args.json:
        print(json.dumps(_plain(report), indent=2))
    else:
        _print(args.folder, report)
    return 0 if report.damage is None and report.segments else 1


def _plain(report: Report) -> Any:
    found = msgspec.to_builtins(report, builtin_types=(bytes,))
    if found["recovery"]:
        recovered = found["recovery"]["recovered"]
        # Print only the count, because entries contain application data.
        recovered["entries"] = len(recovered["entries"])
    return json.loads(json.dumps(found, default=lambda data: data.hex()))


def _print(folder: Path, report: Report) -> None:
    if not report.segments:
        print(f"{folder}: no log found")
        return
    print(f"{folder}: group {report.group!r}")
    for row in report.segments:
        entries = f"{row.entries} entries, {row.first} to {row.last}" if row.entries else "no entries"
        print(f"  {row.name}  {row.records} records, {entries}; {row.end} of {row.size} bytes")
        if row.cut_bytes:
            print(
                f"    {row.cut_bytes} trailing bytes belong to a write that was never reported durable; they will be truncated at "
                "the next start"
            )
        if row.damage is not None:
            print(f"    damaged at {row.damage.offset}: found {row.damage.found}, expected {row.damage.expected}")
    for verdict in report.snapshots:
        meta = verdict.meta
        print(f"  {verdict.name}  " + (f"index {meta.index}, {meta.size} bytes, good" if meta else f"damaged: {verdict.why}"))
    for name in report.aside:
        print(f"  {name}  incomplete; will be discarded at the next start")
    if report.damage is not None:
        damage = report.damage
        print(
            f"damaged ({damage.reason}): {damage.file}, offset {damage.offset}: found {damage.found}, expected {damage.expected}\n{REMEDY}"
        )
    elif report.recovery is not None:
        recovered = report.recovery.recovered
        last = recovered.entries[-1].index if recovered.entries else recovered.snapshot.index
        print(
            f"good: member {report.recovery.me}, term {recovered.hard.term}, committed {recovered.hard.commit}, "
            f"snapshot {recovered.snapshot.index}, last entry {last}"
        )


def _dump(path: Path) -> int:
    names = [path.name] if path.is_file() else sorted(found.name for found in path.glob(f"*{SEGMENT}"))
    with closing(RealFolder(path.parent if path.is_file() else path)) as folder:
        for name in names:
            print(name)
            for line in dump(folder, name):
                print(f"  {line}")
    return 0
