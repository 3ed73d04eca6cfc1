"""Compares routers on chat traffic by reused prompt tokens and time to first token."""

import argparse
from math import inf
from pathlib import Path

from loadtest.balancing.workload import percentile
from loadtest.chat import llama
from loadtest.chat.engine import FLEETS
from loadtest.chat.replay import replay
from loadtest.chat.simulation import Simulation
from loadtest.chat.workload import WORKLOADS, load

CAPACITY = {"azure": 0.35}
"""Scales the servers, so that a trace loads them."""
ROUTERS = ["model_api", "least_request"]


def compare(args: argparse.Namespace, fleet: str) -> None:
    requests = load(args.workload, args.seconds, args.rate, args.seed, args.data, args.tuning)
    speeds = [speed * CAPACITY.get(args.workload, 1.0) for speed in FLEETS[fleet]]
    if args.benchmark == "replay":
        results = replay(args.routers, requests, speeds, args.speedup, not args.no_metrics, args.seed)
    else:
        results = {router: Simulation(router, speeds, not args.no_metrics, args.seed).run(requests) for router in args.routers}
    print(f"\n| {args.workload}, {fleet} servers | Prompt tokens reused | First token p50, s | p99 | Failed |\n|---|---|---|---|---|")
    for router, (reused, times) in results.items():
        print(
            f"| {router} | {reused:.0%} | {percentile(times, 0.5):.3f} | {percentile(times, 0.99):.3f} | {times.count(inf)} |", flush=True
        )


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.chat", description=__doc__)
    parser.add_argument("benchmark", choices=("replay", "simulate", "llama"))
    parser.add_argument("--routers", nargs="+", default=ROUTERS, help="model_api or a policy; in a replay also POLICY:weights and sglang")
    parser.add_argument("--workload", choices=WORKLOADS, default="chat")
    parser.add_argument("--fleets", nargs="+", choices=FLEETS, default=list(FLEETS))
    parser.add_argument("--seconds", type=float, default=180.0, help="of trace time")
    parser.add_argument("--rate", type=float, default=12.0, help="requests per second of generated conversations")
    parser.add_argument("--speedup", type=float, default=3.0, help="how much faster than trace time a replay runs")
    parser.add_argument("--no-metrics", action="store_true", help="the servers report neither load nor token usage")
    parser.add_argument("--data", type=Path, default=Path("../shared/data"), help="the folder with the traces")
    parser.add_argument("--tuning", action="store_true", help="use the earlier part of a trace; do so while changing the balancer")
    parser.add_argument("--llama-server", default="llama-server")
    parser.add_argument("--gguf", type=Path, help="llama: a small chat model")
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    if args.benchmark == "llama" and args.gguf is None:
        parser.error("llama needs --gguf")
    try:
        if args.benchmark == "llama":
            print("| Router | Follow-up tokens cached | Follow-ups with a cold cache |\n|---|---|---|")
            for router in args.routers:
                print(
                    "| {} | {:.0%} | {} of {} |".format(router, *llama.measure(router, args.llama_server, args.gguf, args.seed)), flush=True
                )
        else:
            for fleet in args.fleets:
                compare(args, fleet)
    except (OSError, RuntimeError) as error:
        parser.exit(2, f"{error}\n")


if __name__ == "__main__":
    main()
