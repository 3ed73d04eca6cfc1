"""Compares a scenario with its baselines. `python -m tests.proxy.sim.routing.compare FIRST LAST` prints that for a range of seeds."""

import sys
from collections import Counter
from typing import NamedTuple

from tests.proxy.sim.routing.baseline import successes_of_release
from tests.proxy.sim.routing.scenarios import generate
from tests.proxy.sim.routing.simulated import simulate

TOLERANCE = 0.02
TOLERANCE_CALLS = 3
"""A route may lose this share of its calls and this many more, because the two runs send calls to different replicas."""


class Row(NamedTuple):
    route: str
    calls: int
    direct: int
    with_sidecars: int
    with_release: int = 0
    """The last three are successes. This one is release 0.4.0's, if it has been recorded."""

    def verdict(self):
        """Against the better baseline."""
        tolerated = TOLERANCE * self.calls + TOLERANCE_CALLS
        difference = self.with_sidecars - max(self.direct, self.with_release)
        return "gain" if difference > tolerated else "loss" if difference < -tolerated else "same"


def compare(scenario, run=simulate):
    """Return a row for each route, by name. No POST may run twice."""
    direct = run(scenario, with_sidecars=False)
    ours = run(scenario, with_sidecars=True)
    assert max(ours.runs.values(), default=0) <= 1, "a POST ran twice"
    release = successes_of_release(scenario) if run is simulate else {}
    rows = (Row(name, calls, direct.successes[name], ours.successes[name], release.get(name, 0)) for name, calls in direct.calls.items())
    return {row.route: row for row in sorted(rows)}


def losses(rows):
    return [row for row in rows.values() if row.verdict() == "loss"]


def main(first, last):
    totals = Counter()
    for seed in range(first, last + 1):
        scenario = generate(seed)
        rows = compare(scenario)
        verdicts = {row.verdict() for row in rows.values()}
        verdict = "loss" if "loss" in verdicts else "gain" if "gain" in verdicts else "same"
        totals[verdict] += 1
        counts = ", ".join(
            f"{row.route} {row.direct} and {row.with_release} -> {row.with_sidecars} of {row.calls}" for row in rows.values()
        )
        print(f"{seed} {verdict}: {counts}", flush=True)
        if verdict == "loss":
            print(f"  {scenario}")
    print(dict(totals))


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
