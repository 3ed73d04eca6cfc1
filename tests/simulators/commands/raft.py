"""`python -m tests.simulators raft`: run seeded fault schedules and measure failover time."""

import argparse
import gc
import json
import sys
import time
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import ProcessPoolExecutor

from msgspec import Struct, to_builtins

from agent.consensus.raft.config import RaftConfig
from tests.simulators.consensus.cores import raft
from tests.simulators.consensus.failover import measure
from tests.simulators.consensus.nemesis import FEATURES
from tests.simulators.consensus.run import ConsensusScenario, Report, simulate


class Result(Struct, frozen=True):
    """One seed's report or failure."""

    seed: int
    cpu_s: float
    report: Report | None = None
    failure: str = ""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seed", type=int, default=1, help="first random seed")
    parser.add_argument("--seeds", type=int, default=100, help="number of fault schedules")
    parser.add_argument("--seconds", type=float, default=2.0, help="simulated seconds of faults per schedule")
    parser.add_argument("--voters", type=int, default=0, help="number of voters (default: 3 or 5, chosen by the seed)")
    parser.add_argument(
        "--feature", action="append", choices=FEATURES, default=[], help="inject only this fault; repeatable (default: a random selection)"
    )
    parser.add_argument("--processes", type=int, default=1, help="number of parallel processes")
    parser.add_argument("--failover", action="store_true", help="instead, measure the time from a leader crash to the next commit")
    parser.add_argument("--json", action="store_true", help="print JSON")


def run(args: argparse.Namespace) -> int:
    if args.failover:
        return _failover(args)
    features = tuple(args.feature) or None
    plans = [ConsensusScenario(seed, args.seconds, args.voters, features=features) for seed in range(args.seed, args.seed + args.seeds)]
    # A run allocates many objects but few cycles. Garbage collection would take a tenth of the time.
    gc.disable()
    results = list(_all(plans, args.processes))
    gc.enable()
    failures = [result for result in results if result.report is None]
    if args.json:
        print(json.dumps(to_builtins(results), indent=2))
    else:
        _print_table([result.report for result in results if result.report], sum(result.cpu_s for result in results), len(failures))
    for result in failures[:3]:
        replay = f"python -m tests.simulators raft --seed {result.seed} --seeds 1"
        print(f"\nseed {result.seed} violates an invariant: {replay}", file=sys.stderr)
        print(result.failure, file=sys.stderr)
    return 1 if failures else 0


def _all(plans: list[ConsensusScenario], processes: int) -> Iterable[Result]:
    if processes <= 1 or len(plans) == 1:
        yield from map(one, plans)
        return
    with ProcessPoolExecutor(processes) as pool:
        yield from pool.map(one, plans, chunksize=8)


def one(plan: ConsensusScenario) -> Result:
    """Run one schedule, returning any exception as a failed result."""
    started = time.process_time()
    try:
        report = simulate(plan, raft())
    except Exception as error:
        text = "\n".join((f"{type(error).__name__}: {error}", *getattr(error, "__notes__", ())))
        return Result(plan.seed, time.process_time() - started, None, text)
    return Result(plan.seed, time.process_time() - started, report)


def _print_table(reports: list[Report], cpu_s: float, failed: int) -> None:
    def row(title: str, value: object) -> None:
        print(f"{title:<44}{value:>20}")

    row("schedules", len(reports) + failed)
    row("  with an invariant violation", failed)
    if not reports:
        return
    healed = sorted(report.healed_s for report in reports)
    row("simulated time, minutes", f"{sum(report.simulated_s for report in reports) / 60:.1f}")
    row("events", sum(report.events for report in reports))
    row("entries compared across replicas", sum(report.checks for report in reports))
    row("entries committed", sum(report.committed for report in reports))
    row("terms with a leader", sum(report.terms for report in reports))
    row("crashes", sum(report.crashes for report in reports))
    row("snapshots installed", sum(report.snapshots_installed for report in reports))
    row("client operations", sum(report.operations for report in reports))
    row("  with unknown outcome", sum(report.unknown for report in reports))
    row("  and reads of bounded staleness", sum(report.stale_reads for report in reports))
    row("recovery time: p50 / max s", f"{healed[len(healed) // 2]:.2f} / {healed[-1]:.2f}")
    row("CPU of the simulation, s", f"{cpu_s:.1f}")
    row("  per schedule, ms", f"{cpu_s / (len(reports) + failed) * 1000:.0f}")
    counts: Counter[str] = Counter()
    for report in reports:
        counts.update(report.injected_faults)
    print("\ninjected faults: " + ", ".join(f"{name} {count}" for name, count in sorted(counts.items())))


def _failover(args: argparse.Namespace) -> int:
    found = measure(raft(RaftConfig()), range(args.seed, args.seed + args.seeds), args.voters or 3)
    values = {name: found.quantile(share) for name, share in (("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("max", 1.0))}
    if args.json:
        print(json.dumps({"crashes": len(found.took_s) + found.never, "never": found.never, **values}))
        return 0
    config = RaftConfig()
    print(f"{len(found.took_s)} crashes of the leader, heartbeat {config.heartbeat_s:g} s, election {config.election_s:g} s")
    print("next command after, s: " + ", ".join(f"{name} {value:.2f}" for name, value in values.items()))
    return 0
