"""Builds the Prometheus recording and alerting rules."""

import re
from collections.abc import Iterator
from typing import Any, Final

from agent.cli.monitoring.alerts import REQUESTS, Alert, chapters
from agent.cli.monitoring.budget import AGENTS, SERVICE, WINDOWS, Objective

UNITS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}
RUNBOOK: Final = "docs/operations/alerts.md"
_TIME: Final = re.compile(r"\{(\d+)([smhd])( in s)?\}")
_ORIGIN: Final = (
    "{{ if $labels.workload }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.workload }}: "
    "{{ else if $labels.namespace }}{{ $labels.namespace }}: {{ end }}"
)
"""Every summary begins with the namespace and the workload, as far as the alert has them."""
_COUNT: Final = "pilotfish_request_duration_seconds_count"
_NOT_RELAYED: Final = 'service!="shard_owners"'
"""A request that is relayed to its key's owner counts there."""
_FAILED: Final = (f'{_COUNT}{{code="5xx",{_NOT_RELAYED}}}', f'pilotfish_requests_failed_total{{reason!="5xx",{_NOT_RELAYED}}}')
"""Together, all of `pilotfish_requests_failed_total`."""
_CACHED: Final = "hit|stale|revalidated|shared"
_SHORT_WINDOWS: Final = ("5m", "30m", "1h")
_LONG_WINDOWS: Final = ("6h", "3d", "30d")
"""These add up recorded values, because reading every pod's series would be too slow."""
_EVALUATIONS_IN_5M: Final = "scalar(max(count_over_time(pilotfish:objective[{5m}])))"
_IS_INBOUND: Final = 'service=~"application|inbound"'
_DECLARED_LATENCY: Final = (
    f"label_replace(bottomk by ({SERVICE}) (1, max by ({SERVICE}, bound) (pilotfish_objective_latency_seconds)), "
    '"le", "$1", "bound", "(.*)")'
)


# The recording rules, in the order of their evaluation. Durations are written as `timed` expands them.


def _watched(window: str) -> str:
    """The agents whose new series can have counted nothing before the window: they were scraped then, or have started since."""
    was_scraped = f"up{{{AGENTS}}} offset {{{window}}} == 1"
    is_young = f"max_over_time(process_start_time_seconds{{{AGENTS}}}[{{{window}}}]) > time() - {{{window} in s}}"
    return f"group by (job, instance) ({was_scraped} or {is_young})"


def _increase(window: str, *selectors: str) -> str:
    """Like `increase`, but including a new series' first sample, which that function takes for the baseline."""
    parts = []
    for selector in selectors:
        first = f"(min_over_time({selector}[{{{window}}}]) unless {selector} offset {{{window}}})"
        counted = f"{first} and on (job, instance) pilotfish:agent:watched_{window}"
        parts += [f"increase({selector}[{{{window}}}])", f'label_replace({counted}, "sample", "first", "", "")']
    return f"sum by ({SERVICE}) ({' or '.join(parts)})"


def _counts() -> dict[str, str]:
    found = {}
    for window in _SHORT_WINDOWS:
        requests = f"pilotfish:requests:increase_{window}"
        found[f"pilotfish:agent:watched_{window}"] = _watched(window)
        found[requests] = _increase(window, f"{_COUNT}{{{_NOT_RELAYED}}}")
        found[f"pilotfish:failures:increase_{window}"] = f"{_increase(window, *_FAILED)} or 0 * {requests}"
    for window in _LONG_WINDOWS:
        for name in ("pilotfish:requests:increase", "pilotfish:failures:increase"):
            found[f"{name}_{window}"] = f"sum_over_time({name}_5m[{{{window}}}]) / {_EVALUATIONS_IN_5M}"
    return found


def _error_ratio(window: str) -> str:
    """There is no series without requests, rather than NaN."""
    return f"clamp_max(pilotfish:failures:increase_{window} / (pilotfish:requests:increase_{window} > 0), 1)"


def _set_by_operator(objective: str, kept_labels: str = "") -> str:
    """Give an objective to the calls to the service that it names, and to the inbound requests of the workload of that name."""
    named = f"topk by (service) (1, {objective})"
    by_service = f"0 * pilotfish:requests:increase_5m + on (service) group_left ({kept_labels}) {named}"
    as_workload = f'label_replace({named}, "workload", "$1", "service", "(.*)")'
    by_workload = f"0 * pilotfish:requests:increase_5m{{{_IS_INBOUND}}} + on (workload) group_left ({kept_labels}) {as_workload}"
    return f"({by_workload}) or on ({SERVICE}) ({by_service})"


