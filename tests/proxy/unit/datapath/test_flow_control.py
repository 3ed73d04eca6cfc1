"""Receive windows follow the path and stay within their budget."""

import random
from types import SimpleNamespace
from unittest.mock import Mock

import ngh2
import pytest

from agent.proxy.http.config import HttpLimits
from agent.proxy.http.flow_control import BULK_WINDOW, INITIAL_WINDOW, PathEstimate, ReceiveWindow, WindowBudget
from agent.proxy.http2 import session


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


class Upload(session.Session):
    """Receives one stream from `sender`."""

    def __init__(self, round_trip_s):
        self.sender = ngh2.Connection(ngh2.Role.CLIENT)
        self.sender.initiate_connection()
        link = SimpleNamespace(write=self.sender.receive_data, is_closing=lambda: False)
        super().__init__(Mock(call_soon=lambda call: None), link, True, HttpLimits(), WindowBudget(), False)
        self.estimate.budget.limit = 4 * BULK_WINDOW
        self.estimate.round_trip_s = round_trip_s
        self.window = None
        self.sender.send_request([(b":method", b"POST"), (b":scheme", b"http"), (b":authority", b"a"), (b":path", b"/")])
        self.carry(20_000)

    def on_data(self, stream_id, data, ended):
        self.window = self.pass_on(stream_id, len(data), self.window, ended)

    def carry(self, read_bytes):
        while data := self.sender.data_to_send(read_bytes):
            self.data_received(data)
            self.flush()
            self.sender.events()

    def credit(self):
        return self.sender.stream_remote_window_size(1)


def test_whole_window_crosses_in_each_round_trip():
    """Frames that do not line up with half of the window, as gRPC's message prefix causes, must not leave credit unreturned."""
    upload, bursts = Upload(1000.0), []
    for _ in range(8):
        bursts.append(upload.credit())
        for size in (5, bursts[-1] - 5):
            upload.sender.send_data(1, bytes(size))
            upload.carry(20_000)
    assert upload.window.size > BULK_WINDOW
    assert min(bursts[-3:]) >= upload.window.size - 8


@pytest.mark.parametrize("seed", range(20))
def test_sender_keeps_credit_while_the_window_shrinks_and_grows(seed, monkeypatch):
    rng, upload, now = random.Random(seed), Upload(0.001), 0.0
    monkeypatch.setattr(session, "perf_counter", lambda: now)
    for _ in range(200):
        now += rng.choice([0, 0, 0, 0.003, 0.1])
        upload.sender.send_data(1, bytes(min(upload.credit(), rng.choice([20_000, 250_000]))))
        upload.carry(300_000)
        if rng.random() < 0.02:
            upload.window.reclaim()
        assert upload.credit() > 0
