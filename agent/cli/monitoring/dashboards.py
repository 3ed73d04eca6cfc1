"""Dashboards for Grafana, each a few rows of panels."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, NamedTuple

SCHEMA_VERSION: Final = 39
"""The dashboard schema of Grafana 10 and later."""
WIDTH: Final = 24
HEIGHT: Final = 8
STAT_HEIGHT: Final = 4
SOURCE: Final = {"type": "prometheus", "uid": "${source}"}
REQUESTS: Final = "pilotfish_request_duration_seconds"
MIN_STEP: Final = "1m"
"""Prometheus's default scrape interval. Grafana assumes 15 s, and its `$__rate_interval` would then hold only one sample."""
PLAIN: Final = "text"
"""Grafana's colour for a value that is neither good nor bad."""


class Threshold(NamedTuple):
    """A tile's colour from this value upwards. None stands for minus infinity."""

    value: float | None
    color: str


@dataclass(frozen=True, slots=True)
class Panel:
    """`queries` holds (PromQL, legend) pairs. `unit` is a Grafana unit ID."""

    title: str
    queries: tuple[tuple[str, str], ...]
    unit: str = "short"
    kind: Literal["timeseries", "stat"] = "timeseries"
    about: str = ""
    thresholds: tuple[Threshold, ...] = ()


@dataclass(frozen=True, slots=True)
class Dashboard:
    """`pick` is the (metric, label) that supplies the dashboard's own filter, after the namespace and the workload."""

    name: str
    title: str
    rows: Mapping[str, Sequence[Panel]]
    pick: tuple[str, str] = (f"{REQUESTS}_count", "service")


def line(title: str, expr: str, legend: str = "", unit: str = "short", about: str = "") -> Panel:
    """A panel with one query."""
    return Panel(title, ((expr, legend),), unit, "timeseries", about)


def stat(title: str, expr: str, unit: str = "short", thresholds: tuple[Threshold, ...] = (), legend: str = "") -> Panel:
    """A tile with the present value. Without thresholds it has no colour."""
    return Panel(title, ((expr, legend),), unit, "stat", thresholds=thresholds or (Threshold(None, PLAIN),))


def rate(metric: str, by: str, labels: str = "") -> str:
    """Return a per-second rate query over Grafana's `$__rate_interval`."""
    return f"sum by ({by}) (rate({metric}{{{labels}}}[$__rate_interval]))"


_WORKLOAD: Final = 'namespace=~"$namespace",workload=~"$workload"'
_SERVICE: Final = f'{_WORKLOAD},service=~"$service"'
_OWNER: Final = "namespace, workload"
_OWNER_LEGEND: Final = "{{namespace}}/{{workload}}"
_SERVICE_LEGEND: Final = _OWNER_LEGEND + " {{service}}"
_INBOUND: Final = "application|inbound"


def _by_workload(title: str, metric: str, by: str, unit: str, about: str = "", labels: str = _SERVICE) -> Panel:
    """A rate for each workload and value of the labels in `by`."""
    return line(title, rate(metric, f"{_OWNER}, {by}", labels), f"{_OWNER_LEGEND} {_legend(by)}", unit, about)


def _or_zero(panel: Panel, present: str) -> Panel:
    """For events that have no series until they first happen: show zero while the metric `present` exists, rather than "No data"."""
    return replace(panel, queries=tuple((f"{expr} or on () 0 * max({present})", legend) for expr, legend in panel.queries))


def _legend(by: str) -> str:
    return " ".join("{{" + label + "}}" for label in by.split(", "))


def _percentiles(title: str, metric: str, *more_labels: str) -> Panel:
    """The median and p99 for each service and value of the further labels."""
    by = ", ".join(("service", *more_labels))
    buckets = rate(f"{metric}_bucket", f"le, {_OWNER}, {by}", _SERVICE)
    queries = [(f"histogram_quantile({share}, {buckets})", f"{_OWNER_LEGEND} {_legend(by)} p{share * 100:g}") for share in (0.5, 0.99)]
    return Panel(title, tuple(queries), "s")


def _p99(title: str, metric: str, by: str, labels: str = "") -> Panel:
    buckets = rate(f"{metric}_bucket", f"{by}, le", labels)
    return line(title, f"histogram_quantile(0.99, {buckets})", _legend(by), "s")


