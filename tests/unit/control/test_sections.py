"""Agent report sections fit their limits and decode in the coordinator."""

from agent.core.control.messages import SECTION_BYTES_MAX, encode
from agent.core.control.report_delta import plain
from agent.core.control.sections import ServiceReport, misread
from agent.features.control.reports import SERVICES_MAX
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
        latency=(10**11,) * (len(LATENCY_BOUNDS_S) + 1),
    )
    services = plain({f"service-{number:055}": most for number in range(SERVICES_MAX)})
    assert len(encode(services)) <= SECTION_BYTES_MAX
    assert misread({"services": services}) == {}
