"""The latencies that an agent gossips about its services."""

from agent.proxy.load import SAMPLES_MIN, LatencyWindow
from agent.proxy.telemetry.counters import Series, ServiceCounters


def test_the_window_may_begin_before_a_services_first_request():
    window, counters = LatencyWindow(), ServiceCounters("web")
    window.read(counters)
    assert window.latency() == (None, 0)
    series = counters.table[0] = Series()
    for _ in range(SAMPLES_MIN):
        series.record(0.2)
    window.read(counters)
    latency, count = window.latency()
    assert latency is not None and count == SAMPLES_MIN