def _while_scraped(expr: str) -> str:
    """A rate or recorded value outlives the agents that it describes, whereas their own series end with the first failed scrape.

    A coordinator has series too, but only for the service `none`.
    """
    return f'({expr}) and on () count({REQUESTS}_count{{{_SERVICE},service!="none"}})'


_UP: Final = 'up{job=~".*pilotfish.*"}'
_BUDGET_LEFT: Final = f"min(1 - (1 - pilotfish:availability:ratio_30d{{{_SERVICE}}}) / (1 - pilotfish:availability:objective))"
_WITH_DAYS: Final = '+ on () group_left (days) 0 * count_values("days", round(max(pilotfish:history:days_30d), 0.1))'
FLEET: Final = Dashboard(
    "fleet",
    "Pilotfish: fleet",
    {
        "Health": (
            stat("Agents down", f"sum(1 - {_UP})", thresholds=(Threshold(None, PLAIN), Threshold(0, "green"), Threshold(1, "red"))),
            # Pending alerts count too. Without the rules, or without a target, nothing could fire.
            stat(
                "Active alerts",
                f'count(ALERTS{{alertname=~"Pilotfish.*"}}) or 0 * max(pilotfish:objective) * count({_UP})',
                thresholds=(Threshold(None, PLAIN), Threshold(0, "green"), Threshold(1, "orange")),
            ),
            stat(
                "Coordinator has a leader",
                "max(pilotfish_coordinator_has_leader)",
                thresholds=(Threshold(None, "red"), Threshold(1, "green")),
            ),
            stat(
                "Highest error ratio",
                _while_scraped(f"max(pilotfish:errors:ratio_5m{{{_SERVICE}}})"),
                "percentunit",
                (Threshold(None, PLAIN), Threshold(0, "green"), Threshold(0.001, "orange"), Threshold(0.01, "red")),
            ),
            stat(
                "Error budget left (30 days)",
                _while_scraped(f"{_BUDGET_LEFT} {_WITH_DAYS}"),
                "percentunit",
                (Threshold(None, "red"), Threshold(0.001, "orange"), Threshold(0.25, "green")),
                "{{days}} days recorded",
            ),
        ),
        "Overview": (
            stat("Agents up", f"sum({_UP})"),
            stat(
                "Egress request rate",
                _while_scraped(f'sum(rate({REQUESTS}_count{{{_WORKLOAD},service!~"{_INBOUND}"}}[$__rate_interval]))'),
                "reqps",
            ),
            stat(
                "Served from cache",
                _while_scraped(
                    f'(sum(rate({REQUESTS}_count{{{_SERVICE},outcome=~"hit|stale|revalidated|shared"}}[$__rate_interval])) or vector(0)) '
                    f"/ (sum(rate({REQUESTS}_count{{{_SERVICE}}}[$__rate_interval])) > 0)"
                ),
                "percentunit",
            ),
        ),
        "Traffic": (
            _by_workload("Requests by service", f"{REQUESTS}_count", "service", "reqps"),
            line("Error ratio", f"pilotfish:errors:ratio_5m{{{_SERVICE}}}", _SERVICE_LEGEND, "percentunit"),
            line("p99 to the first byte", f"pilotfish:latency:p99_5m{{{_SERVICE}}}", _SERVICE_LEGEND, "s"),
        ),
        "Agents": (
            line("Event loop lag", f"pilotfish_loop_lag_seconds{{{_WORKLOAD}}}", "{{instance}}", "s", "It delays every request"),
            line("Members", "avg by (state) (pilotfish_cluster_members)", "{{state}}"),
            line("Client connections", f"sum by (instance) (pilotfish_connections{{{_WORKLOAD}}})", "{{instance}}"),
        ),
    },
)
SERVICES: Final = Dashboard(
    "services",
    "Pilotfish: services",
    {
        "Requests": (
            _by_workload("By outcome", f"{REQUESTS}_count", "service, outcome", "reqps"),
            _by_workload("By code", f"{REQUESTS}_count", "service, code", "reqps"),
            _percentiles("Time to the first byte", "pilotfish_first_byte_seconds"),
            _percentiles("Duration", REQUESTS),
        ),
        "Error budget": (
            Panel(
                "Error ratio",
                tuple(
                    (f"pilotfish:errors:ratio_{window}{{{_SERVICE}}}", f"{_SERVICE_LEGEND} {window}") for window in ("5m", "1h", "6h", "3d")
                ),
                "percentunit",
            ),
            _by_workload("Failures", "pilotfish_requests_failed_total", "service, reason", "reqps"),
            line(
                "Availability (up to 30 days)",
                f"pilotfish:availability:ratio_30d{{{_SERVICE}}}",
                _SERVICE_LEGEND,
                "percentunit",
                "Over as much of the last 30 days as Prometheus has kept. The fleet dashboard's error budget shows how much that is",
            ),
            _by_workload(
                "Agent-generated responses",
                "pilotfish_local_responses_total",
                "service, flag",
                "reqps",
                "Reasons: docs/operations/troubleshooting.md",
            ),
        ),
        "Callers": (
            _by_workload("Inbound requests", "pilotfish_inbound_requests_total", "port, caller, result", "reqps", labels=_WORKLOAD),
            _by_workload("Other connections", "pilotfish_inbound_connections_total", "port, caller, result", "ops", labels=_WORKLOAD),
        ),
        "Endpoints": (
            line(
                "Available endpoints",
                f"min by ({_OWNER}, service) (pilotfish_endpoints_available{{{_SERVICE}}})",
                _SERVICE_LEGEND,
                about="At the agent that has the fewest",
            ),
            line(
                "Latency (EWMA)",
                f"avg by ({_OWNER}, endpoint) (pilotfish_endpoint_ewma_seconds{{{_SERVICE}}})",
                _OWNER_LEGEND + " {{endpoint}}",
                "s",
            ),
            _by_workload("Failed attempts", "pilotfish_endpoint_failures_total", "endpoint", "reqps"),
        ),
        "Resilience": (
            line("Breakers not closed", f"sum by ({_OWNER}, service) (pilotfish_breaker_state{{{_SERVICE}}} > bool 0)", _SERVICE_LEGEND),
            _by_workload("Ejections", "pilotfish_endpoint_ejections_total", "endpoint", "ops"),
            _by_workload("Retries", "pilotfish_retries_total", "service", "ops"),
            _by_workload("Hedges", "pilotfish_hedges_total", "service", "ops"),
        ),
    },
)
CACHE: Final = Dashboard(
    "cache",
    "Pilotfish: caches",
    {
        "Responses": (
            line("Hit ratio", f"pilotfish:cache:hit_ratio_5m{{{_SERVICE}}}", _SERVICE_LEGEND, "percentunit"),
            line("Stored bytes", f"sum by ({_OWNER}) (pilotfish_cache_bytes{{{_WORKLOAD}}})", _OWNER_LEGEND, "bytes"),
            _by_workload("Evictions", "pilotfish_cache_evictions_total", "service", "ops"),
            _by_workload("Local misses by source", "pilotfish_remote_cache_lookup_seconds_count", "where", "ops", labels=_WORKLOAD),
        ),
        "Objects": (
            line("Reads by layer", rate("pilotfish_object_reads_total", "layer"), "{{layer}}", "reqps"),
            _p99("p99 by layer", "pilotfish_object_read_duration_seconds", "layer"),
            line("Bytes by namespace", "sum by (namespace) (pilotfish_object_bytes)", "{{namespace}}", "bytes"),
            _p99("Invalidation lag p99", "pilotfish_object_invalidation_lag_seconds", "way"),
        ),
        "Hot keys and prefetching": (
            line("Hot objects", "max(pilotfish_object_hot)", "objects"),
            line("Prefetches", rate("pilotfish_prefetch_fetches_total", "outcome"), "{{outcome}}", "ops"),
            line("Collapsed loads", rate("pilotfish_object_waits_total", "instance"), "{{instance}}", "ops"),
        ),
        "Redis": (
            line("Calls", rate("pilotfish_tier_operations_total", "tier, outcome"), "{{tier}} {{outcome}}", "ops"),
            _p99("p99", "pilotfish_tier_duration_seconds", "tier"),
            _or_zero(
                line("Errors", rate("pilotfish_tier_errors_total", "tier, reason"), "{{tier}} {{reason}}", "ops"),
                "pilotfish_tier_available",
            ),
            line("Queued writes", "sum by (tier) (pilotfish_object_queued)", "{{tier}}"),
        ),
    },
)
_GROUP: Final = f'{_WORKLOAD},group=~"$group"'
CONSENSUS: Final = Dashboard(
    "consensus",
    "Pilotfish: consensus and membership",
    {
        "Groups": (
            line("Has a leader", f"min by (group) (pilotfish_consensus_has_leader{{{_GROUP}}})", "{{group}}"),
            _p99("Commit p99", "pilotfish_consensus_commit_seconds", "group", _GROUP),
            _p99("fsync p99", "pilotfish_consensus_fsync_seconds", "instance", _GROUP),
            line("Commands", rate("pilotfish_consensus_proposals_total", "way", _GROUP), "{{way}}", "ops"),
        ),
        "Health": (
            line("Elections", rate("pilotfish_consensus_elections_total", "instance", _GROUP), "{{instance}}", "ops"),
            line(
                "Unapplied log entries",
                f"pilotfish_consensus_commit_index{{{_GROUP}}} - pilotfish_consensus_applied_index",
                "{{instance}}",
            ),
            line("Log on disk", f"pilotfish_consensus_log_bytes{{{_GROUP}}}", "{{instance}}", "bytes"),
            line("Keys", "max(pilotfish_state_keys)", "keys"),
        ),
        "Membership": (
            line("Members", "avg by (state) (pilotfish_cluster_members)", "{{state}}"),
            line("Gossip", rate("pilotfish_cluster_bytes_total", "direction"), "{{direction}}", "Bps"),
            line("Suspicions", rate("pilotfish_cluster_suspicions_total", "instance"), "{{instance}}", "ops"),
        ),
    },
    ("pilotfish_consensus_has_leader", "group"),
)
_LEADER: Final = "pilotfish_coordinator_is_leader"
COORDINATOR: Final = Dashboard(
    "coordinator",
    "Pilotfish: coordinator",
    {
        "Fleet": (
            line("Agents", "max by (state) (pilotfish_coordinator_agents)", "{{state}}"),
            line("Leader", _LEADER, "{{instance}}"),
            line("Agent stream traffic", rate("pilotfish_coordinator_stream_bytes_total", "direction"), "{{direction}}", "Bps"),
        ),
        "Failures": (
            _or_zero(line("Open incidents", "max by (cause) (pilotfish_incidents_open)", "{{cause}}"), _LEADER),
            line("Time to predicted failure", "pilotfish_predicted_failure_seconds", "{{instance}} {{signal}}", "s"),
            _or_zero(line("Recoveries", rate("pilotfish_recoveries_total", "phase"), "{{phase}}", "ops"), _LEADER),
        ),
        "Decisions": (
            line("Replicas", 'max by (service, which) (pilotfish_scaling_replicas{service=~"$service"})', "{{service}} {{which}}"),
            _or_zero(line("Scaling failures", rate("pilotfish_scaling_failures_total", "service"), "{{service}}", "ops"), _LEADER),
            line("Audit records", rate("pilotfish_coordinator_audit_records_total", "instance"), "{{instance}}", "ops"),
        ),
        "API": (
            line("Responses", rate("pilotfish_coordinator_requests_total", "code"), "{{code}}", "reqps"),
            line("Refused callers", rate("pilotfish_coordinator_refused_total", "reason"), "{{reason}}", "ops"),
            _or_zero(line("Component failures", rate("pilotfish_coordinator_faults_total", "part"), "{{part}}", "ops"), _LEADER),
        ),
    },
)


