"""Suppresses insignificant load updates, using hysteresis and a cluster-wide budget."""

from math import floor, log2
from typing import Final

from msgspec.structs import replace

from agent.cluster.gossip.facts import Latency, Load

CLUSTER_REPORTS_PER_S: Final = 20.0
"""Cluster-wide load report budget. A member waits members / 20 seconds between reports, and at least one second."""
JUMP_LEVELS: Final = 4
"""A change of this many levels (a factor of 2) bypasses the budget."""
HYSTERESIS: Final = 0.75
"""Fraction of a level by which a value must pass the boundary before the level changes."""
STEPS_OF_TWO: Final = 4
"""Levels per doubling. Each is 19%, finer than load balancing needs."""
LEAST: Final = {
    "cpu": 0.05,
    "memory": 0.05,
    "loop_lag": 0.002,
    "in_flight": 1.0,
    "queue": 1.0,
    "ai": 0.05,
    "network": 0.05,
    "latency": 0.001,
}
"""Values below these thresholds count as zero."""


def position_of(value: float, minimum: float) -> float:
    """Map a value to the logarithmic level scale. Values below `minimum` fall in level 0."""
    return 1.0 + STEPS_OF_TWO * log2(value / minimum) if value >= minimum else value / minimum


def value_of(level: int, minimum: float) -> float:
    """Return the level's midpoint, which is the published value."""
    return float(minimum * 2.0 ** ((level - 0.5) / STEPS_OF_TWO)) if level > 0 else 0.0


class Level:
    """One quantized metric with hysteresis."""

    __slots__ = ("least", "level")

    def __init__(self, minimum: float) -> None:
        self.least = minimum
        self.level = 0

    def move(self, value: float) -> int:
        """Update the level and return how many levels it moved."""
        position = position_of(value, self.least)
        if self.level - HYSTERESIS < position < self.level + 1.0 + HYSTERESIS:
            return 0
        before = self.level
        self.level = max(floor(position), 0)
        return abs(self.level - before)


class Damper:
    """Decides when a load change is worth reporting."""

    def __init__(self) -> None:
        self._levels: dict[str, Level] = {}
        self._moved = 0
        self._reported_at = float("-inf")

    def report(self, now: float, load: Load, members: int) -> Load | None:
        """Return the quantized load if a report is due, else None. It may be called at any rate. `members` is the cluster size."""
        moved = 0
        seen = set()
        for name, minimum, value in _quantities(load):
            seen.add(name)
            level = self._levels.get(name)
            if level is None:
                level = self._levels[name] = Level(minimum)
            moved = max(moved, level.move(value))
        for name in self._levels.keys() - seen:
            del self._levels[name]
            moved = max(moved, 1)
        self._moved = max(self._moved, moved)
        waited = now - self._reported_at
        if not self._moved or waited < 1.0:
            return None
        if self._moved < JUMP_LEVELS and waited < members / CLUSTER_REPORTS_PER_S:
            return None
        self._moved = 0
        self._reported_at = now
        return self._quantised(load)

    def _quantised(self, load: Load) -> Load:
        def at(name: str) -> float:
            level = self._levels[name]
            return round(value_of(level.level, level.least), 4)

        return replace(
            load,
            cpu=at("cpu"),
            memory=at("memory"),
            loop_lag=at("loop_lag"),
            in_flight=round(at("in_flight")),
            queue=round(at("queue")),
            ai=at("ai"),
            network=at("network"),
            latency={service: Latency(at(f"p50:{service}"), at(f"p99:{service}")) for service in load.latency},
        )


def _quantities(load: Load) -> list[tuple[str, float, float]]:
    found = [
        ("cpu", LEAST["cpu"], load.cpu),
        ("memory", LEAST["memory"], load.memory),
        ("loop_lag", LEAST["loop_lag"], load.loop_lag),
        ("in_flight", LEAST["in_flight"], float(load.in_flight)),
        ("queue", LEAST["queue"], float(load.queue)),
        ("ai", LEAST["ai"], load.ai),
        ("network", LEAST["network"], load.network),
    ]
    for service, latency in sorted(load.latency.items()):
        found.append((f"p50:{service}", LEAST["latency"], latency.p50))
        found.append((f"p99:{service}", LEAST["latency"], latency.p99))
    return found
