"""The metrics and admin API of all registered features, for generated docs and tests. A running agent does not import this."""

from typing import Final

from agent.admin.metric_definitions import definitions
from agent.admin.openapi import build_document
from agent.app.registry import FEATURES
from agent.framework.metrics import COUNTER, GAUGE, HISTOGRAM, INFO

CATALOGUE: Final = definitions(FEATURES)
"""Every metric that an agent can export."""
DOCUMENT: Final = build_document(FEATURES)
"""The OpenAPI document of the admin API."""

PROCESS: Final[dict[str, tuple[str, str]]] = {
    "process_virtual_memory_bytes": (GAUGE, "Virtual memory"),
    "process_resident_memory_bytes": (GAUGE, "Resident memory"),
    "process_start_time_seconds": (GAUGE, "Start, in seconds since 1970"),
    "process_cpu_seconds": (COUNTER, "CPU time, user and system"),
    "process_open_fds": (GAUGE, "Open file descriptors"),
    "process_max_fds": (GAUGE, "Limit on open file descriptors"),
}
"""What prometheus_client tells of the process (Linux)."""

_SUFFIXES: Final = {COUNTER: ("_total",), GAUGE: ("",), HISTOGRAM: ("_bucket", "_count", "_sum"), INFO: ("_info",)}


def sample_names(name: str) -> list[str]:
    """The names that a metric's samples have in the text formats."""
    kind = CATALOGUE[name][0] if name in CATALOGUE else PROCESS[name][0]
    return [name + suffix for suffix in _SUFFIXES[kind]]


_HEAD: Final = """\
# Metrics

Everything that `GET /metrics` on the admin port can say, in Prometheus' text format or, where `Accept` asks for it, in OpenMetrics.
Made by `pilotfish config metrics`; `make docs` writes it again.

Labels are bounded: services, the endpoints that exist now, code classes, outcomes, reason flags, listeners and plugins; never paths,
hosts or clients. Series of services and endpoints that are gone go with them. Plugins' and the access log's are there where those are.

| metric | type | labels | meaning |
|---|---|---|---|"""
_FOOT: Final = """
`outcome`: `pass` the cache was not asked, `hit` fresh from the store, `stale` from the store past its freshness, `revalidated`
confirmed by the upstream, `miss` not there, `bypass` not allowed to, `local` made by the agent, `shared` from another agent or a tier.
`flag`: see
[troubleshooting](../operations/troubleshooting.md).
"""


def page() -> str:
    """`docs/reference/metrics.md`."""
    lines = [_HEAD]
    for name, (kind, labels, meaning) in CATALOGUE.items():
        shown = ", ".join(f"`{label}`" for label in labels)
        lines.append(f"| {', '.join(f'`{sample}`' for sample in sample_names(name))} | {kind} | {shown} | {meaning} |")
    for name, (kind, meaning) in PROCESS.items():
        lines.append(f"| {', '.join(f'`{sample}`' for sample in sample_names(name))} | {kind} |  | {meaning} |")
    return "\n".join([*lines, _FOOT])