def _tokens(kind: str, more: str = "") -> str:
    return rate("pilotfish_model_tokens_total", f"{_OWNER}, service", f'{_SERVICE},gen_ai_token_type="{kind}"{more}')


_CALLS: Final = "gen_ai_server_request_duration_seconds"
_REPORTED: Final = ',source="reported"'
MODELS: Final = Dashboard(
    "models",
    "Pilotfish: model traffic",
    {
        "Latency": (
            _percentiles("Time to first token", "gen_ai_server_time_to_first_token_seconds", "gen_ai_request_model"),
            _percentiles("Time between tokens", "gen_ai_server_time_per_output_token_seconds", "gen_ai_request_model"),
            _percentiles("Whole response", _CALLS, "gen_ai_request_model"),
        ),
        "Tokens": (
            line("Input tokens per second", _tokens("input"), _SERVICE_LEGEND),
            line("Output tokens per second", _tokens("output"), _SERVICE_LEGEND),
            line(
                "Input served from the prompt cache",
                f"{_tokens('cached', _REPORTED)} / {_tokens('input', _REPORTED)}",
                _SERVICE_LEGEND,
                "percentunit",
            ),
        ),
        "Servers": (
            line(
                "Running and waiting",
                f"max by (endpoint, state) (pilotfish_model_server_requests{{{_SERVICE}}})",
                "{{endpoint}} {{state}}",
            ),
            line(
                "KV cache in use",
                f"max by (endpoint) (pilotfish_model_server_kv_cache_ratio{{{_SERVICE}}})",
                "{{endpoint}}",
                "percentunit",
            ),
        ),
        "Failures": (
            _by_workload("Errors", f"{_CALLS}_count", "error_type", "reqps", labels=f'{_SERVICE},error_type!=""'),
            _by_workload("Fallbacks", "pilotfish_model_fallbacks_total", "service, fallback", "reqps"),
            _or_zero(_by_workload("Prompts not read", "pilotfish_model_unread_requests_total", "reason", "reqps"), f"{_CALLS}_count"),
        ),
    },
    (f"{_CALLS}_count", "service"),
)
_AGENT: Final = f'{_WORKLOAD},instance=~"$instance"'
_TURNS: Final = f'{_AGENT},operation="turns.begin"'
_OPERATIONS: Final = "pilotfish_documents_operation_seconds"


