"""Metrics of the agent's control stream."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.control.client import ControlClient

CONTROL_PREFIX: Final = "pilotfish_control_"
_WAY: Final = ("direction",)
_REASON: Final = ("reason",)
METRICS: Final[MetricDefinitions] = {
    CONTROL_PREFIX + "connected": ("gauge", (), "1 while a coordinator that leads hears this agent"),
    CONTROL_PREFIX + "lease_seconds": ("gauge", (), "How long this agent may serve yet what is its alone; 0: not any more"),
    CONTROL_PREFIX + "attempts": ("counter", (), "Connections to coordinators that were tried"),
    CONTROL_PREFIX + "losses": ("counter", (), "Times that the coordinator was lost"),
    CONTROL_PREFIX + "reports": ("counter", (), "Reports that were sent"),
    CONTROL_PREFIX + "documents": (
        "counter",
        ("result",),
        "Documents from coordinators: taken, failed (whoever follows the topic raised)",
    ),
    CONTROL_PREFIX + "bytes": ("counter", _WAY, "Octets from (in) and to (out) coordinators"),
    CONTROL_PREFIX + "refused": (
        "counter",
        _REASON,
        "Connections closed for what a coordinator sent or is: malformed, flood, keys, …",
    ),
}


def control_metrics(families: Families, control: "ControlClient") -> None:
    row = control.shown()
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
