"""Replay a trace with regional skew through the rules that place objects in regions, and count reads and copies from L3.

The trace is the `flights` table of nycflights13 (Hadley Wickham, CC0) as a CSV file. It is no cache trace, but its times, keys and
regions are real: an aircraft is a key, and each of the three airports a region. A departure reads its aircraft's record at the airport.
"""

import argparse
import csv
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Literal, NamedTuple

from agent.cache.objects.core.demand import Demand
from agent.cache.objects.reading import PROMOTE_AFTER
from loadtest.harness.data_sets import require

Rule = Literal["fixed", "learned", "everywhere"]
RULES: tuple[Rule, ...] = ("fixed", "learned", "everywhere")
WRITE_SHARES = (1.0, 0.1, 0.01)


class Departure(NamedTuple):
    time: tuple[int, ...]
    aircraft: str
    airport: str


@dataclass
class Copies:
    """What one region has of one key. Nothing expires or is evicted."""

    in_l2: bool = False
    in_l1: set[int] = field(default_factory=set)
    reads_by_agent: Counter[int] = field(default_factory=Counter)
    demand: Demand | None = None


class Region:
    def __init__(self, rule: Rule) -> None:
        self.remote_reads = 0
        self.fetches = 0
        self._rule = rule
        self._keys: dict[str, Copies] = defaultdict(Copies)

    def read(self, key: str, agent: int) -> None:
        copies = self._keys[key]
        if not copies.in_l2 and agent not in copies.in_l1:
            self.remote_reads += 1
            copies.reads_by_agent[agent] += 1
            copies.demand = (copies.demand or Demand()).after_miss()
            reads = copies.demand.reads if self._rule == "learned" else copies.reads_by_agent[agent]
            copies.in_l2 = reads >= PROMOTE_AFTER
        copies.in_l1.add(agent)

    def on_remote_write(self, key: str) -> None:
        copies = self._keys[key]
        copies.in_l1.clear()
        copies.in_l2 = self._rule == "everywhere"
        if self._rule == "learned" and copies.demand is not None:
            copies.demand = copies.demand.after_write()
            copies.in_l2 = copies.demand.wants_last_write
        self.fetches += copies.in_l2


def departures(path: Path) -> Iterator[Departure]:
    with require(path).open(newline="") as file:
        for row in csv.DictReader(file):
            if row["tailnum"] not in ("", "NA"):
                time = tuple(int(row[name]) for name in ("month", "day", "sched_dep_time"))
                yield Departure(time, row["tailnum"], row["origin"])


def replay(trace: list[Departure], rule: Rule, write_share: float, agents: int) -> tuple[int, int]:
    """A further region writes the record after `write_share` of the departures. Returns the reads from L3, and the fetches."""
    regions = {airport: Region(rule) for airport in {departure.airport for departure in trace}}
    random = Random(0)
    for departure in trace:
        regions[departure.airport].read(departure.aircraft, random.randrange(agents))
        if random.random() < write_share:
            for region in regions.values():
                region.on_remote_write(departure.aircraft)
    return sum(region.remote_reads for region in regions.values()), sum(region.fetches for region in regions.values())


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.objects.placement", description=__doc__)
    parser.add_argument("trace", type=Path, help="flights.csv")
    parser.add_argument("--agents", type=int, default=10, help="in each region; a read goes to a random one (default: 10)")
    options = parser.parse_args(arguments)
    trace = sorted(departures(options.trace))
    print(f"{len(trace):,} reads. Each cell: reads from L3, and all values that cross regions, per 100 reads.\n")
    print(f"| Writes per 100 reads | {' | '.join(RULES)} |\n|---|---|---|---|")
    for write_share in WRITE_SHARES:
        cells = []
        for rule in RULES:
            remote_reads, fetches = replay(trace, rule, write_share, options.agents)
            cells.append(f"{100 * remote_reads / len(trace):.1f}, {100 * (remote_reads + fetches) / len(trace):.1f}")
        print(f"| {100 * write_share:g} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
