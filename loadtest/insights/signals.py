"""Synthetic resource signals for development, as shares of the limit, sampled every ten seconds."""

from bisect import bisect_left
from collections.abc import Callable
from itertools import accumulate
from math import exp, pi, sin
from random import Random

HOUR = 360
REGULAR_FAULTS = ("linear", "leak under GC", "accelerating", "noisy queue", "staircase")
FAULTS = (*REGULAR_FAULTS, "random jumps", "rate change", "load-dependent", "slowing", "exponential", "cleanup stops")
HARMLESS = ("GC sawtooth", "cache warm-up", "daily peak", "step", "bursts", "log rotation", "wandering", "bounded cache")


def fault(shape: str, random: Random) -> list[float]:
    """One to two normal hours, then growth over 20 minutes to 3 hours. The last value is the first at the limit."""
    base, onset, length = random.uniform(0.1, 0.6), random.randint(HOUR, 2 * HOUR), 120 * 9 ** random.random()
    period, tooth = random.randint(6, 40), random.uniform(0.05, 0.2) * (shape == "leak under GC")
    noise = random.uniform(0.01, 0.03) if shape == "noisy queue" else random.uniform(0.001, 0.006)
    jumps = list(accumulate(random.expovariate(40) for _ in range(200 * (shape == "random jumps"))))
    curves: dict[str, Callable[[float], float]] = {
        "random jumps": lambda x: bisect_left(jumps, x) / 40,
        "rate change": lambda x: max(x / 2, 1.5 * x - 0.5),
        "accelerating": lambda x: x * x,
        "staircase": lambda x: x * length // period * period / length,
        "load-dependent": lambda x: x + 0.5 * sin(4 * pi * x + period) / (4 * pi) - 0.5 * sin(period) / (4 * pi),
        "slowing": lambda x: x**0.6,
        "exponential": lambda x: (exp(3 * x) - 1) / (exp(3) - 1),
    }
    curve = curves.get(shape, lambda x: x)
    values = [base]
    while values[-1] < 1:
        growth = (1 - base - tooth) * curve(max(len(values) - onset, 0) / length)
        if shape == "cleanup stops" and len(values) < onset:
            growth = 0.4 * (1 - base) * ((len(values) - onset) % (5 * period)) / (5 * period)
        values.append(base + growth + tooth * (len(values) % period) / period + random.gauss(0, noise))
    return values


def harmless(shape: str, random: Random) -> list[float]:
    """One day from process start, peaking at 60 to 92% of the limit."""
    low, high, noise = random.uniform(0.1, 0.45), random.uniform(0.6, 0.92), random.uniform(0.001, 0.01)
    period, scale, onset = random.randint(6, 90), random.uniform(20, 240), random.randint(HOUR, 20 * HOUR)
    waves = [(random.uniform(20, 400), random.uniform(0, 2 * pi)) for _ in range(5)]
    curves: dict[str, Callable[[int], float]] = {
        "GC sawtooth": lambda t: t % period / period,
        "cache warm-up": lambda t: 1 - exp(-t / scale),
        "daily peak": lambda t: exp(-(((t - onset) / (120 + 3 * scale)) ** 2)),
        "step": lambda t: min(max(t - onset, 0) / (period / 6), 1),
        "bursts": lambda t: float((t + onset) % int(8 * scale) < period / 3),
        "log rotation": lambda t: t % (HOUR + 8 * scale) / (HOUR + 8 * scale),
        "wandering": lambda t: 0.5 + sum(sin(t / length + phase) for length, phase in waves) / 10,
        "bounded cache": lambda t: min(t / (3 * scale), 1),
    }
    return [low + (high - low) * curves[shape](t) + random.gauss(0, noise) for t in range(24 * HOUR)]
