"""Agent report sections fit their limits and decode in the coordinator."""

from agent.features.control.reports import BUCKETS_MAX, SERVICES_MAX
from agent.fleet.control.core.messages import SECTION_BYTES_MAX, encode
from agent.fleet.control.core.report_delta import plain
from agent.fleet.control.core.sections import ServiceReport
from agent.fleet.coordinator.report import decode
from agent.proxy.telemetry.counters import LATENCY_BOUNDS_S


def test_the_busiest_services_fit_their_section() -> None:
    most = ServiceReport(
        requests_per_s=123.4,
        errors_per_s=12.34,
        p50_ms=12.5,
        p99_ms=2500.0,
        hit_ratio=0.123,
        in_flight=10**5,
        queue=10**5,
        endpoints=10**4,
        endpoints_up=10**4,
        requests=10**12,
        answered=10**12,
        errors=10**12,
        rejected=10**9,
        abandoned=10**9,
        dropped=10**9,
        latency=(10**11,) * 10 + (10**9,) * (len(LATENCY_BOUNDS_S) - 9),
    )
    services = plain({f"service-{number:055}": most for number in range(SERVICES_MAX)})
    assert len(encode(services)) <= SECTION_BYTES_MAX
    assert decode({"services": services}).errors == {}


def test_the_latency_histograms_fit_their_section():
    each = (10**12,) * (BUCKETS_MAX // SERVICES_MAX)
    histograms = plain({f"service-{number:055}": each for number in range(SERVICES_MAX)})
    assert len(encode(histograms)) <= SECTION_BYTES_MAX
    assert decode({"first_bytes": histograms}).errors == {}
