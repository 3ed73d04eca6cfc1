"""Builds the Prometheus recording and alerting rules."""

import re
from collections.abc import Iterator
from typing import Any, Final

from agent.cli.monitoring.alerts import Alert, chapters
from agent.cli.monitoring.budget import BAD, COUNT, WINDOWS, Objective

UNITS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}
_TIME: Final = re.compile(r"\{(\d+)([smhd])\}")
_LATENCY: Final = "sum by (service, le) (rate(pilotfish_request_duration_seconds_bucket[{5m}]))"
_KNOWN: Final = "hit|stale|revalidated|shared"
_DEFAULT_AVAILABILITY: Final = "(0 * pilotfish:availability:ratio_30d + on() group_left() pilotfish:objective)"
_DECLARED_LATENCY: Final = (
    'label_replace(bottomk by (service) (1, max by (service, bound) (pilotfish_objective_latency_seconds)), "le", "$1", "bound", "(.*)")'
)
"""The operator's objective for a service comes first, and then the strictest one that an application has declared."""
# Emit no series without requests: 0 / 0 is NaN, which would make every average that includes it NaN.
RECORDED: Final[dict[str, str]] = {
    "pilotfish:requests:rate5m": f"sum by (service) (rate({COUNT}[{{5m}}]))",
    "pilotfish:latency:p50_5m": f"histogram_quantile(0.5, {_LATENCY}) >= 0",
    "pilotfish:latency:p99_5m": f"histogram_quantile(0.99, {_LATENCY}) >= 0",
    "pilotfish:cache:hit_ratio_5m": f'sum by (service) (rate({COUNT}{{outcome=~"{_KNOWN}"}}[{{5m}}])) '
    f'/ (sum by (service) (rate({COUNT}{{outcome=~"{_KNOWN}|miss"}}[{{5m}}])) > 0)',
    **{
        f"pilotfish:errors:ratio_{window}": f"(sum by (service) (rate({COUNT}{{{BAD}}}[{{{window}}}])) "
        f"or 0 * sum by (service) (rate({COUNT}[{{{window}}}]))) / (sum by (service) (rate({COUNT}[{{{window}}}])) > 0)"
        for window in WINDOWS
    },
    # A cheap approximation of the 30-day ratio: quiet days weigh as much as busy ones.
    "pilotfish:availability:ratio_30d": "1 - avg_over_time(pilotfish:errors:ratio_1h[{30d}])",
    "pilotfish:availability:objective": "max by (service) (pilotfish:objective:availability) "
    f"or max by (service) (pilotfish_objective_availability_ratio or {_DEFAULT_AVAILABILITY})",
    "pilotfish:latency:objective_by_bound": f"pilotfish:objective:latency or on (service) (0 * {_DECLARED_LATENCY} + 0.99)",
    "pilotfish:latency:objective": "max by (service) (pilotfish:latency:objective_by_bound)",
    # These exist only for services with a latency objective. The long windows use them, because a histogram has many series.
    "pilotfish:slow:requests_rate5m": "pilotfish:requests:rate5m and pilotfish:latency:objective",
    "pilotfish:slow:rate5m": "pilotfish:slow:requests_rate5m "
    f"- sum by (service) ({_LATENCY} and on (service, le) pilotfish:latency:objective_by_bound)",
    "pilotfish:slow:ratio_5m": "pilotfish:slow:rate5m / (pilotfish:slow:requests_rate5m > 0)",
    **{
        f"pilotfish:slow:ratio_{window}": f"sum_over_time(pilotfish:slow:rate5m[{{{window}}}]) "
        f"/ (sum_over_time(pilotfish:slow:requests_rate5m[{{{window}}}]) > 0)"
        for window in WINDOWS[1:]
    },
}


def timed(text: str, faster: float = 1.0) -> str:
    """Expand durations such as `{5m}`, divided by `faster`, and unescape doubled braces."""
    return _TIME.sub(lambda found: _duration(int(found[1]) * UNITS[found[2]] / faster), text).replace("{{", "{").replace("}}", "}")


def _duration(seconds: float) -> str:
    for unit, size in reversed(UNITS.items()):
        if seconds >= size and seconds % size == 0:
            return f"{seconds / size:.0f}{unit}"
    return f"{max(seconds * 1000, 1):.0f}ms"


def rules(objective: Objective, runbooks: str = "", faster: float = 1.0) -> dict[str, Any]:
    """Build the rules file. `runbooks` is the published URL of `docs/operations/alerts.md`. `faster` shortens durations for tests."""
    recorded = [{"record": name, "expr": timed(expr, faster)} for name, expr in RECORDED.items()]
    groups: list[dict[str, Any]] = [{"name": "pilotfish-recorded", "rules": [*_objectives(objective), *recorded]}]
    for chapter in chapters():
        alerts = [_alert(alert, runbooks, faster) for alert in chapter.alerts]
        groups.append({"name": f"pilotfish-{chapter.name}", "rules": alerts})
    if faster != 1.0:
        for group in groups:
            group["interval"] = "1s"
    return {"groups": groups}


def _objectives(objective: Objective) -> Iterator[dict[str, Any]]:
    """The chart's `monitoring.objectives` records the same series."""
    yield {"record": "pilotfish:objective", "expr": f"vector({objective.good:.6g})"}
    for service, good in objective.availability.items():
        yield {"record": "pilotfish:objective:availability", "expr": f"vector({good:.6g})", "labels": {"service": service}}
    for service, latency in objective.latency.items():
        labels = {"service": service, "le": str(latency.bound_s)}
        yield {"record": "pilotfish:objective:latency", "expr": f"vector({latency.good:.6g})", "labels": labels}


def _alert(alert: Alert, runbooks: str, faster: float) -> dict[str, Any]:
    annotations = {"summary": alert.summary, "description": f"{alert.means} {alert.do[0]}"}
    if runbooks:
        annotations["runbook_url"] = f"{runbooks}#{alert.name.lower()}"
    expr = timed(alert.expr, faster)
    return {
        "alert": alert.name,
        "expr": expr,
        "for": timed(alert.held, faster),
        "labels": {"severity": alert.severity},
        "annotations": annotations,
    }


def runbook() -> str:
    """Generate docs/operations/alerts.md."""
    lines = [
        "# Alerts and what to do",
        "",
        "Generated by `pilotfish monitoring runbook`. `pilotfish monitoring rules` prints the rules for Prometheus, with your "
        "[objectives](monitoring.md#objectives) and the address of this page (`--runbooks URL`); the chart installs them. "
        "`page`: respond immediately; `ticket`: respond during working hours.",
        "",
        "| Alert | Severity | When |",
        "|---|---|---|",
    ]
    for chapter in chapters():
        lines += [f"| [{one.name}](#{one.name.lower()}) | {one.severity} | {_plain(one.summary)} |" for one in chapter.alerts]
    for chapter in chapters():
        lines += ["", f"## {chapter.title}"]
        for one in chapter.alerts:
            lines += ["", f"### {one.name}", "", one.means, "", *(f"{number}. {step}" for number, step in enumerate(one.do, 1)), ""]
            lines += [f"Severity `{one.severity}`. It fires once this has held for {timed(one.held)}:", ""]
            lines += ["```promql", timed(one.expr), "```"]
    return "\n".join(lines) + "\n"


def _plain(summary: str) -> str:
    """Replace Prometheus templates with placeholders."""
    text = re.sub(r"\{\{ \$labels\.(\w+) \}\}", r"*\1*", summary)
    return re.sub(r"\{\{ \$value[^}]*\}\}", "…", text)
