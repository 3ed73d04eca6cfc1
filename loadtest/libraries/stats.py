"""Measurements of the current process."""

import time
from collections.abc import Callable
from statistics import median

import psutil

Stats = dict[str, float]


def cpu_s(work: Callable[[], object]) -> float:
    began = time.process_time()
    work()
    return time.process_time() - began


def resident_mib() -> float:
    return psutil.Process().memory_info().rss / 2**20


def median_and_range(values: list[float]) -> str:
    return f"{median(values):.2f} ({min(values):.2f}–{max(values):.2f})"
