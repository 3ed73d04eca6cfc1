"""Compares balancing policies by time to first token on the Azure LLM inference trace."""

import argparse
from math import inf, log
from pathlib import Path
from statistics import fmean

from loadtest.balancing.replay import replay
from loadtest.balancing.simulation import simulate
from loadtest.balancing.workload import FLEETS, HELD_OUT, TUNING, backends, percentile, read_trace, uniform
from loadtest.harness.data_sets import require

OURS = ["ml_optimized", "p2c_ewma", "least_request"]


def compare(args: argparse.Namespace, fleet: str) -> None:
    speedup = args.speedup if args.benchmark == "replay" else 1.0
    requests = read_trace(require(args.trace), TUNING if args.tuning else HELD_OUT, speedup)
    if fleet == "uniform":
        requests = uniform(requests, args.seed)
    results = {}
    if args.benchmark == "replay":
        times = replay(
            args.policies or [*OURS, "least_request:weights", "envoy", "envoy:8", "envoy:weights"],
            requests,
            backends(fleet, requests, args.load),
            args.seed,
        )
    else:
        results = {policy: simulate(policy, requests, backends(fleet, requests, args.load), args.seed) for policy in args.policies or OURS}
        times = {policy: result.first_token_s for policy, result in results.items()}
    print(f"\n| {fleet} | p50, s of trace time | p99 | Failed |\n|---|---|---|---|")
    for policy, values in times.items():
        p50, p99 = (speedup * percentile(values, share) for share in (0.5, 0.99))
        print(f"| {policy} | {p50:.2f} | {p99:.2f} | {values.count(inf)} |", flush=True)
    for policy, result in results.items():
        if errors := [abs(log(one.observed_s / one.first_byte_s)) for one in result.predictions if one.observed_s]:
            print(f"{policy}: mean absolute log error {fmean(errors):.3f}")
        for count, confidence, on_time in result.calibration():
            print(f"  confidence {confidence:.2f}: {on_time:.2f} of {count} requests on time")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.balancing", description=__doc__)
    parser.add_argument("benchmark", choices=("replay", "simulate"))
    parser.add_argument("--trace", type=Path, default=Path("../shared/data/azure-llm-conversations.csv.gz"))
    parser.add_argument("--fleets", nargs="+", choices=FLEETS, default=list(FLEETS))
    parser.add_argument(
        "--policies",
        nargs="+",
        help="ours; also envoy[:CHOICES] and POLICY:weights in a replay, ml_optimized:{reports,model} in a simulation",
    )
    parser.add_argument("--load", type=float, default=0.85, help="mean share of the backends' capacity")
    parser.add_argument("--speedup", type=float, default=6.0, help="how much faster than recorded a replay runs")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--tuning", action="store_true", help="use the earlier part of the trace; do so while changing the balancer")
    args = parser.parse_args()
    try:
        for fleet in args.fleets:
            compare(args, fleet)
    except (OSError, RuntimeError) as error:
        parser.exit(2, f"{error}\n")


if __name__ == "__main__":
    main()
