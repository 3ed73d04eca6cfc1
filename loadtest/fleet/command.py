"""Options of ``python -m loadtest fleet``. The implementation is imported lazily because it needs the test harness."""

import argparse
from pathlib import Path
from typing import Final

FAULTS: Final = ("kill", "cut", "double", "halve", "roll", "move")


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the commands."""
    parser = commands.add_parser("fleet", help="a whole fleet under traffic while things fail; exit 1 where a promise is broken")
    parser.add_argument("--agents", type=int, default=20, help="with an application each (20)")
    parser.add_argument("--clients", type=int, default=12, help="that ask one request after another (12)")
    parser.add_argument("--pause", type=float, default=0.02, help="seconds between two requests of a client (0.02)")
    parser.add_argument("--cut", type=float, default=60.0, help="seconds for which no coordinator can be reached (60)")
    parser.add_argument("--at-once", default="10%", help="share of the agents that are restarted at a time (10%%)")
    parser.add_argument("--faults", default=",".join(FAULTS), help=f"of {', '.join(FAULTS)} (all, in this order)")
    parser.add_argument("--silent-owners", choices=("replace", "keep"), default="replace", help="policy of the exclusive shards (replace)")
    parser.add_argument("--sweep", type=int, metavar="MOST", help="instead: from 1 agent to so many, or as many as memory holds")
    parser.set_defaults(run=run)
    model = commands.add_parser("fleet-model", help="measure what `python -m tests.simulators fleet` assumes, and compare what it predicts")
    model.add_argument("--agents", type=int, default=8, help="(8)")
    model.add_argument("--users", type=int, default=40, help="(40)")
    model.add_argument("--think", type=float, default=0.5, help="seconds between two requests of a user (0.5)")
    model.add_argument("--seconds", type=float, default=36.0, help="of the run that is predicted (36)")
    model.add_argument("--out", type=Path, help="write what was measured into this file, for `python -m tests.simulators fleet --assumed`")
    model.set_defaults(run=run_model)


def run(options: argparse.Namespace) -> int:
    from loadtest.fleet import scenario, sweep

    return sweep.run(options.sweep) if options.sweep else scenario.run(options)


def run_model(options: argparse.Namespace) -> int:
    from loadtest.fleet import model

    return model.run(options)
