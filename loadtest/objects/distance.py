"""Measures staleness and hit rate in a region that is 80 ms from L3 and from the region that writes.

Two agents in each region run with default settings. The far region reads rows with a Zipf distribution, and loads a row on a miss. The
near region changes rows with the same distribution, by a put, a delete or a purge. A change's lag runs from its acknowledgement to the
start of the last read that returned an older value.
"""

import json
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import accumulate
from random import Random
from typing import Any, Final

from loadtest.harness import machine
from tests.harness.objects.application import Application, Row
from tests.harness.objects.sites import ROUND_TRIP_S, Regions
from tests.harness.proxy.upstream import Upstream

ROWS: Final = [Row("rows", f"row-{number}") for number in range(500)]
WEIGHTS: Final = list(accumulate(1 / rank for rank in range(1, len(ROWS) + 1)))
READERS: Final = 8
READ_PAUSE_S: Final = 0.01
CHANGE_PAUSE_S: Final = 0.2
LAYERS: Final = ("l1", "l2", "l3", "miss")


def measure(seconds: float) -> dict[str, Any]:
    application = Application()
    with Upstream() as upstream, Regions(upstream.address) as site, ThreadPoolExecutor(READERS) as pool:
        near, far = site.members("us"), site.members("eu")
        for agent in far:
            list(pool.map(lambda row, agent=agent: application.read(agent, row), ROWS))
        end = time.monotonic() + seconds

        def read(seed: int) -> Counter[str]:
            random, layers = Random(seed), Counter[str]()
            while time.monotonic() < end:
                layers[application.read(far[seed % len(far)], _draw(random))] += 1
                time.sleep(READ_PAUSE_S)
            return layers

        readers = [pool.submit(read, seed) for seed in range(READERS)]
        random = Random(-1)
        while time.monotonic() < end:
            row = _draw(random)
            application.change(random.choice(near), row, random.choice(row.ways))
            time.sleep(CHANGE_PAUSE_S)
        layers = sum((reader.result() for reader in readers), Counter[str]())
        site.wait_until_settled()
    application.confirm_all()
    lags_ms = sorted(1e3 * lag_s for lag_s in application.lags_s())
    return {
        "reads": layers.total(),
        "shares": {layer: layers[layer] / layers.total() for layer in LAYERS},
        "changes": len(lags_ms),
        "lag_ms": {"p50": lags_ms[len(lags_ms) // 2], "p99": lags_ms[int(len(lags_ms) * 0.99)], "max": lags_ms[-1]},
    }


def _draw(random: Random) -> Row:
    return random.choices(ROWS, cum_weights=WEIGHTS)[0]


def main(seconds: float, as_json: bool) -> int:
    result = measure(seconds)
    if as_json:
        print(json.dumps({"machine": machine.describe(), **result}))
        return 0
    shares = ", ".join(f"{layer} {share:.1%}" for layer, share in result["shares"].items())
    lags = ", ".join(f"{name} {lag_ms:.0f} ms" for name, lag_ms in result["lag_ms"].items())
    print(f"{result['reads']} reads at {1e3 * ROUND_TRIP_S:.0f} ms from L3: {shares}")
    print(f"{result['changes']} changes in the other region, until the last old read: {lags}")
    return 0
