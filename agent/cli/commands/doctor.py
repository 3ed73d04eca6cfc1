"""`pilotfish doctor`: diagnose a local agent and write a support bundle."""

import argparse
import os
from dataclasses import asdict
from pathlib import Path

from agent.cli.admin_client import Admin, AdminError, add_admin
from agent.cli.doctor.bundle import pack, tail
from agent.cli.doctor.causes import findings
from agent.cli.doctor.collect import collect
from agent.cli.doctor.finding import print_findings
from agent.cli.messages import fail, plain


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_admin(parser)
    parser.add_argument(
        "--config",
        type=Path,
        default=os.environ.get("PILOTFISH_CONFIG"),
        help="also validate this configuration file (default: $PILOTFISH_CONFIG)",
    )
    parser.add_argument("--bundle", type=Path, metavar="FILE.tar.gz", help="write a support bundle to this file, with secrets redacted")
    parser.add_argument("--log", type=Path, action="append", default=[], help="include the tail of this log in the bundle; repeatable")
    parser.add_argument("--anonymous", action="store_true", help="redact IP addresses in the bundle")
    parser.add_argument("--json", action="store_true", help="print JSON")


def run(args: argparse.Namespace) -> int:
    admin = Admin(args.admin)
    found = collect(admin, Path(args.config) if args.config else None, os.environ)
    causes = findings(found)
    print_findings(causes, args.json)
    identity = found.status["identity"] if found.status else None
    if identity and not args.json:
        exchange = "X25519MLKEM768" if identity["post_quantum"] else "unavailable"
        print(plain(f"mTLS: {identity['mode']} as {identity['id'] or '(no certificate)'}; post-quantum key exchange: {exchange}"))
    if args.bundle is not None:
        files = found.bundle_files()
        files["findings.json"] = [asdict(one) for one in causes]
        try:
            files["metrics.txt"] = admin.text("/metrics")
        except AdminError as error:
            files["metrics.txt"] = str(error)
        try:
            for path in args.log:
                files[f"log-{str(path).strip('/').replace('/', '-')}.txt"] = tail(path)
            pack(args.bundle, files, args.anonymous)
        except OSError as error:
            return fail("doctor", error, 2)
        if not args.json:
            print(f"\n{args.bundle}: {len(files)} files. Recognized secrets are redacted; review the bundle before sharing it.")
    return 1 if any(one.grave for one in causes) else 0
