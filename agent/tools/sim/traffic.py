"""Recorded and synthetic per-minute traffic traces."""

from collections.abc import Callable
from datetime import UTC, datetime
from math import pi, sin
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from agent.fleet.coordinator.timeseries.points import sampling_interval
from agent.fleet.coordinator.timeseries.reader import INFER, Options, read_series
from agent.fleet.coordinator.timeseries.table import BYTES_MAX
from agent.fleet.coordinator.timeseries.times import iso

DAY: Final = 1_440
LENGTH_MAX: Final = 2_000_000
"""Maximum trace length in minutes, nearly four years."""


class Trace(NamedTuple):
    """Request counts per minute. `start` is the first minute's Unix time / 60."""

    requests: list[float]
    start: int
    interval: int = 1
    """Minutes between the recorded samples."""

    def day(self, date: str) -> int:
        """Return the index of a UTC date's first minute (``1998-06-26``). Raises ValueError if it is not in the trace."""
        index = int(datetime.fromisoformat(date).replace(tzinfo=UTC).timestamp() // 60) - self.start
        if not 0 <= index <= len(self.requests):
            raise ValueError(f"found {date}, expected a day from {self.date(0)} to {self.date(len(self.requests) - 1)}")
        return index

    def date(self, place: int) -> str:
        return datetime.fromtimestamp((self.start + place) * 60, UTC).date().isoformat()


def read(path: Path, options: Options = INFER) -> Trace:
    """Read requests per minute from a CSV export. Finer samples are averaged, and a gap repeats the last value.

    Raises OSError, or ValueError with the line.
    """
    with path.open("rb") as file:
        series = read_series(file.read(BYTES_MAX + 1), str(path), options, counts=True)
    minutes: dict[int, list[float]] = {}
    previous = None
    for at, value in sorted(point for points in series.values() for point in points):
        if at == previous:
            raise ValueError(f"{path}: found several values for {iso(at)}, expected one series with one value per time")
        minutes.setdefault(int(at // 60), []).append(value)
        previous = at
    start = min(minutes)
    if max(minutes) - start >= LENGTH_MAX:
        raise ValueError(f"{path}: found {iso(start * 60)} to {iso(max(minutes) * 60)}, expected at most {LENGTH_MAX:,} minutes")
    requests: list[float] = []
    for minute, values in minutes.items():
        requests.extend(requests[-1:] * (minute - start - len(requests)))
        requests.append(sum(values) / len(values))
    return Trace(requests, start, int(sampling_interval(minutes)) or 1)


def spikes(days: int, seed: int, busy: float = 12_000.0, times: float = 5.0) -> Trace:
    """A `calm` trace with a random spike every few hours, which multiplies the load by `times` for 20 minutes."""
    random = Random(seed)
    found = calm(days, seed, busy).requests
    at = random.randrange(120, 360)
    while at + 30 < len(found):
        found[at : at + 20] = [value * times for value in found[at : at + 20]]
        at += random.randrange(120, 360)
    return Trace(found, 0)


def calm(days: int, seed: int, busy: float = 12_000.0) -> Trace:
    """A regular daily cycle with slight noise, whose trough is half its peak."""
    random = Random(seed)
    return Trace([busy * (1 + sin(2 * pi * minute / DAY) / 3) * random.gauss(1, 0.02) for minute in range(days * DAY)], 0)


GENERATORS: Final[dict[str, Callable[[int, int], Trace]]] = {"spikes": spikes, "calm": calm}
