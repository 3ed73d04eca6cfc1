"""Recorded and synthetic per-minute traffic traces."""

import csv
import gzip
import re
from collections.abc import Callable
from datetime import UTC, datetime
from math import inf, pi, sin
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

DAY: Final = 1_440
LENGTH_MAX: Final = 2_000_000
"""Minutes of a trace: nearly four years."""
_THOUSANDS: Final = re.compile(r"[1-9]\d{0,2}(\.\d{3})+")


class Trace(NamedTuple):
    """requests: of each minute. start: Unix time / 60 of the first."""

    requests: list[float]
    start: int

    def day(self, date: str) -> int:
        """The minute at which a date (``1998-06-26``, UTC) begins. Raises ValueError for what is no date of the trace."""
        place = int(datetime.fromisoformat(date).replace(tzinfo=UTC).timestamp() // 60) - self.start
        if not 0 <= place <= len(self.requests):
            raise ValueError(f"found {date}, expected a day from {self.date(0)} to {self.date(len(self.requests) - 1)}")
        return place

    def date(self, place: int) -> str:
        return datetime.fromtimestamp((self.start + place) * 60, UTC).date().isoformat()


def read(path: Path) -> Trace:
    """A CSV file with a head and a row a minute, also in gzip, as dashboards and spreadsheets export them: the first column that is a time
    (``1998-04-30 21:30:00``, UTC where it says no zone; or Unix time in s or ms) and the first other that is a number. Minutes that are
    missing, or have no number, had as many requests as the one before. Raises OSError, or ValueError with the line."""
    data = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
    lines = data.decode("utf-8-sig").splitlines()
    separator = max(",;\t", key=lines[0].count) if lines else ","
    requests: list[float] = []
    start = 0
    time, count = -1, None
    for number, row in enumerate(csv.reader(lines[1:], delimiter=separator), 2):
        if not any(cell.strip() for cell in row):
            continue
        try:
            if separator == ";" and any(map(_THOUSANDS.fullmatch, row)):
                raise ValueError  # 12.345 is twelve thousand where such files are made
            time = _column(row, _minute) or 0 if time < 0 else time
            count = _column(row, _count, time) if count is None else count
            minute = _minute(row[time])
            value = None if count is None or count >= len(row) else _count(row[count])
        except (ValueError, IndexError):
            found = separator.join(row)[:60]
            raise ValueError(f"{path}:{number}: found {found!r}, expected a time and a count: 1998-04-30 21:30:00,2") from None
        if value is None:
            continue
        start = start if requests else minute
        if not len(requests) <= minute - start < LENGTH_MAX:
            raise ValueError(f"{path}:{number}: found {row[time]}, expected a minute after the one before")
        requests.extend([requests[-1]] * (minute - start - len(requests)) if requests else [])
        requests.append(value)
    if not requests:
        raise ValueError(f"{path}: no rows")
    return Trace(requests, start)


def _column(row: list[str], read_as: Callable[[str], float | None], besides: int | None = None) -> int | None:
    """The first that can be read so; None where nothing is in any. Raises ValueError."""
    error = None
    for at, cell in enumerate(row):
        try:
            if at != besides and read_as(cell) is not None:
                return at
        except ValueError as found:
            error = found
    if error is not None:
        raise error
    return None


def _minute(cell: str) -> int:
    """Unix time / 60. Raises ValueError."""
    text = cell.strip()
    if len(text) < 9:
        raise ValueError
    if text.isdigit():
        return int(text) // (60 if len(text) < 12 else 60_000)
    found = datetime.fromisoformat(text)
    return int((found if found.tzinfo else found.replace(tzinfo=UTC)).timestamp() // 60)


def _count(cell: str) -> float | None:
    """None where nothing was measured. Raises ValueError."""
    if cell.strip().lower() in ("", "nan", "null"):
        return None
    value = float(cell)
    if not 0 <= value < inf:
        raise ValueError
    return value


def spikes(days: int, seed: int, busy: float = 12_000.0, times: float = 5.0) -> Trace:
    """Calm days, and every few hours, at no time that could be known, `times` the load from one minute to the next, for 20 minutes."""
    random = Random(seed)
    found = calm(days, seed, busy).requests
    at = random.randrange(120, 360)
    while at + 30 < len(found):
        found[at : at + 20] = [value * times for value in found[at : at + 20]]
        at += random.randrange(120, 360)
    return Trace(found, 0)


def calm(days: int, seed: int, busy: float = 12_000.0) -> Trace:
    """A day like the other: half as much in the night as at noon, and a little noise."""
    random = Random(seed)
    return Trace([busy * (1 + sin(2 * pi * minute / DAY) / 3) * random.gauss(1, 0.02) for minute in range(days * DAY)], 0)


MADE: Final[dict[str, Callable[[int, int], Trace]]] = {"spikes": spikes, "calm": calm}
