"""Train a model that selects the consensus mode and election timeout: ``python -m tests.simulators.tune``.

Each scenario simulates a group under load, with network latency, jitter, loss, crashes and conflicting commands, once per candidate
setting. The model predicts mean command latency from the metrics available to an agent (`agent.consensus.modes.core.adviser`).
Its choices on held-out scenarios are compared with the rules, the default and the best
candidate. ``--out FILE`` writes the model for `consensus.model` if it beats the rules.
"""

import argparse
import sys
from collections.abc import Callable
from concurrent.futures import Executor, Future, ProcessPoolExecutor
from math import log
from random import Random
from statistics import mean
from typing import Any, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from agent.consensus.modes.core.adviser import FEATURES, TIMEOUTS_MS, choose, row
from agent.consensus.modes.core.controller import GroupStats
from agent.consensus.modes.core.epoch import ELECTION_MS, FAST, ORDERED, clip
from agent.core.models.forest import Forest
from agent.ml.dependencies import missing
from agent.ml.export import flat
from tests.simulators.mode_switching import RAFT, Group, SwitchingScenario, simulate
from tests.simulators.network import NetworkConfig

DEFAULT_MS: Final = 1000
WORST_S: Final = 15.0
COMMANDS: Final = 120
Choice = tuple[int, int]
"""Mode and election timeout, ms."""
CHOICES: Final = tuple((mode, timeout_ms) for mode in (ORDERED, FAST) for timeout_ms in TIMEOUTS_MS)


class Scenario(Struct, frozen=True):
    """`shared` is the fraction of commands that touch one common key."""

    seed: int
    rtt_s: float
    spread: float
    loss: float
    crashes: int
    shared: float


def scenario(seed: int) -> Scenario:
    random = Random(seed)
    rtt_s = 10 ** random.uniform(-3.3, -0.7)
    shared = random.choice((0.0, 0.0, 0.3, 1.0))
    return Scenario(seed, rtt_s, random.uniform(0.1, 0.9), random.choice((0.0, 0.0, 0.01, 0.05)), random.choice((0, 0, 1, 2)), shared)


def tried(one: Scenario, choice: Choice) -> tuple[float, float]:
    """The mean time of a command in seconds, and the share of commands in conflict."""
    mode, timeout_ms = choice
    timeout_s = timeout_ms / 1000.0
    plan = SwitchingScenario(
        one.seed,
        (mode,),
        bad_s=12.0,
        good_s=9.0,
        commands=COMMANDS,
        crashes=one.crashes,
        blackouts=0,
        partitions=0,
        loss=one.loss,
        raft=replace(RAFT, election_s=timeout_s, heartbeat_s=min(0.1, timeout_s / 5)),
        network=NetworkConfig(same_zone_s=one.rtt_s / 2, spread=one.spread),
        shared=one.shared,
        redirect_s=one.rtt_s / 2,
        fast_share=1.0,
    )
    group = simulate(plan)
    latencies = [
        min(WORST_S, (command.done_at if command.done else WORST_S + command.asked_at) - command.asked_at) for command in group.asked
    ]
    return mean(latencies), conflicts(group, one.rtt_s)


def conflicts(group: Group, rtt_s: float) -> float:
    """Return the fraction of commands whose key was also touched within the previous round trip, as an agent measures it."""
    last: dict[int, float] = {}
    found = 0
    for command in sorted(group.asked, key=lambda command: command.asked_at):
        key = group.touches(command)
        found += command.asked_at - last.get(key, -WORST_S) < rtt_s
        last[key] = command.asked_at
    return found / len(group.asked)


def by_rules(stats: GroupStats) -> Choice:
    """Return the fast mode for distant voters with few conflicts and little loss, and a timeout of ten round trips.

    Broadcast time should be an order of magnitude below the election timeout (Raft dissertation, sections 3.9 and 9).
    """
    fast = stats.conflicts <= 0.02 and stats.rtt_s >= 0.005 and stats.loss <= 0.01
    return (FAST if fast else ORDERED), clip(max(150, int(10_000 * stats.rtt_s)), ELECTION_MS)


