"""A time series, whether it comes from a file or from live samples."""

from collections.abc import Iterable
from itertools import pairwise
from statistics import median_low

Points = list[tuple[float, float]]
"""(Unix time, value), oldest first."""


def sampling_interval(times: Iterable[float]) -> float:
    """The usual distance between sorted times, or 0 if there is only one."""
    return median_low([later - earlier for earlier, later in pairwise(times) if later > earlier] or [0.0])
