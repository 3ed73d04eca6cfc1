"""Selects the cheapest mix of instance pools that carries the load within the spot limit."""

from collections.abc import Sequence
from math import floor

from msgspec import Struct

from agent.fleet.coordinator.scaling.core.policy import Pool
from agent.fleet.coordinator.scaling.core.targets import ROUNDING, round_up


class Mix(Struct, frozen=True):
    """Replica counts by pool, with their total hourly price.

    `capacity` is in replicas of the first pool, and `short` is demand beyond the pools' limits. `spot` is the preemptible fraction, and
    `preemptions_per_hour` the expected preemptions per hour.
    """

    replicas: dict[str, int]
    price_hour: float
    capacity: float
    short: float
    spot: float
    preemptions_per_hour: float


def mix(need: int, pools: Sequence[Pool], spot_share: float) -> Mix:
    """Choose pools with the capacity of `need` replicas of the first pool.

    Spot pools are used up to their limit, cheapest per unit of capacity first, then on-demand pools. Each takes whole replicas, and the
    remainder goes to the pool that covers it most cheaply.
    """
    counts = dict.fromkeys((pool.name for pool in pools), 0)
    by_price = sorted(pools, key=lambda pool: (pool.price_hour / pool.capacity, pool.name))
    on_demand = [pool for pool in by_price if not pool.spot]
    on_demand_price = on_demand[0].price_hour / on_demand[0].capacity if on_demand else float("inf")
    remaining = float(need)
    spot_left = need * spot_share
    for pool in by_price:
        if pool.spot and pool.price_hour / pool.capacity < on_demand_price:
            counts[pool.name] = min(floor(spot_left / pool.capacity + ROUNDING), pool.max_replicas)
            remaining -= counts[pool.name] * pool.capacity
            spot_left -= counts[pool.name] * pool.capacity
    for pool in on_demand or by_price:
        room = pool.max_replicas - counts[pool.name]
        count = max(min(floor(remaining / pool.capacity + ROUNDING), room), 0)
        counts[pool.name] += count
        remaining -= count * pool.capacity
    while remaining > ROUNDING:
        open_pools = [pool for pool in on_demand or by_price if counts[pool.name] < pool.max_replicas]
        if not open_pools:
            break
        last = min(open_pools, key=lambda pool: (round_up(remaining / pool.capacity) * pool.price_hour, pool.name))
        counts[last.name] += 1
        remaining -= last.capacity
    return _summed(counts, pools, max(remaining, 0.0))


def _summed(counts: dict[str, int], pools: Sequence[Pool], short: float) -> Mix:
    capacity = sum(counts[pool.name] * pool.capacity for pool in pools)
    spot = sum(counts[pool.name] * pool.capacity for pool in pools if pool.spot)
    return Mix(
        replicas=counts,
        price_hour=round(sum(counts[pool.name] * pool.price_hour for pool in pools), 6),
        capacity=capacity,
        short=short,
        spot=spot / capacity if capacity else 0.0,
        preemptions_per_hour=sum(counts[pool.name] * pool.interruptions_hour for pool in pools if pool.spot),
    )
