"""`pilotfish audit`: show, export and verify the coordinator's audit log, and search agents' audit trails."""

import argparse
import heapq
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec
from rich.console import RenderableType
from rich.text import Text

from agent.cli import cluster_text as text
from agent.cli import coordinator_client
from agent.cli.coordinator_client import Coordinator, CoordinatorError
from agent.cli.messages import fail, plain
from agent.cli.subcommands import Subcommands
from agent.fleet.coordinator.audit_chain import GENESIS, Fault, Head, Page, Record, missing, verify

PAGE: Final = 1000
SHOWN_MAX: Final = 60


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = Subcommands(parser, "show|export|verify|user")
    coordinator_client.add_arguments(commands.common)
    show = commands.add("show", _show, "show the latest records")
    show.add_argument("--limit", type=int, default=20, help="maximum number of records")
    show.add_argument("--after", type=int, help="show records after this sequence number instead of the latest")
    export = commands.add("export", _export, "print all stored records as JSON lines (the archive format)")
    export.add_argument("--after", type=int, default=0, help="export only records after this sequence number (default: 0)")
    check = commands.add("verify", _verify, "check the hash chain; exit 1 if records were changed, removed or reordered")
    check.add_argument("files", nargs="*", type=Path, help="archives or exports to verify (default: the coordinator's records)")
    check.add_argument("--live", action="store_true", help="after the files, also verify the coordinator's records")
    check.add_argument("--head", default="", help="hash printed by an earlier `verify`; fail if that record no longer exists")
    user = commands.subparsers.add_parser("user", help="print the records of who read, changed or acted as a user, as JSON lines")
    user.set_defaults(handler=_user)
    user.add_argument("user", help="the user's ID")
    user.add_argument("directories", nargs="+", type=Path, metavar="DIR", help="an agent's `access.audit.directory`; it may be in use")


def run(args: argparse.Namespace) -> int:
    try:
        return args.handler(args) or 0
    except (CoordinatorError, OSError, ValueError) as error:
        return fail(f"audit {args.command}", plain(str(error)), 2 if args.command == "verify" else 1)


def _show(args: argparse.Namespace) -> None:
    after = "" if args.after is None else f"&after={args.after}"
    page, sent = coordinator_client.client(args).get(f"/v1/audit?limit={args.limit}{after}", Page)

    def render() -> RenderableType:
        table = text.columns("number", "time", "actor", "action", "subject", "before", "after", "reason", right=("number",))
        for row in page.records:
            cells = [row.actor, row.action, row.subject, _short(row.before), _short(row.after), row.reason]
            table.add_row(str(row.number), text.clock(row.at), *(Text(plain(cell)) for cell in cells))
        return table

    text.print_result(args.json, sent["records"], render)


def _short(value: object) -> str:
    rendered = "" if value is None else value if isinstance(value, str) else json.dumps(value)
    return rendered if len(rendered) <= SHOWN_MAX else rendered[: SHOWN_MAX - 1] + "…"


def _export(args: argparse.Namespace) -> None:
    _, records = _live(coordinator_client.client(args), args.after)
    for record in records:
        print(msgspec.json.encode(record).decode())


def _user(args: argparse.Namespace) -> None:
    from agent.access.journal import read_records, records_about
    from agent.access.readers import Ownership

    for directory in args.directories:
        times = [record["timestamp"] for record in read_records(directory)]
        period = f"{min(times)} to {max(times)}" if times else "no period"
        print(f"{directory} covers {period}, with {len(times):,} records", file=sys.stderr)
    ownership = Ownership(record for directory in args.directories for record in read_records(directory))
    trails = [records_about(args.user, directory, ownership) for directory in args.directories]
    for record in heapq.merge(*trails, key=lambda record: record["timestamp"]):
        print(json.dumps(record))


def _verify(args: argparse.Namespace) -> int:
    faults: list[Fault] = []
    number, tip, count = 0, GENESIS, 0
    hashes: set[str] = set()
    if args.files:
        records = _merge_files(args.files)
        if records and records[0].number > 1:  # older files were not given, so trust the first record's link
            number, tip = records[0].number - 1, records[0].previous
            hashes.add(tip)
        count += len(records)
        hashes.update(record.hash for record in records)
        faults, number, tip = verify(records, number, tip)
    if args.live or not args.files:
        head, live = _live(coordinator_client.client(args), number)
        if head.archived > number:
            if args.files:
                faults.append(missing(number + 1, head.archived, " from the given files"))
            number, tip = head.archived, head.archived_hash
            hashes.add(tip)
        found = list(live)
        count += len(found)
        hashes.update(record.hash for record in found)
        more, number, tip = verify(found, number, tip)
        faults += more
        if number < head.number:
            faults.append(missing(number + 1, head.number, " at the end"))
        elif tip != head.hash:
            faults.append(Fault(number, "changed", f"record {number}, the last one, is not the one that was written"))
    if args.head and args.head not in {*hashes, tip}:
        reason = "the log was rewritten, or the record is in an archive that was not given"
        faults.append(Fault(number, "changed", f"no record has the hash {args.head}: {reason}"))
    result = {"records": count, "last": number, "hash": tip, "faults": msgspec.to_builtins(faults)}
    good = f"good: {count} records up to number {number}, whose hash is {tip}"
    text.print_result(args.json, result, lambda: "\n".join(f"{fault.kind}: {fault.text}" for fault in faults) or good)
    return 1 if faults else 0


def _live(coordinator: Coordinator, after: int) -> tuple[Head, Iterator[Record]]:
    """Return the stored chain's head, and the records from `after` (exclusive) up to that head."""
    first = coordinator.get(f"/v1/audit?after={after}&limit={PAGE}", Page).value
    last = first.head.number

    def pages() -> Iterator[Record]:
        page = first
        while True:
            yield from (record for record in page.records if record.number <= last)
            if not page.more or not page.records:
                return
            page = coordinator.get(f"/v1/audit?after={page.records[-1].number}&limit={PAGE}", Page).value

    return first.head, pages()


def _merge_files(files: list[Path]) -> list[Record]:
    """Merge archive files, ordered by their first record, dropping duplicates. Raises ValueError for an invalid line."""
    parts = []
    for path in files:
        records = []
        for number, line in enumerate(path.read_bytes().splitlines(), 1):
            try:
                records.append(msgspec.json.decode(line, type=Record))
            except msgspec.DecodeError as error:
                raise ValueError(f"{path}:{number}: invalid record: {error}") from None
        parts.append(records)
    found: list[Record] = []
    for records in sorted(filter(None, parts), key=lambda one: one[0].number):
        known = {record.hash for record in found}
        found += [record for record in records if record.hash not in known]
    return found