def _rate_panel(title: str, metric: str, by: str, labels: str = _AGENT) -> Panel:
    return line(title, rate(metric, by, labels), _legend(by), "ops")


def _gauge_panel(title: str, metric: str, by: str, unit: str = "short", combine: str = "max") -> Panel:
    return line(title, f"{combine} by ({by}) ({metric}{{{_AGENT}}})", _legend(by), unit)


def _p99_panel(title: str, metric: str, by: str, labels: str = _AGENT) -> Panel:
    buckets = rate(f"{metric}_bucket", f"le, {by}", labels)
    return line(f"{title}, p99", f"histogram_quantile(0.99, {buckets})", _legend(by), "s")


DATA: Final = Dashboard(
    "data",
    "Pilotfish: chats and data",
    {
        "Chats and documents": (
            _rate_panel("Turns", f"{_OPERATIONS}_count", "instance", _TURNS),
            _p99_panel("Time to begin a turn", _OPERATIONS, "instance", _TURNS),
            _p99_panel("Operations", _OPERATIONS, "operation"),
            _rate_panel("Requests by consistency", "pilotfish_documents_requests_total", "level, outcome"),
        ),
        "Replication": (
            _gauge_panel("Lag behind each region", "pilotfish_documents_staleness_seconds", "peer_region", "s"),
            _gauge_panel("Backlog for each region", "pilotfish_documents_backlog_changes", "peer_region"),
            _p99_panel("Delay of remote writes", "pilotfish_documents_replication_lag_seconds", "instance"),
            _gauge_panel("Webhook delay", "pilotfish_webhook_delay_seconds", "webhook", "s"),
        ),
        "Storage": (
            _gauge_panel("Store size", "pilotfish_documents_stored_bytes", "instance", "bytes"),
            _rate_panel("Storage errors", "pilotfish_documents_storage_errors_total", "instance"),
            _gauge_panel("Partitions without an owner", "pilotfish_documents_partitions_unowned", "instance"),
            _gauge_panel("Longest pause since startup", "pilotfish_loop_lag_max_seconds", "instance", "s"),
        ),
        "Connections and rooms": (
            _gauge_panel("API connections", "pilotfish_api_connections", "instance"),
            _gauge_panel("Room connections", "pilotfish_room_connections", "instance"),
            _rate_panel("Room edits", "pilotfish_room_updates_total", "instance"),
            _gauge_panel("Unsaved room edits", "pilotfish_room_unsaved_bytes", "instance", "bytes"),
        ),
        "SQL": (
            _rate_panel("Statements", "pilotfish_database_statements_total", "route"),
            _rate_panel("SQL errors", "pilotfish_database_errors_total", "reason"),
            _gauge_panel("SQL clients", "pilotfish_database_clients", "instance"),
            _gauge_panel("Server connections", "pilotfish_database_pool", "shard, state", combine="sum"),
        ),
    },
    ("pilotfish_loop_lag_seconds", "instance"),
)
DASHBOARDS: Final = (FLEET, SERVICES, MODELS, DATA, CACHE, CONSENSUS, COORDINATOR)