RECORDED: Final[dict[str, str]] = {
    **_counts(),
    "pilotfish:requests:rate5m": "pilotfish:requests:increase_5m / {5m in s}",
    "pilotfish:first_byte:rate5m": f"sum by ({SERVICE}, le) (rate(pilotfish_first_byte_seconds_bucket{{{_NOT_RELAYED}}}[{{5m}}]))",
    "pilotfish:latency:p50_5m": "histogram_quantile(0.5, pilotfish:first_byte:rate5m) >= 0",
    "pilotfish:latency:p99_5m": "histogram_quantile(0.99, pilotfish:first_byte:rate5m) >= 0",
    "pilotfish:cache:hit_ratio_5m": f'sum by ({SERVICE}) (rate({_COUNT}{{outcome=~"{_CACHED}"}}[{{5m}}])) '
    f'/ (sum by ({SERVICE}) (rate({_COUNT}{{outcome=~"{_CACHED}|miss"}}[{{5m}}])) > 0)',
    **{f"pilotfish:errors:ratio_{window}": _error_ratio(window) for window in WINDOWS},
    "pilotfish:availability:ratio_30d": f"1 - {_error_ratio('30d')}",
    # Prometheus keeps 15 days by default, and records nothing while it is stopped.
    "pilotfish:history:days_30d": f"count_over_time(pilotfish:objective[{{30d}}]) / {_EVALUATIONS_IN_5M} / (24 * 12)",
    # The operator's objective comes first, and then the strictest one that the workload has declared.
    "pilotfish:availability:objective": f"{_set_by_operator('pilotfish:objective:availability')} or max by ({SERVICE}) "
    "(pilotfish_objective_availability_ratio or (0 * pilotfish:requests:increase_5m + on () group_left () pilotfish:objective))",
    "pilotfish:latency:objective_by_bound": f"{_set_by_operator('pilotfish:objective:latency', 'le')} "
    f"or on ({SERVICE}) (0 * {_DECLARED_LATENCY} + 0.99)",
    "pilotfish:latency:objective": f"max by ({SERVICE}) (pilotfish:latency:objective_by_bound)",
    # These exist only for services with a latency objective. The long windows use them, because a histogram has many series.
    "pilotfish:slow:requests_rate5m": f'sum by ({SERVICE}) (pilotfish:first_byte:rate5m{{le="+Inf"}}) and pilotfish:latency:objective',
    "pilotfish:slow:rate5m": "pilotfish:slow:requests_rate5m "
    f"- sum by ({SERVICE}) (pilotfish:first_byte:rate5m and on ({SERVICE}, le) pilotfish:latency:objective_by_bound)",
    "pilotfish:slow:ratio_5m": "pilotfish:slow:rate5m / (pilotfish:slow:requests_rate5m > 0)",
    **{
        f"pilotfish:slow:ratio_{window}": f"sum_over_time(pilotfish:slow:rate5m[{{{window}}}]) "
        f"/ (sum_over_time(pilotfish:slow:requests_rate5m[{{{window}}}]) > 0)"
        for window in WINDOWS[1:]
    },
}


def timed(text: str, faster: float = 1.0) -> str:
    """Expand durations such as `{5m}`, or `{5m in s}` for a number of seconds, divided by `faster`. Unescape doubled braces."""

    def expand(found: re.Match[str]) -> str:
        seconds = int(found[1]) * UNITS[found[2]] / faster
        return f"{seconds:g}" if found[3] else _duration(seconds)

    return _TIME.sub(expand, text).replace("{{", "{").replace("}}", "}")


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
    annotations = {
        "summary": _ORIGIN + alert.summary,
        "description": " ".join([alert.means, *alert.do]),
        "runbook_url": f"{runbooks or RUNBOOK}#{alert.name.lower()}",
    }
    return {
        "alert": alert.name,
        "expr": timed(alert.expr, faster),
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
        "Each rule has the alert's expression, which must hold for the time shown. "
        "`page`: respond immediately; `ticket`: respond during working hours. Each summary begins with the namespace and workload.",
    ]
    first_with_steps: dict[tuple[str, ...], str] = {}
    for chapter in chapters():
        lines += ["", f"## {chapter.title}"]
        for alert in chapter.alerts:
            first = first_with_steps.setdefault(alert.do, alert.name)
            lines += ["", f"### {alert.name}", "", f"**{_plain(alert.summary)}** (`{alert.severity}` after {timed(alert.held)})", ""]
            lines += [alert.means, ""]
            if first == alert.name:
                lines += [f"{number}. {step}" for number, step in enumerate(alert.do, 1)]
            else:
                lines += [f"Follow the steps of [{first}](#{first.lower()})."]
    return "\n".join(lines) + "\n"


def _plain(summary: str) -> str:
    """Replace Prometheus templates with placeholders."""
    text = re.sub(r"\{\{ \$labels\.(\w+) \}\}", r"_\1_", summary.replace(REQUESTS, "Requests to _service_"))
    return re.sub(r"\{\{ \$value[^}]*\}\}", "…", text)
