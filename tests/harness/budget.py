"""Scales randomized tests: `make test` runs a fixed sample, `make test-SUBSYSTEM` (PILOTFISH_TEST_SUITE=full) runs every case."""

import os
from collections.abc import Iterable

import pytest

FULL = os.environ.get("PILOTFISH_TEST_SUITE") == "full"


def examples(full: int) -> int:
    """The number of generated inputs to try: `full` in the full suite, otherwise a fifth of it, but at least five."""
    return full if FULL else min(full, max(5, full // 5))


def sampled(values: Iterable[object], quick: int = 1) -> list[object]:
    """Values of one `parametrize` argument, with all but the first `quick` marked slow."""
    return [value if index < quick else pytest.param(value, marks=pytest.mark.slow) for index, value in enumerate(values)]