def model(dashboard: Dashboard) -> dict[str, Any]:
    """Return the dashboard's JSON model for Grafana."""
    panels: list[dict[str, Any]] = []
    top = 0
    for title, row in dashboard.rows.items():
        panels.append(
            {"type": "row", "title": title, "id": len(panels) + 1, "gridPos": {"x": 0, "y": top, "w": WIDTH, "h": 1}, "panels": []}
        )
        height = STAT_HEIGHT if row[0].kind == "stat" else HEIGHT
        panels.extend(_panels(row, len(panels) + 1, top + 1, height))
        top += 1 + height
    metric, label = dashboard.pick
    return {
        "uid": f"pilotfish-{dashboard.name}",
        "title": dashboard.title,
        "tags": ["pilotfish"],
        "schemaVersion": SCHEMA_VERSION,
        "version": 1,
        "editable": True,
        "refresh": "30s",
        "time": {"from": "now-3h", "to": "now"},
        "links": [{"type": "dashboards", "tags": ["pilotfish"], "title": "Pilotfish", "asDropdown": True, "keepTime": True}],
        "templating": {
            "list": [
                {"name": "source", "label": "Prometheus", "type": "datasource", "query": "prometheus"},
                _variable("namespace", "pilotfish_build_info"),
                _variable("workload", 'pilotfish_build_info{namespace=~"$namespace"}'),
                _variable(label, f"{metric}{{{_WORKLOAD}}}"),
            ]
        },
        "annotations": {
            "list": [
                {
                    "name": "Alerts",
                    "datasource": SOURCE,
                    "enable": True,
                    "iconColor": "red",
                    "expr": 'ALERTS{alertname=~"Pilotfish.*",alertstate="firing"}',
                    "titleFormat": "{{alertname}}",
                }
            ]
        },
        "panels": panels,
    }


