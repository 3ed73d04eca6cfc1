"""Merges the agents' hot key reports into a fleet-wide hot set."""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

COOLS_BELOW: Final = 0.5
"""A key stays hot until it is asked for less than this share of the rate at which it became so."""


class FleetKey(NamedTuple):
    """A key, how often the fleet asks for it a second, and how many agents said so. The rate is too low by what agents to whom it is
    none of the hottest have of it."""

    key: bytes
    rate: float
    agents: int


def merged(reports: Iterable[Mapping[bytes, float]]) -> list[FleetKey]:
    """What the agents' reports (key → rate) come to together, the hottest first."""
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
    """Which keys are hot now, without those at the edge going in and out. rate: a second, in the fleet; keys_max: so many at most."""

    def __init__(self, rate: float, keys_max: int) -> None:
        self.rate = rate
        self.keys_max = keys_max
        self.keys: dict[bytes, FleetKey] = {}
        """The hottest first."""

    def update(self, fleet: Iterable[FleetKey]) -> tuple[list[bytes], list[bytes]]:
        """What became hot and what is hot no longer. fleet: the hottest first, as `merged` has it."""
        keys: dict[bytes, FleetKey] = {}
        for one in fleet:
            if len(keys) >= self.keys_max:
                break
            if one.rate >= (self.rate * COOLS_BELOW if one.key in self.keys else self.rate):
                keys[one.key] = one
        came = [key for key in keys if key not in self.keys]
        went = [key for key in self.keys if key not in keys]
        self.keys = keys
        return came, went

    def __contains__(self, key: bytes) -> bool:
        return key in self.keys


def spread(key: bytes, copies: int, share: float) -> bytes:
    """The name of one of a hot key's copies. share: from 0 to 1, this agent's own, so that it asks the same copy again and again. Copies
    lie in other slots, and so on other nodes, of a Redis Cluster; copy 0 is the key itself."""
    number = min(int(share * copies), copies - 1)
    return key if number == 0 else key + b"\0hot%d" % number
