"""Local health awareness (Lifeguard, LHA-Probe): a member that misses expected responses becomes slower to suspect others."""

from agent.cluster.swim.config import SwimConfig


class Awareness:
    __slots__ = ("_hint", "_max", "_score", "level")

    def __init__(self, config: SwimConfig) -> None:
        self._max = config.awareness_max
        self._score = 0
        self._hint = 0
        self.level = 0
        """0 (healthy) to 7. The probe interval and timeout are multiplied by 1 + level."""

    def apply(self, delta: int) -> None:
        """Adjust the score after a probe or an accusation. A positive `delta` indicates poor local health."""
        self._score = min(self._max, max(0, self._score + delta))
        self.level = max(self._score, self._hint)

    def hint(self, level: int) -> None:
        """Set a minimum level, 0 to 7, from the host's own signals (event-loop lag, CPU throttling). It applies until replaced."""
        self._hint = min(self._max, max(0, level))
        self.level = max(self._score, self._hint)
