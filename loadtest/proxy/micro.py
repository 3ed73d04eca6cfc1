"""Measures µs per load balancing decision for each policy, with 2, 10 and 1,000 endpoints.

A decision is picking an endpoint and recording the request's start and result, with other requests in flight and no I/O. A linear scan
would show as growth with the endpoint count. Shard costs (`loadtest.coordinator.placement`) are printed afterwards.
"""

import json
from time import perf_counter
from typing import Any

from agent.core.routing import cluster as measured
from agent.core.routing.cluster import Cluster
from agent.core.routing.config import Balance, Service
from agent.core.routing.endpoint import OK, EndpointSpec, hash_of
from loadtest.coordinator import placement
from loadtest.harness.builds import run_in_both

POLICIES = ("p2c_ewma", "least_request", "round_robin", "random", "ring_hash", "maglev")
COUNTS = (2, 10, 1000)
DECISIONS = 40_000
ROUNDS = 5
UNDER_WAY = 16


def add(commands: Any) -> None:
    """Register the `micro` and `shards` commands."""
    parser = commands.add_parser("micro", help="µs a balancing decision, and a look-up of a shard; ms a plan of shards; for each build")
    parser.set_defaults(run=lambda given: main())
    placement.add(commands)


def one(policy: str, count: int, zone: str = "", decisions: int = DECISIONS) -> float:
    """Return µs per decision, as the best of several rounds."""
    specs = [EndpointSpec(f"10.0.{number >> 8}.{number & 255}", 80, 1, "ab"[number % 2]) for number in range(count)]
    cluster = Cluster("web", Service(balance=Balance(policy=policy, hash_on="path")), zone, 1)  # type: ignore[arg-type]
    cluster.update(specs, 0.0)
    keys = [hash_of(b"/%d" % number) for number in range(1024)]
    now = 1.0
    under_way = [endpoint for endpoint in (cluster.pick(now, key) for key in keys[:UNDER_WAY]) if endpoint is not None]
    for endpoint in under_way:
        endpoint.begin(now)
    best = 1e9
    for _ in range(ROUNDS):
        begun = perf_counter()
        for number in range(decisions):
            now += 0.0001
            endpoint = cluster.pick(now, keys[number & 1023])
            assert endpoint is not None
            endpoint.begin(now)
            slot = number % UNDER_WAY
            under_way[slot].finish(now, 0.01 + 0.001 * (number & 7), OK)
            under_way[slot] = endpoint
        best = min(best, perf_counter() - begun)
    return best / decisions * 1e6


def rows() -> dict[str, list[float]]:
    """µs by policy, in the order of `COUNTS`; the last row is the default policy with a zone preferred."""
    found = {policy: [one(policy, count) for count in COUNTS] for policy in POLICIES}
    found["p2c_ewma, in zones"] = [one("p2c_ewma", count, "a") for count in COUNTS]
    return found


def table() -> str:
    """Both builds side by side, as text."""
    found: dict[str, dict[str, list[float]]] = {}
    shards = []
    for build, result in run_in_both("loadtest.proxy.micro"):
        found[build] = result["rows"]
        shards.append(placement.table(result["shards"], build))
    lines = ["µs a decision (choose, announce, tell the outcome)", ""]
    lines.append(f"{'policy':<20}" + "".join(f"{kind} at {count}".rjust(20) for kind in found for count in COUNTS))
    for name in next(iter(found.values())):
        lines.append(f"{name:<20}" + "".join(f"{value:.2f}".rjust(20) for kind in found.values() for value in kind[name]))
    return "\n".join([*lines, "", *shards])


def main() -> int:
    """``python -m loadtest micro``."""
    print(table())
    return 0


def inside() -> None:
    """Measure the build in the current directory and print JSON for `table`."""
    print(json.dumps({"file": str(measured.__file__), "rows": rows(), "shards": placement.rows()}))
