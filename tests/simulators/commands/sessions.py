"""`python -m tests.simulators sessions`: measure the misses that object prefetching avoids, and its cost."""

import argparse

from agent.cache.objects.core.config import AheadConfig
from agent.cache.objects.prefetch import BYTES_PER_S, FETCHES_PER_S, IN_FLIGHT_MAX, MIB_PRICE_MS
from agent.cache.prefetch.cost_model import Budget, Price
from tests.simulators.sessions import Result, Sessions, Users

CERTAIN = (0.95, 0.6, 0.2)
FAR = (0.0, 1.0)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seed", type=int, default=1, help="random seed")
    parser.add_argument("--reads", type=int, default=30_000, help="reads per run")
    parser.add_argument("--users", type=int, default=3_000, help="number of users")
    parser.add_argument("--room", type=int, default=1_500, help="L1 capacity in objects")
    parser.add_argument(
        "--likely", type=float, default=AheadConfig().likely, help="minimum probability for a prefetch (objects.ahead.likely)"
    )


def run(args: argparse.Namespace) -> int:
    config = AheadConfig()
    price = Price(config.fetch_price * 1e3, MIB_PRICE_MS)
    print("| read probability | tier latency | L1 misses removed | waiting removed | precision | wasted | reads |")
    print("|---|---|---|---|---|---|---|")
    for certain in CERTAIN:
        for far in FAR:
            world = Users(users=args.users, room=args.room, certain=certain, far=far, at_once=100)
            budgets = [Budget(FETCHES_PER_S, BYTES_PER_S, IN_FLIGHT_MAX) for _ in range(2)]
            base = Sessions(world, args.seed, None, budgets[0], 0.0).run(args.reads)
            found = Sessions(world, args.seed, price, budgets[1], args.likely).run(args.reads)
            print(f"| {certain:.0%} | {world.far_ms if far else world.near_ms:g} ms | {' | '.join(_cells(base, found))} |", flush=True)
    print("\nPrecision: share of prefetched objects read in time or while in flight. Wasted: unused prefetched bytes,")
    print("relative to the bytes fetched without prefetching. Reads: tier reads, relative to those without prefetching.")
    return 0


def _cells(base: Result, found: Result) -> list[str]:
    done = found.stats
    asked = found.misses - found.late + done.fetched
    shares = [
        (base.misses - found.misses, base.misses),
        (base.waited_ms - found.waited_ms, base.waited_ms),
        (done.used + done.late, done.fetched),
        (done.wasted_bytes, base.demand_bytes),
        (asked, base.misses),
    ]
    return [f"{part / whole:.0%}" if whole else "-" for part, whole in shares]
