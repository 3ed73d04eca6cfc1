"""`pilotfish monitoring`: generate Prometheus rules, Grafana dashboards and the runbook."""

import argparse
import json
from pathlib import Path

import yaml

from agent.cli.messages import fail
from agent.cli.monitoring.budget import parse_objectives
from agent.cli.monitoring.dashboards import DASHBOARDS, model
from agent.cli.monitoring.rules import rules, runbook


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("what", choices=("rules", "dashboards", "runbook"), help="files to generate")
    parser.add_argument(
        "--objective",
        action="append",
        default=[],
        metavar="[SERVICE=]PERCENT",
        help="availability objective: percentage of requests that do not fail over 30 days (default: 99.9%%); repeatable",
    )
    parser.add_argument(
        "--latency",
        action="append",
        default=[],
        metavar="SERVICE=DURATION[@PERCENT]",
        help="latency objective: 99%% of the requests, or PERCENT, get their first byte within DURATION; repeatable",
    )
    parser.add_argument("--runbooks", default="", help="URL of your published runbook; each alert links to its section")
    parser.add_argument("--out", type=Path, help="output directory; required for dashboards")


def run(args: argparse.Namespace) -> int:
    try:
        objective = parse_objectives(args.objective, args.latency)
    except ValueError as error:
        return fail("monitoring", error, 2)
    if args.what == "dashboards":
        if args.out is None:
            return fail("monitoring dashboards", "--out FOLDER is required", 2)
        files = {f"{dashboard.name}.json": json.dumps(model(dashboard), indent=1) + "\n" for dashboard in DASHBOARDS}
    elif args.what == "rules":
        files = {"pilotfish.yaml": yaml.safe_dump(rules(objective, args.runbooks), sort_keys=False, width=10_000)}
    else:
        files = {"alerts.md": runbook()}
    if args.out is None:
        print("".join(files.values()), end="")
        return 0
    try:
        args.out.mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            (args.out / name).write_text(text, encoding="utf-8")
    except OSError as error:
        return fail("monitoring", error)
    return 0
