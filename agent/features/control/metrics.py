"""Metrics of the agent's control stream."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.control.client import ControlClient

CONTROL_PREFIX: Final = "pilotfish_control_"
_DIRECTION: Final = ("direction",)
_REASON: Final = ("reason",)
METRICS: Final[MetricDefinitions] = {
    CONTROL_PREFIX + "connected": ("gauge", (), "1 while connected to the coordinator leader"),
    CONTROL_PREFIX + "lease_seconds": ("gauge", (), "Time left on this agent's ownership lease; 0 if expired"),
    CONTROL_PREFIX + "attempts": ("counter", (), "Connection attempts to coordinators"),
    CONTROL_PREFIX + "losses": ("counter", (), "Coordinator connections lost"),
    CONTROL_PREFIX + "reports": ("counter", (), "Reports that were sent"),
    CONTROL_PREFIX + "documents": (
        "counter",
        ("result",),
        "Documents from coordinators: taken (applied), failed (the subscriber raised an error)",
    ),
    CONTROL_PREFIX + "bytes": ("counter", _DIRECTION, "Bytes from (in) and to (out) coordinators"),
    CONTROL_PREFIX + "refused": (
        "counter",
        _REASON,
        "Coordinator connections closed for protocol or authentication errors: malformed, flood, keys, …",
    ),
}


def control_metrics(families: Families, control: "ControlClient") -> None:
    row = control.status_json()
    families.add(CONTROL_PREFIX + "connected", (), float(row["connected"]))
    families.add(CONTROL_PREFIX + "lease_seconds", (), row["lease_s"])
    for name in ("attempts", "losses", "reports"):
        families.add(CONTROL_PREFIX + name, (), getattr(control, name))
    for result, count in (("taken", control.documents_taken), ("failed", control.documents_failed)):
        families.add(CONTROL_PREFIX + "documents", (result,), count)
    families.add(CONTROL_PREFIX + "bytes", ("in",), control.counters.bytes_in)
    families.add(CONTROL_PREFIX + "bytes", ("out",), control.counters.bytes_out)
    for reason, count in sorted(control.counters.dropped.items()):
        families.add(CONTROL_PREFIX + "refused", (reason,), count)
