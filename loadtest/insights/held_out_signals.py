"""Signal shapes for the final score only. Tuning on them turns them into development data, and calls for new ones."""

from collections.abc import Iterator
from itertools import count, islice
from math import exp, sqrt
from random import Random

from loadtest.insights.signals import HOUR

SEED = 7_001
FAULTS = ("S-curve", "intermittent", "proportional GC", "random-walk queue", "leak after warm-up", "partial cleanup", "sampled error rate")
HARMLESS = ("batch jobs", "irregular GC", "mean-reverting", "S-shaped warm-up")


def fault(shape: str, random: Random) -> list[float]:
    """With the same ranges of level, onset, duration and noise as `signals.fault`."""
    base, onset, length = random.uniform(0.1, 0.6), random.randint(HOUR, 2 * HOUR), 120 * 9 ** random.random()
    period, noise, strength = random.randint(6, 40), random.uniform(0.001, 0.006), random.random()
    values, state, leaking = [base], 0.0, True
    while values[-1] < 1:
        now = len(values)
        progress, step = max(now - onset, 0) / length, (now > onset) / length
        if shape == "S-curve":  # levels off beyond the limit
            progress = (1.2 + strength) * (1 / (1 + exp(4 - 5 * progress)) - 1 / (1 + exp(4)))
        elif shape == "intermittent":
            leaking ^= random.random() < 2 / period
            progress = state = state + 2 * step * leaking
        elif shape == "random-walk queue":
            progress = state = max(state + (step or -1 / length) + random.gauss(0, (0.05 + 0.1 * strength) / sqrt(length)), 0)
        elif shape == "leak after warm-up":
            progress = 0.5 * (1 - exp(-now / (3 * period))) + 0.5 * now / length
        elif shape == "partial cleanup":
            progress += (now > onset) * strength * (now % (2 * period)) / length
        value = base + (1 - base) * progress
        if shape == "proportional GC":  # the heap grows by a share of the live data between collections
            state = 0.0 if state >= 1 else state + random.uniform(0.5, 1.5) / period
            value *= 1 - (0.1 + 0.3 * strength) * (1 - min(state, 1))
        elif shape == "sampled error rate":  # 500 to 5,000 requests per sample, smoothed as the agent does
            state = 0.85 * state + 0.15 * random.gauss(0, sqrt(value * (4 - value) / (500 * 10**strength)))
            value += state
        values.append(value + random.gauss(0, noise))
    return values


def harmless(shape: str, random: Random) -> list[float]:
    """One day from process start, peaking at 60 to 92% of the limit."""
    low, high, noise = random.uniform(0.1, 0.45), random.uniform(0.6, 0.92), random.uniform(0.001, 0.01)
    curve = list(islice(_harmless_curve(shape, random), 24 * HOUR))
    bottom, top = min(curve), max(curve)
    return [low + (high - low) * (value - bottom) / (top - bottom) + random.gauss(0, noise) for value in curve]


def _harmless_curve(shape: str, random: Random) -> Iterator[float]:
    scale, state = random.uniform(20, 240), 0.0
    for now in count():
        if shape == "batch jobs":
            yield from [0.0] * random.randint(HOUR, 4 * HOUR)
            height = random.uniform(0.7, 1)
            yield from (height * min(age / scale, 1) for age in range(int(1.5 * scale)))
        elif shape == "irregular GC":
            floor, length = random.uniform(0, 0.3), int(scale * random.uniform(0.2, 1))
            yield from (floor + (1 - floor) * age / length for age in range(length))
        elif shape == "mean-reverting":
            yield (state := state * (1 - 1 / scale) + random.gauss(0, 1))
        else:
            yield 1 / (1 + exp(4 - 2 * now / scale))
