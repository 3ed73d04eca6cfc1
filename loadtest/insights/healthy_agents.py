"""A week of all the signals of one healthy agent, from public series and synthetic look-alikes."""

import gzip
import tarfile
from collections.abc import Iterator
from itertools import accumulate, pairwise
from math import sqrt
from pathlib import Path
from random import Random

from loadtest.harness.data_sets import require
from loadtest.insights import held_out_signals, signals

DAY = 24 * signals.HOUR
WEEK_MINUTES = 7 * 24 * 60
AGENTS = 12
Episodes = list[tuple[str, list[float]]]


def _column(text: bytes) -> list[float]:
    return [float(line.rpartition(b",")[2]) for line in text.splitlines()[1:]]


def _scaled(series: list[float], samples_per_point: int, random: Random) -> list[float]:
    """Interpolated to ten seconds, with the week's peak at 60 to 92% of the limit."""
    scale, noise = random.uniform(0.6, 0.92) / max(series), random.uniform(0.001, 0.01)
    steps = [step / samples_per_point for step in range(samples_per_point)]
    return [scale * (old + (new - old) * step) + random.gauss(0, noise) for old, new in pairwise(series) for step in steps]


def _ratio(limit: float, events: int, random: Random) -> list[float]:
    """Up to 2% of events fail, and 10% for two minutes each day."""
    usual = random.uniform(0, 0.02)
    rates = (0.1 if now % DAY > DAY - 12 else usual for now in range(7 * DAY))
    shares = (max(random.gauss(rate, sqrt(rate / events)), 0) / limit for rate in rates)
    return list(accumulate(shares, lambda old, new: 0.85 * old + 0.15 * new))


def weeks(data: Path, held_out: bool) -> Iterator[Episodes]:
    """Held-out agents use the later half of each public series. Memory, queue and disk restart daily with a new look-alike."""
    with tarfile.open(require(data / "nab-half.tar.xz")) as archive:
        cpus = [_column(file.read()) for member in archive if "cpu_utilization" in member.name and (file := archive.extractfile(member))]
    traffic = _column(gzip.decompress((require(data / "worldcup98-per-minute.csv.gz")).read_bytes()))
    random = Random(held_out_signals.SEED if held_out else 1)

    def week(series: list[float], minutes: int) -> list[float]:
        half, points = len(series) // 2, WEEK_MINUTES // minutes
        start = half * held_out + random.randint(0, half - points)
        return _scaled(series[start : start + points], 6 * minutes, random)

    def days(name: str, shapes: tuple[str, ...]) -> Episodes:
        chosen = random.choices(shapes, k=7)
        return [(name, (held_out_signals if shape in held_out_signals.HARMLESS else signals).harmless(shape, random)) for shape in chosen]

    for agent in range(AGENTS):
        yield [
            *days("memory", signals.HARMLESS + held_out_signals.HARMLESS * held_out),
            *days("queue", ("bursts", "daily peak")),
            *days("disk", ("log rotation",)),
            ("descriptors", week(traffic, 1)),
            ("pool", week(traffic, 1)),
            ("cpu_throttling", week(cpus[agent % len(cpus)], 5)),
            ("errors", _ratio(0.25, 500, random)),
            ("link_loss", _ratio(0.3, 33, random)),
        ]
