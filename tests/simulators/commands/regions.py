"""`python -m tests.simulators regions`: run fault schedules against regional groups and the global group."""

import argparse
import gc
import sys
import time

from tests.simulators.consensus.hierarchy_run import ACROSS, INSIDE, HierarchyPlan, HierarchyReport, simulate_hierarchy


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seed", type=int, default=1, help="first random seed")
    parser.add_argument("--seeds", type=int, default=50, help="number of fault schedules")
    parser.add_argument("--seconds", type=float, default=7.0, help="simulated seconds of faults per schedule")
    parser.add_argument("--regions", type=int, choices=(1, 2, 3, 4, 5), default=3, help="number of regions")
    parser.add_argument("--feature", action="append", choices=(*INSIDE, *ACROSS), default=[], help="inject only this fault; repeatable")


def run(args: argparse.Namespace) -> int:
    reports: list[HierarchyReport] = []
    failed = 0
    started = time.process_time()
    # A run allocates many objects but few cycles. Garbage collection would take a tenth of the time.
    gc.disable()
    for seed in range(args.seed, args.seed + args.seeds):
        plan = HierarchyPlan(seed, args.seconds, args.regions, tuple(args.feature) or None)
        try:
            reports.append(simulate_hierarchy(plan))
        except Exception as error:
            failed += 1
            print(f"seed {seed} violates an invariant: python -m tests.simulators regions --seed {seed} --seeds 1", file=sys.stderr)
            print("\n".join((f"{type(error).__name__}: {error}", *getattr(error, "__notes__", ()))), file=sys.stderr)
        if seed % 50 == 0:
            gc.collect()
    gc.enable()
    _print_table(reports, failed, time.process_time() - started)
    return 1 if failed else 0


def _print_table(reports: list[HierarchyReport], failed: int, cpu_s: float) -> None:
    rows: list[tuple[str, object]] = [
        ("schedules", len(reports) + failed),
        ("  with an invariant violation", failed),
        ("events", sum(report.events for report in reports)),
        ("global entries committed", sum(report.global_committed for report in reports)),
        ("global terms with a leader", sum(report.global_terms for report in reports)),
        ("changes of region representative", sum(report.acting_changes for report in reports)),
        ("global snapshots installed", sum(report.global_snapshots for report in reports)),
        ("global client operations", sum(report.global_operations for report in reports)),
        ("local client operations", sum(report.local_operations for report in reports)),
        ("global reads of bounded staleness", sum(report.stale_reads for report in reports)),
        ("recovery time after the last fault, max s", f"{max((report.healed_s for report in reports), default=0.0):.1f}"),
        ("CPU of the simulation, s", f"{cpu_s:.1f}"),
    ]
    for title, value in rows:
        print(f"{title:<52}{value:>12}")
