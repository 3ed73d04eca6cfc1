"""A node for Maelstrom, and a small runner of our own."""

import argparse
import sys
from pathlib import Path

from tests.simulators.maelstrom.workloads import WORKLOADS


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.simulators.maelstrom", description=__doc__)
    whats = parser.add_subparsers(dest="what", required=True)
    whats.add_parser("node", help="run a node on standard input and output: lin-kv, broadcast, txn-list-append, txn-rw-register")
    run = whats.add_parser("run", help="run nodes and clients over a simulated network, then check the history")
    run.add_argument("--workload", choices=tuple(WORKLOADS), default="lin-kv", help="workload to run")
    run.add_argument("--nodes", type=int, default=3, help="number of nodes")
    run.add_argument("--clients", type=int, default=6, help="number of concurrent clients")
    run.add_argument("--seconds", type=float, default=10.0, help="duration in seconds")
    run.add_argument("--latency", type=float, default=5.0, metavar="MS", help="mean one-way latency between nodes, in milliseconds")
    run.add_argument("--loss", type=float, default=0.0, help="fraction of messages between nodes to drop (default: 0)")
    run.add_argument("--partition", action="store_true", help="partition the network at random for half of the run")
    run.add_argument("--seed", type=int, default=1, help="random seed for operations, delays and partitions; process timing still varies")
    run.add_argument("--history", type=Path, metavar="FILE", help="write the history to this file as JSON lines")
    run.add_argument("node", nargs="*", help="command that starts a node (default: python -m tests.simulators.maelstrom node)")
    return parser.parse_args()


def run(args: argparse.Namespace) -> int:
    if args.what == "node":
        from tests.simulators.maelstrom.stdio import serve

        return serve()
    from tests.simulators.maelstrom import runner

    plan = runner.MaelstromRun(
        workload=args.workload,
        nodes=args.nodes,
        clients=args.clients,
        seconds=args.seconds,
        latency_s=args.latency / 1e3,
        loss=args.loss,
        partition=args.partition,
        seed=args.seed,
    )
    result = runner.run(plan, args.node) if args.node else runner.run(plan)
    if args.history is not None:
        args.history.write_text(result.history, encoding="utf-8")
    print(f"{args.workload}: {result.answered} operations answered, {result.failed} refused, {result.unknown} of unknown outcome;", end=" ")
    print(f"p50 {result.p50_ms:.1f} ms, p99 {result.p99_ms:.1f} ms; {result.between} messages between nodes")
    print(result.text)
    if not result.good:
        print(result.stderr, file=sys.stderr)
    return 0 if result.good else 1


if __name__ == "__main__":
    sys.exit(run(parse_arguments()))