def _variable(label: str, series: str) -> dict[str, Any]:
    query = f"label_values({series}, {label})"
    return {
        "name": label,
        "type": "query",
        "datasource": SOURCE,
        "definition": query,
        "query": {"query": query, "refId": label},
        "includeAll": True,
        "multi": True,
        "allValue": ".*",
        "current": {"text": "All", "value": "$__all"},
        "refresh": 2,
    }


def _panels(row: Sequence[Panel], first: int, top: int, height: int) -> list[dict[str, Any]]:
    edges = [WIDTH * place // len(row) for place in range(len(row) + 1)]
    return [
        {
            "id": first + place,
            "type": panel.kind,
            "title": panel.title,
            "description": panel.about,
            "datasource": SOURCE,
            "gridPos": {"x": edges[place], "y": top, "w": edges[place + 1] - edges[place], "h": height},
            **(_tile_display(panel) if panel.kind == "stat" else _graph_display(panel)),
            "targets": [
                {
                    "refId": chr(65 + number),
                    "datasource": SOURCE,
                    "expr": expr,
                    "legendFormat": legend or "__auto",
                    "exemplar": "_bucket" in expr,
                    "interval": MIN_STEP,
                    "instant": panel.kind == "stat",
                    "range": panel.kind != "stat",
                }
                for number, (expr, legend) in enumerate(panel.queries)
            ],
        }
        for place, panel in enumerate(row)
    ]


def _graph_display(panel: Panel) -> dict[str, Any]:
    return {
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0}, "overrides": []},
        "options": {"legend": {"displayMode": "list", "placement": "bottom"}, "tooltip": {"mode": "multi", "sort": "desc"}},
    }


def _tile_display(panel: Panel) -> dict[str, Any]:
    """Grafana's defaults are green up to 80 and red above, and give a missing value the lowest threshold's colour."""
    no_data = {"type": "special", "options": {"match": "null+nan", "result": {"text": "No data", "color": PLAIN}}}
    defaults = {
        "unit": panel.unit,
        "color": {"mode": "thresholds"},
        "thresholds": {"mode": "absolute", "steps": [threshold._asdict() for threshold in panel.thresholds]},
        "mappings": [no_data],
    }
    has_legend = any(legend for _, legend in panel.queries)
    return {
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": {"reduceOptions": {"calcs": ["last"]}, "graphMode": "none", "textMode": "value_and_name" if has_legend else "value"},
    }
