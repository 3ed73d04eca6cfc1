"""`python -m tests.simulators fleet`: extrapolate a large fleet from the measured costs of a small one."""

import argparse
import gc
import json
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from tests.simulators.fleet.assumptions import SCENARIOS, Assumptions, FleetResult, Workload
from tests.simulators.fleet.world import simulate

USUAL: Final = Workload()
AGENTS_MAX: Final = 10_000
USERS_MAX: Final = 200_000
ROWS: Final[tuple[tuple[str, Callable[[FleetResult], str]], ...]] = (
    ("requests per second", lambda one: f"{one.requests_per_s:,.0f}"),
    ("hit ratio of cacheable requests", lambda one: f"{one.hit_ratio:.1%}"),
    ("p50 / p99 ms", lambda one: f"{one.p50_ms:.1f} / {one.p99_ms:.1f}"),
    ("longest s", lambda one: f"{one.longest_s:.1f}"),
    ("waited for a shard's owner", lambda one: f"{one.waited:,}"),
    ("failed", lambda one: f"{one.failed:,}"),
    ("time until all shards recover, s", lambda one: f"{one.whole_s:.1f}"),
    ("keys that changed owner", lambda one: f"{one.keys_moved:.1%}"),
    ("replicas before / fewest / at the end", lambda one: " / ".join(f"{count:,}" for count in one.replicas)),
    ("agent CPU cores", lambda one: f"{one.agent_cores:,.1f}"),
    ("memory of agents GiB", lambda one: f"{one.memory_gib:,.1f}"),
    ("leading coordinator, share of a core", lambda one: f"{one.coordinator_cpu:.1%}"),
    ("leading coordinator, kB/s", lambda one: f"{one.coordinator_kb_s:,.0f}"),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--agents", type=int, default=USUAL.agents, help=f"number of agents, up to {AGENTS_MAX:,}")
    parser.add_argument("--users", type=int, default=USUAL.users, help=f"concurrent users, up to {USERS_MAX:,}")
    parser.add_argument("--think", type=float, default=USUAL.think_s, metavar="S", help="seconds between a user's requests")
    parser.add_argument("--seconds", type=float, default=USUAL.seconds, help="simulated seconds")
    parser.add_argument(
        "--scenario", default=",".join(SCENARIOS), help="comma-separated failures, each injected a third of the way into a run"
    )
    parser.add_argument("--share", type=float, default=USUAL.share, help="fraction of agents that fail in the `agents` scenario")
    parser.add_argument(
        "--assumed", type=Path, metavar="FILE", help="model parameters written by `python -m loadtest fleet-model --out FILE`"
    )
    parser.add_argument("--seed", type=int, default=USUAL.seed, help="random seed")
    parser.add_argument("--json", action="store_true", help="print JSON")


def run(args: argparse.Namespace) -> int:
    try:
        assumed = msgspec.json.decode(args.assumed.read_bytes(), type=Assumptions) if args.assumed else Assumptions()
        runs = _workloads(args)
    except (OSError, ValueError) as error:
        print(f"python -m tests.simulators fleet: {error}", file=sys.stderr)
        return 2
    gc.disable()  # many objects and no cycles
    found: dict[str, FleetResult] = {one.scenario: simulate(one, assumed) for one in runs}
    gc.enable()
    if args.json:
        print(json.dumps({"assumed": msgspec.to_builtins(assumed), "found": msgspec.to_builtins(found)}, indent=2))
    else:
        print(f"{args.agents:,} agents, {args.users:,} users, {args.seconds:g} simulated seconds, seed {args.seed}\n\n{table(found)}")
    return 0


def _workloads(args: argparse.Namespace) -> list[Workload]:
    """Build one workload per scenario. Raises ValueError."""
    for name, value, maximum in (("agents", args.agents, AGENTS_MAX), ("users", args.users, USERS_MAX)):
        if not 1 <= value <= maximum:
            raise ValueError(f"--{name}: found {value}, expected 1 to {maximum}")
    if args.think <= 0 or args.seconds <= 0 or not 0 <= args.share < 1:
        raise ValueError("--think and --seconds: expected more than 0; --share: expected 0 up to 1")
    base = replace(USUAL, agents=args.agents, users=args.users, think_s=args.think, seconds=args.seconds, share=args.share, seed=args.seed)
    names = args.scenario.split(",")
    if unknown := [name for name in names if name not in SCENARIOS]:
        raise ValueError(f"--scenario: found {', '.join(unknown)}, expected some of {', '.join(SCENARIOS)}")
    return [msgspec.convert({**msgspec.to_builtins(base), "scenario": name}, Workload) for name in names]


def table(found: Mapping[str, FleetResult]) -> str:
    """Render a Markdown table with one column per scenario."""
    lines = [f"| | {' | '.join(found)} |", "|---|" + "---|" * len(found)]
    lines += [f"| {title} | {' | '.join(cell(one) for one in found.values())} |" for title, cell in ROWS]
    return "\n".join(lines)
