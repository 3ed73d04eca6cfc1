"""The second baseline: each route's successes through the sidecars of release 0.4.0.

The simulation is deterministic, so the results are recorded. After changing a scenario or the world, record them again:

    python -m tests.proxy.sim.routing.baseline .cache/release-f5518d06
"""

import json
import sys
from functools import cache
from hashlib import sha256
from pathlib import Path

from tests.proxy.sim.routing import named
from tests.proxy.sim.routing.scenarios import Scenario, generate

RECORDED = Path(__file__).parents[3] / "vectors" / "routing-0.4.0.json"
SEEDS = (*range(16), *range(100, 112))


def named_scenarios():
    return {name: value for name, value in vars(named).items() if isinstance(value, Scenario)}


def key_of(scenario):
    return sha256(repr(scenario).encode()).hexdigest()[:12]


@cache
def _recorded():
    return json.loads(RECORDED.read_text())


def successes_of_release(scenario):
    """By route. Empty for a scenario that has not been recorded."""
    return _recorded().get(key_of(scenario), {})


def record(release):
    assert "agent" not in sys.modules
    sys.path.insert(0, release)
    from tests.proxy.sim.routing.simulated import simulate

    assert sys.modules["agent"].__version__ == "0.4.0"
    scenarios = [*named_scenarios().values(), *map(generate, SEEDS)]
    rows = [f'"{key_of(one)}": {json.dumps(simulate(one, with_sidecars=True).successes, sort_keys=True)}' for one in scenarios]
    RECORDED.write_text("{\n" + ",\n".join(rows) + "\n}\n")


if __name__ == "__main__":
    record(sys.argv[1])
