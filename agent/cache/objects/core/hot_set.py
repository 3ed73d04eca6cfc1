"""Merges the agents' hot key reports into a fleet-wide hot set."""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

COOLS_BELOW: Final = 0.5
"""A key stays hot until its rate falls below this fraction of the threshold."""


class FleetKey(NamedTuple):
    """A key, its fleet-wide requests per second, and the number of agents that reported it.

    The rate is a lower bound, because agents report only their hottest keys.
    """

    key: bytes
    rate: float
    agents: int


def merged(reports: Iterable[Mapping[bytes, float]]) -> list[FleetKey]:
    """Sum the agents' rates by key, hottest first."""
    rates: dict[bytes, float] = {}
    agents: dict[bytes, int] = {}
    for report in reports:
        for key, rate in report.items():
            rates[key] = rates.get(key, 0.0) + rate
            agents[key] = agents.get(key, 0) + 1
    found = [FleetKey(key, rate, agents[key]) for key, rate in rates.items()]
    found.sort(key=lambda one: (-one.rate, one.key))
    return found


class HotSet:
    """The hot keys, with hysteresis. `rate` is the fleet-wide threshold in requests per second, and `keys_max` the size limit."""

    def __init__(self, rate: float, keys_max: int) -> None:
        self.rate = rate
        self.keys_max = keys_max
        self.keys: dict[bytes, FleetKey] = {}
        """The hottest first."""

    def update(self, fleet: Iterable[FleetKey]) -> tuple[list[bytes], list[bytes]]:
        """Apply the output of `merged`, and return the keys that became hot and those that cooled."""
        keys: dict[bytes, FleetKey] = {}
        for one in fleet:
            if len(keys) >= self.keys_max:
                break
            if one.rate >= (self.rate * COOLS_BELOW if one.key in self.keys else self.rate):
                keys[one.key] = one
        added = [key for key in keys if key not in self.keys]
        removed = [key for key in self.keys if key not in keys]
        self.keys = keys
        return added, removed

    def __contains__(self, key: bytes) -> bool:
        return key in self.keys


def spread(key: bytes, copies: int, share: float) -> bytes:
    """Return the name of one of a hot key's copies. Copy 0 is the key itself.

    `share` is a per-agent constant in [0, 1], so an agent always uses the same copy. Copies hash to different Redis Cluster slots, and thus
    nodes.
    """
    number = min(int(share * copies), copies - 1)
    return key if number == 0 else key + b"\0hot%d" % number