def train(rows: list[tuple[float, ...]], costs: list[float]) -> Any:
    import lightgbm
    import numpy

    data = lightgbm.Dataset(numpy.array(rows), numpy.log(numpy.array(costs)), feature_name=list(FEATURES))
    settings = {"objective": "regression", "num_leaves": 15, "min_data_in_leaf": 10, "learning_rate": 0.1, "verbose": -1, "seed": 1}
    return lightgbm.train(settings, data, num_boost_round=60)


def each(pool: Executor, scenarios: list[Scenario]) -> list[dict[Choice, tuple[float, float]]]:
    """Simulate every choice in every scenario."""
    runs = [(one, choice) for one in scenarios for choice in CHOICES]
    results = list(pool.map(tried, *zip(*runs, strict=True), chunksize=1))
    return [dict(zip(CHOICES, results[at : at + len(CHOICES)], strict=True)) for at in range(0, len(results), len(CHOICES))]


def compare(forest: Forest, scenarios: list[Scenario], pool: Executor) -> dict[str, float]:
    """Return each strategy's command latency in seconds. It is a geometric mean over scenarios, so slow networks do not dominate."""
    strategies: dict[str, Callable[[GroupStats], Choice]] = {
        "ordered, 1 s": lambda stats: (ORDERED, DEFAULT_MS),
        "rules for the mode, 1 s": lambda stats: (by_rules(stats)[0], DEFAULT_MS),
        "rules for both": by_rules,
        "model for the timeout": lambda stats: choose(forest, stats, (by_rules(stats)[0],))[:2],
        "model for both": lambda stats: choose(forest, stats, (ORDERED, FAST))[:2],
    }
    found: dict[str, list[float]] = {name: [] for name in (*strategies, "best tried")}
    others: list[tuple[str, Future[tuple[float, float]]]] = []
    for one, results in zip(scenarios, each(pool, scenarios), strict=True):
        stats = GroupStats(5, conflicts=mean(share for _, share in results.values()), rtt_s=one.rtt_s, loss=one.loss)
        found["best tried"].append(min(cost for cost, _ in results.values()))
        for name, strategy in strategies.items():
            choice = strategy(stats)
            if choice in results:
                found[name].append(results[choice][0])
            else:
                others.append((name, pool.submit(tried, one, choice)))
    for name, waiting in others:
        found[name].append(waiting.result()[0])
    return {name: 2.718281828459045 ** mean(log(cost) for cost in costs) for name, costs in found.items()}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulators.tune", description=__doc__)
    parser.add_argument(
        "--scenarios",
        type=int,
        default=120,
        help="number of training scenarios; a third as many are used for evaluation (default: %(default)s)",
    )
    parser.add_argument("--out", default="", help="write the model to this JSON file if it beats the rules")
    parser.add_argument("--processes", type=int, default=2, help="number of parallel processes (default: %(default)s)")
    options = parser.parse_args()
    if problem := missing():
        parser.error(problem)
    with ProcessPoolExecutor(options.processes) as pool:
        learn = [scenario(seed) for seed in range(options.scenarios)]
        cases = [
            (row(one.rtt_s, one.loss, share, *choice), cost)
            for one, results in zip(learn, each(pool, learn), strict=True)
            for choice, (cost, share) in results.items()
        ]
        forest = flat(train([case for case, _ in cases], [cost for _, cost in cases]))
        found = compare(forest, [scenario(1_000_000 + seed) for seed in range(options.scenarios // 3)], pool)
    for name, cost in found.items():
        print(f"{name:24} {cost * 1000:8.1f} ms")
    if options.out and found["model for both"] >= found["rules for both"]:
        print(f"not written to {options.out}: the model does not beat the rules", file=sys.stderr)
        return 1
    if options.out:
        with open(options.out, "wb") as file:
            file.write(msgspec.json.encode(forest))
    return 0


if __name__ == "__main__":
    sys.exit(main())
