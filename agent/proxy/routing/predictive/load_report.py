"""The resource usage that an endpoint reports, through gossip or an ORCA response header."""

from typing import Final

HEADER: Final = b"endpoint-load-metrics"
HEADER_BYTES_MAX: Final = 1024
RESOURCES: Final = ("cpu", "memory", "network", "ai")
REPORTED: Final = ("cpu", "memory", "network", "ai", "queue", "in_flight")
_NAMES: Final = {
    b"cpu_utilization": "cpu",
    b"mem_utilization": "memory",
    b"application_utilization": "ai",
    b"named_metrics.network": "network",
    b"named_metrics.queue": "queue",
    b"named_metrics.kv_cache_usage_perc": "ai",  # vLLM
    b"named_metrics.num_requests_waiting": "queue",
}


def parse_report(value: bytes) -> dict[str, float]:
    """Read ORCA's text format, ``TEXT name=value, name=value``. Unknown and invalid entries are skipped."""
    report: dict[str, float] = {}
    if value.startswith(b"TEXT ") and len(value) <= HEADER_BYTES_MAX:
        for entry in value[5:].split(b","):
            key, _, text = entry.partition(b"=")
            name = _NAMES.get(key.strip())
            try:
                if name is not None and 0.0 <= float(text) <= 1e9:
                    report[name] = float(text)
            except ValueError:
                continue
    return report


def pressure(report: dict[str, float], required: dict[str, float] | None = None) -> float:
    """A cost factor from 1 to 2 for the most saturated resource. `required` adds a request's own needs, in percent."""
    worst = 0.0
    for name in RESOURCES:
        used = report.get(name, 0.0) + (required.get(name, 0.0) / 100.0 if required else 0.0)
        busy = 0.9 if name == "memory" else 0.7
        worst = max(worst, (used - busy) / (1.0 - busy))
    return 1.0 + min(worst, 1.0)
