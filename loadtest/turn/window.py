"""The results of one period of steady load."""

from collections.abc import Iterable
from math import inf
from typing import NamedTuple

from loadtest.turn.systems import OWNER
from loadtest.turn.workload import Turn


def quantile_ms(delays_s: Iterable[float], share: float) -> float:
    ordered = sorted(delays_s)
    return 1000 * ordered[min(int(share * len(ordered)), len(ordered) - 1)] if ordered else inf


class Window(NamedTuple):
    turns: list[Turn]
    """Those that began in it."""
    rate: float
    """The mean of the turns that began and that ended, per second."""
    cores: dict[str, float]
    """By kind of process, with the idle load."""
    core_waits: dict[str, float]
    """By kind of process, the seconds that its threads waited for a core in each second."""
    commit_rates: dict[str, float]
    """By database, per second, with the idle load."""

    @property
    def cpu_ms(self) -> float:
        return 1000 * sum(self.cores.values()) / self.rate

    @property
    def answered(self) -> list[Turn]:
        return [turn for turn in self.turns if not turn.is_refused]

    def first_token_ms(self, share: float) -> float:
        return quantile_ms((turn.first_delay_s for turn in self.answered), share)

    def __str__(self) -> str:
        shares = ", ".join(f"{kind} {1000 * cores / self.rate:.1f}" for kind, cores in self.cores.items())
        waits = ", ".join(f"{kind} {1000 * wait / self.rate:.1f}" for kind, wait in self.core_waits.items())
        commits = ", ".join(f"{name} {rate / self.rate:.2f}" for name, rate in self.commit_rates.items())
        parts = [
            f"{len(self.turns)} turns at {self.rate:.1f}/s, {self.cores[OWNER]:.0%} busy",
            f"{self.cpu_ms:.1f} CPU ms per turn ({shares})",
            f"commits per turn: {commits}",
            f"waits for a core, ms per turn: {waits}",
            f"first token p50 {self.first_token_ms(0.5):.0f} ms, p99 {self.first_token_ms(0.99):.0f}",
        ]
        if later := [delay for turn in self.turns for delay in turn.later_delays_s]:
            parts.append(f"later tokens p99 {quantile_ms(later, 0.99):.0f}")
        return "; ".join(parts)
