"""The chart's coordinators have room for what `python -m loadtest full-store` measures."""

from agent.consensus.machine.config import Limits
from loadtest.consensus.full_store import chart_limit_mib

PEAK_PER_QUOTA = 4.2
"""The measured peak, as a multiple of the store's quota."""
PRESSURE_SHARE = 0.8


def test_chart_keeps_a_full_store_below_memory_pressure():
    assert PEAK_PER_QUOTA * Limits().store_bytes < PRESSURE_SHARE * chart_limit_mib() * 2**20
