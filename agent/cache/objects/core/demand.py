"""Learns from a region's reads whether it should hold a key, and fetch it again after another region's write.

The region cannot see its hits cheaply, but it sees its misses: each one is a read from L3. A miss soon after the last fetch shows that
fetching should have gone on, so the next run of fetches is twice as long. A late miss halves it. A key that is no longer read therefore
wastes at most one run. This adapts competitive updating (Karlin and others, "Competitive snoopy caching", 1988).
"""

from typing import Final, NamedTuple

RUN_MAX: Final = 16
SOON_WRITES: Final = 2
"""A miss is soon if at most this many writes went unfetched before it."""
READS_MAX: Final = 1000


class Demand(NamedTuple):
    reads: int = 0
    """From L3, by any agent of the region."""
    run: int = 0
    """How many writes in a row are fetched after a miss."""
    writes: int = 0
    """By other regions, since the last miss. Counting stops once a miss would be late."""

    def after_miss(self) -> Demand:
        unfetched = self.writes - self.run
        if unfetched <= 0:
            run = self.run  # the miss was not caused by a write
        elif unfetched <= SOON_WRITES:
            run = min(max(2 * self.run, 1), RUN_MAX)
        else:
            run = self.run // 2
        return Demand(min(self.reads + 1, READS_MAX), run, 0)

    def after_write(self) -> Demand:
        return Demand(self.reads, self.run, min(self.writes + 1, self.run + SOON_WRITES + 1))

    @property
    def wants_last_write(self) -> bool:
        return 0 < self.writes <= self.run

    def encode(self) -> bytes:
        return b"%d %d %d" % self

    @classmethod
    def decode(cls, data: object) -> Demand | None:
        """None for a missing or malformed value."""
        words = data.split() if isinstance(data, bytes) else []
        if len(words) != len(cls._fields) or not all(word.isdigit() and len(word) < 8 for word in words):
            return None
        return cls(*map(int, words))
