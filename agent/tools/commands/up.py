"""`pilotfish up`: run the demo, or with `--fleet` a local fleet and its backing services."""

import argparse
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from agent.tools.commands import demo
from agent.tools.demo.stop_signals import StopSignals

AGENTS_MAX: Final = 50
"""About as many as a laptop can run."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    demo.add_arguments(parser)
    fleet = parser.add_argument_group("with --fleet")
    fleet.add_argument(
        "--fleet",
        action="store_true",
        help="run agents in several regions with a coordinator, plus Redis, PostgreSQL and Prometheus if installed",
    )
    fleet.add_argument("--agents", type=int, default=6, help="number of agents, each with a demo application")
    fleet.add_argument("--regions", type=int, choices=(1, 2, 3), default=3, help="number of regions")
    fleet.add_argument("--coordinators", type=int, choices=(1, 3), default=1, help="number of coordinator replicas")
    fleet.add_argument("--any-ports", action="store_true", help="use free ports instead of 15001, 15020, 15030, 15040 and 9090")


def run(args: argparse.Namespace) -> int:
    """Return 0 on a normal end, including by signal, 1 if it cannot run and 2 for a usage error."""
    if args.fleet:
        if not 1 <= args.agents <= AGENTS_MAX:
            print(f"pilotfish up: --agents: found {args.agents}, expected 1 to {AGENTS_MAX}", file=sys.stderr)
            return 2
        return _fleet(args)
    code = demo.run(args)
    if code == 0:
        print(f"next: a fleet on this machine, with a coordinator and its console: {demo.command()} up --fleet", flush=True)
    return code


def _fleet(args: argparse.Namespace) -> int:
    from agent.tools.demo.fleet import Fleet
    from agent.tools.demo.screen import screen

    signals = StopSignals()
    signals.install()
    try:
        with tempfile.TemporaryDirectory(prefix="pilotfish-up-", ignore_cleanup_errors=True) as folder:
            fleet = Fleet(Path(folder), args.agents, args.regions, args.coordinators, args.any_ports, lambda text: print(text, flush=True))
            try:
                fleet.prepare()
                fleet.start(signals)
                if not signals.received:
                    print(screen(fleet, demo.command()), flush=True)
                deadline = time.monotonic() + (args.seconds or float("inf"))
                while time.monotonic() < deadline and not signals.wait(0.5):
                    fleet.supervise()
            finally:
                fleet.stop()
        counts = fleet.counts()
        print(
            f"stopped: {counts['sent']} requests, {counts['failed']} failed, {counts['unanswered']} while their agent was down", flush=True
        )
    except RuntimeError as error:
        print(f"pilotfish up: {error}", file=sys.stderr)
        return 1
    except OSError as error:
        if not signals.received:
            print(f"pilotfish up: {error}", file=sys.stderr)
        # The terminal may be gone. All child processes have been stopped.
        sys.stdout = open(os.devnull, "w", encoding="utf-8")  # noqa: SIM115 (what is still buffered has nowhere to go)
        return 1
    return 0
