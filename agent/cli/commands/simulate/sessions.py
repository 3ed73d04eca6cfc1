"""`pilotfish simulate sessions`: measure the misses that object prefetching avoids, and its cost."""

import argparse

from agent.core.objects.config import AheadConfig
from agent.core.prefetch.cost_model import Budget, Price
from agent.sim.sessions import Result, Sessions, Users

CERTAIN = (0.95, 0.6, 0.2)
FAR = (0.0, 1.0)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seed", type=int, default=1, help="the same seed gives the same run (default %(default)s)")
    parser.add_argument("--reads", type=int, default=30_000, help="in each run (default %(default)s)")
    parser.add_argument("--users", type=int, default=3_000, help="(default %(default)s)")
    parser.add_argument("--room", type=int, default=1_500, help="objects in the agent's memory (default %(default)s)")
    parser.add_argument("--likely", type=float, default=AheadConfig().likely, help="objects.ahead.likely (default %(default)s)")


def run(args: argparse.Namespace) -> int:
    config = AheadConfig()
    price = Price(config.fetch_price * 1e3, config.mib_price * 1e3)
    print(
        "| a page reads each of its objects with | the tier answers in | L1 misses removed | waiting removed | precision | wasted | reads |"
    )
    print("|---|---|---|---|---|---|---|")
    for certain in CERTAIN:
        for far in FAR:
            world = Users(users=args.users, room=args.room, certain=certain, far=far, at_once=100)
            budgets = [Budget(config.fetches, float(config.bytes), config.at_once) for _ in range(2)]
            base = Sessions(world, args.seed, None, budgets[0], 0.0).run(args.reads)
            found = Sessions(world, args.seed, price, budgets[1], args.likely).run(args.reads)
            print(f"| {certain:.0%} | {world.far_ms if far else world.near_ms:g} ms | {' | '.join(_cells(base, found))} |", flush=True)
    print("\nPrecision: of what was fetched ahead, what was read in time or while it was on its way. Wasted: octets fetched in")
    print("vain, beside those that misses transfer without fetching ahead. Reads: of the tier, beside those without.")
    return 0


def _cells(base: Result, found: Result) -> list[str]:
    done = found.figures
    asked = found.misses - found.late + done.fetched
    shares = [
        (base.misses - found.misses, base.misses),
        (base.waited_ms - found.waited_ms, base.waited_ms),
        (done.used + done.late, done.fetched),
        (done.wasted_bytes, base.demand_bytes),
        (asked, base.misses),
    ]
    return [f"{part / whole:.0%}" if whole else "-" for part, whole in shares]
