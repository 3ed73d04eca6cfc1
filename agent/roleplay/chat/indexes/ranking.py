"""Finds the memories with the highest or lowest recall score in the index, without reading the others.

The score changes with time, so no index can be ordered by it. The threshold algorithm reads the orders by importance and by time to the
same depth, until no unread memory can beat the results.
"""

import heapq
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from agent.documents.interface import terms
from agent.documents.interface.scans import Reader
from agent.roleplay.chat.indexes.memory_model import PAIR, Memory, ranking_name, score


class Rank(NamedTuple):
    score: float
    time: float
    document: str


@dataclass(frozen=True, slots=True)
class Ranking:
    persona: str
    user: str
    """Empty for the memories about nobody."""
    now: float
    half_life: float

    def covers(self, memory: Memory) -> bool:
        return self.user == (memory.user or "")

    def score(self, memory: Memory) -> float:
        return self.score_of(memory.time, memory.importance)

    def score_of(self, time: float, importance: float) -> float:
        return float(score(importance, max(self.now - time, 0.0), self.half_life))

    def count(self, reader: Reader) -> int:
        name = ranking_name(self.persona, self.user, "time")
        return terms.count(reader, name)

    def newest_times(self, reader: Reader, count: int) -> list[float]:
        rows = terms.first_of_each(reader, [ranking_name(self.persona, self.user, "time")], count, descending=True)
        return [PAIR.unpack(key)[0] for _, key, _ in rows]

    def select(self, reader: Reader, count: int, *, lowest: bool = False, before: float = inf) -> list[Rank]:
        """The `count` memories with the highest or lowest scores, of those older than `before`."""
        by_importance = ranking_name(self.persona, self.user, "importance")
        by_time = ranking_name(self.persona, self.user, "time")
        depth = 2 * count + 16
        while True:
            ranks: dict[str, Rank] = {}
            importances: list[float] = []
            times: list[float] = []
            for is_by_time, key, document in terms.first_of_each(reader, [by_importance, by_time], depth, descending=not lowest):
                if is_by_time:
                    time, importance = PAIR.unpack(key)
                    times.append(time)
                else:
                    importance, time = PAIR.unpack(key)
                    importances.append(importance)
                if time < before and document not in ranks:
                    ranks[document] = Rank(self.score_of(time, importance), time, document)
            found = heapq.nsmallest(count, ranks.values()) if lowest else heapq.nlargest(count, ranks.values())
            if len(importances) < depth:
                return found  # every memory has been read
            # No unread memory can beat one that has the last values of both orders.
            if lowest:
                threshold = self.score_of(max(times), max(importances))
                is_final = len(found) == count and found[-1].score <= threshold
            else:
                threshold = self.score_of(min(times), min(importances))
                is_final = len(found) == count and found[-1].score >= threshold
            if is_final:
                return found
            depth *= 4
