"""What the users have experienced in a period."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, fields
from statistics import median

from loadtest.turn.window import quantile_ms
from loadtest.turn.workload import REPLY_TOKENS, Turn


@dataclass
class Tally:
    """Counts the turns that have ended. The tallies of several load generators can be added."""

    turns: int = 0
    failures: Counter[str] = field(default_factory=Counter)
    """The turns that were not acknowledged, or whose replies did not arrive whole, by cause."""
    lacking_recall: int = 0
    """The other turns whose prompts lacked the lore, or the message that the user had asked about."""
    first_delays_s: list[float] = field(default_factory=list)
    quoted_bytes: list[int] = field(default_factory=list)
    frames: list[int] = field(default_factory=list)
    """For each reply that was watched over a WebSocket."""

    @classmethod
    def of(cls, turns: Iterable[Turn]) -> Tally:
        tally = cls()
        for turn in turns:
            tally.turns += 1
            if not turn.is_whole or not turn.is_stored:
                tally.failures[turn.error or "the reply broke off"] += 1
                continue
            tally.lacking_recall += turn.lacks_lore or not turn.has_subject
            tally.first_delays_s.append(turn.first_delay_s)
            tally.quoted_bytes.append(turn.quoted_bytes)
            if turn.frames:
                tally.frames.append(turn.frames)
        return tally

    def __add__(self, other: Tally) -> Tally:
        return Tally(*(getattr(self, one.name) + getattr(other, one.name) for one in fields(self)))

    def __str__(self) -> str:
        lines = [f"{self.turns:,} turns, {self.failures.total()} failed, {self.lacking_recall} lacked recall"]
        lines += (f"  {count} x {cause}" for cause, count in self.failures.most_common())
        if delays_s := self.first_delays_s:
            p50, p99, longest = (quantile_ms(delays_s, share) for share in (0.5, 0.99, 1))
            lines.append(f"first token: p50 {p50:.0f} ms, p99 {p99:.0f} ms, longest {longest:.0f} ms")
            lines.append(f"recalled bytes: {median(self.quoted_bytes):.0f} at the median")
        if self.frames:
            lines.append(f"tokens per frame to a watcher: {REPLY_TOKENS * len(self.frames) / sum(self.frames):.2f}")
        return "\n".join(lines)
