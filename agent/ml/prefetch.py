"""Train the prefetch ranker and evaluate it: ``python -m agent.ml.prefetch``.

By default it trains on simulated visits to sites with different link structures (`agent.tools.sim.browsing`), and is compared on
held-out sites with the Markov chain alone and with no prefetching. ``--rows FILE`` trains on an agent's
samples (``GET /prefetch/samples``) instead, and evaluates on a held-out part. ``--out FILE`` writes the model.
``--watch URL…`` retrains periodically on samples from running agents and sends them each improved model (`training`).
"""

import argparse
import json
from pathlib import Path
from time import process_time
from typing import Any, Final

import msgspec

from agent.cache.prefetch.cost_model import Budget, Price
from agent.cache.prefetch.samples import FEATURES, loss
from agent.core.models.forest import Forest
from agent.ml.dependencies import missing
from agent.ml.export import flat
from agent.ml.training import Rows, calibrated_loss, divided, watch
from agent.tools.sim.browsing import Browsing, Result, Site, World

TREES: Final = 40
LEAVES: Final = 15
ROWS_MIN: Final = 500
PRICE_MS: Final = 40.0
"""The agent's default cost per fetch and per MiB."""
SKEWS: Final = (0.0, 1.0, 2.0, 3.0)


def train(rows: Rows) -> Forest:
    """Train a ranker. Raises ValueError if there are too few rows."""
    import lightgbm
    import numpy

    if len(rows) < ROWS_MIN:
        raise ValueError(f"{len(rows)} rows, expected at least {ROWS_MIN}")
    params = {"objective": "regression", "num_leaves": LEAVES, "learning_rate": 0.15, "min_data_in_leaf": 40}
    params |= {"verbosity": -1, "num_threads": 1, "seed": 7, "deterministic": True, "feature_pre_filter": False}
    table = lightgbm.Dataset(
        numpy.array([row for row, _ in rows]), numpy.array([float(requested) for _, requested in rows]), feature_name=list(FEATURES)
    )
    booster: Any = lightgbm.train(params, table, num_boost_round=TREES)
    return flat(booster)


def evaluate(rows: Rows) -> dict[str, Any]:
    """Train on three quarters of the rows. Return the held-out loss of the model, the Markov chain and a constant predictor."""
    training, held_out = divided(rows)
    model = train(training)
    mean = sum(requested for _, requested in training) / len(training)
    return {
        "rows": len(rows),
        "came": round(sum(requested for _, requested in rows) / len(rows), 4),
        "loss_mean": round(sum(loss(mean, requested) for _, requested in held_out) / len(held_out), 4),
        "loss_chain": round(calibrated_loss(None, training, held_out), 4),
        "loss_model": round(calibrated_loss(model, training, held_out), 4),
    }


def run(skew: float, seed: int, visits: int, ranker: Forest | None, price: Price | None) -> Result:
    world = World(Site(skew=skew), seed)
    return Browsing(world, seed + 100, price, Budget(50.0, 5e6, 64), ranker).run(visits)


def row_us(model: Forest, rows: list[tuple[float, ...]]) -> float:
    """Return the CPU time per prediction in microseconds."""
    started = process_time()
    for row in rows:
        model.predict(row)
    return (process_time() - started) / len(rows) * 1e6


def share(part: float, whole: float) -> str:
    return f"{100.0 * part / whole:.1f} %" if whole else "-"


def simulated(visits: int, price: Price) -> Forest:
    """Train on two sites of each kind, and print the model's results on a third."""
    rows = [row for skew in SKEWS for seed in (1, 2) for row in run(skew, seed, visits, None, price).samples.rows]
    model = train(rows)
    print(f"{len(rows)} rows, {len(model.roots)} trees, {row_us(model, [row for row, _ in rows[:1000]]):.1f} µs per row\n")
    print("| Zipf exponent | predictor | misses removed | waiting removed | precision | wasted bytes / demand bytes |")
    print("|---|---|---|---|---|---|")
    for skew in SKEWS:
        base = run(skew, 3, visits, None, None)
        for name, ranker in (("chain", None), ("ranker", model)):
            found = run(skew, 3, visits, ranker, price)
            stats = found.stats
            cells = [
                f"{skew:g}",
                name,
                share(base.misses - found.misses, base.misses),
                share(base.waited_ms - found.waited_ms, base.waited_ms),
            ]
            cells += [share(stats.used, stats.fetched), share(stats.wasted_bytes, base.demand_bytes)]
            print(f"| {' | '.join(cells)} |")
    return model


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m agent.ml.prefetch", description=__doc__)
    parser.add_argument("--rows", type=Path, help="train on a saved GET /prefetch/samples response instead of simulated visitors")
    parser.add_argument("--visits", type=int, default=60_000, help="visits per simulated site (default: %(default)s)")
    parser.add_argument("--price", type=float, default=PRICE_MS, help="cost per fetch and per MiB, in milliseconds (default: %(default)s)")
    parser.add_argument("--out", type=Path, help="write the model here (with --watch and several services, NAME-SERVICE.json for each)")
    parser.add_argument(
        "--watch", nargs="+", metavar="URL", help="train continuously from these agents' admin URLs, such as http://127.0.0.1:15020"
    )
    parser.add_argument(
        "--service", action="append", default=[], help="service to train for with --watch (default: all with prefetching enabled)"
    )
    parser.add_argument("--every", type=float, default=600.0, metavar="S", help="seconds between training rounds (default: 600)")
    parser.add_argument("--rounds", type=int, default=0, help="exit after this many rounds (default: no limit)")
    options = parser.parse_args()
    if problem := missing():
        parser.error(problem)
    if options.watch:
        watch(options.watch, options.service, train, options.every, options.rounds, options.out)
        return
    if options.rows is not None:
        rows = [(tuple(row), bool(requested)) for row, requested in json.loads(options.rows.read_text(encoding="utf-8"))["rows"]]
        print(json.dumps(evaluate(rows), indent=1))
        model = train(rows)
    else:
        model = simulated(options.visits, Price(options.price, options.price))
    if options.out is not None:
        options.out.write_bytes(msgspec.json.encode(model))


if __name__ == "__main__":
    main()
