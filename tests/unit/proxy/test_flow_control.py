"""Receive windows follow the path and stay within their budget."""

import pytest

from agent.core.http.flow_control import BULK_WINDOW, INITIAL_WINDOW, PathEstimate, ReceiveWindow, WindowBudget


def download(budget, round_trip_s, bytes_per_s, now=0.0, round_trips=12):
    """A stream's window after a transfer that the window and the path's bandwidth limit."""
    path = PathEstimate(budget)
    path.round_trip_s = round_trip_s
    window = ReceiveWindow(path, 1, INITIAL_WINDOW, now)
    for _ in range(round_trips):
        began = now
        for _ in range(window.size // 16_384):
            now += 16_384 / bytes_per_s
            window.consume(16_384, now)
        now = max(now, began + round_trip_s)
    return window


@pytest.mark.parametrize(("round_trip_s", "bytes_per_s"), [(0.06, 100e6), (0.06, 5e6), (0.2, 20e6), (0.0002, 500e6)])
def test_window_covers_the_bandwidth_delay_product(round_trip_s, bytes_per_s):
    product = round_trip_s * bytes_per_s
    assert product <= download(WindowBudget(), round_trip_s, bytes_per_s).size <= max(9 * product, 8 * BULK_WINDOW)


def test_slow_stream_keeps_the_initial_window():
    assert download(WindowBudget(), 0.001, 10_000).size == INITIAL_WINDOW


def test_streams_share_the_budget_and_return_it():
    budget = WindowBudget()
    windows = [download(budget, 0.06, 1e9, round_trips=4) for _ in range(100)]
    assert budget.granted == sum(window.size - INITIAL_WINDOW for window in windows) <= budget.limit
    assert windows[25].size >= BULK_WINDOW
    assert download(budget, 0.06, 100e6, now=60.0).size >= 6e6, "idle streams gave their credit up"
    for window in list(budget.holders):
        window.release()
    assert budget.granted == 0


def test_no_window_grows_while_memory_is_short():
    budget = WindowBudget()
    budget.exhausted = True
    assert download(budget, 0.06, 100e6).size == INITIAL_WINDOW
