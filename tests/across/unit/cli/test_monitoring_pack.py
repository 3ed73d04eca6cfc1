"""Rules and dashboards use existing metrics, and the generated files are up to date."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from agent.app.reference import CATALOGUE
from agent.cli.monitoring.alerts import chapters
from agent.cli.monitoring.budget import LatencyObjective, Objective, parse_objectives
from agent.cli.monitoring.dashboards import DASHBOARDS, FLEET, model
from agent.cli.monitoring.rules import RECORDED, rules, timed
from agent.framework.metrics import COUNTER, HISTOGRAM, INFO
from tests.harness.telemetry.grafana import color_of, expanded, tile_panels

ROOT = Path(__file__).resolve().parents[4]
FILES = ROOT / "charts" / "pilotfish" / "files"
ALERTS = [alert for chapter in chapters() for alert in chapter.alerts]
OBJECTIVES = ("pilotfish:objective", "pilotfish:objective:availability", "pilotfish:objective:latency")
needs_promtool = pytest.mark.skipif(shutil.which("promtool") is None, reason="there is no promtool")


def exposed() -> dict[str, set[str]]:
    """Every series' name, with its labels."""
    found: dict[str, set[str]] = {}
    for name, (kind, labels, _) in CATALOGUE.items():
        endings = {COUNTER: ("_total",), HISTOGRAM: ("_bucket", "_count", "_sum"), INFO: ("_info",)}.get(kind, ("",))
        for ending in endings:
            found[name + ending] = {*labels, *(("le",) if ending == "_bucket" else ())}
    return found


def queries() -> list[str]:
    """Return every panel's queries, for validation."""
    return [expr for dashboard in DASHBOARDS for row in dashboard.rows.values() for panel in row for expr, _ in panel.queries]


def test_queries_use_existing_metrics_and_labels() -> None:
    known = exposed()
    recorded = {*RECORDED, *OBJECTIVES}
    for query in [*queries(), *(timed(expr) for expr in RECORDED.values()), *(timed(alert.expr) for alert in ALERTS)]:
        assert set(re.findall(r"pilotfish:[\w:]+", query)) <= recorded, query
        names = re.findall(r"\b(?:pilotfish|gen_ai_server)_\w+", query)
        assert set(names) <= known.keys(), query
        if names:
            labels = {"instance", "job", "namespace", "workload", "pod", *(label for name in names for label in known[name])}
            asked = set(re.findall(r"(\w+)=~?\"", query))
            asked.update(label for group in re.findall(r"by \(([\w, ]+)\)", query) for label in group.split(", "))
            assert asked <= labels, query


def test_recording_rules_follow_their_dependencies() -> None:
    seen = set(OBJECTIVES)
    for name, expr in RECORDED.items():
        assert set(re.findall(r"pilotfish:[\w:]+", expr)) <= seen, name
        seen.add(name)


@pytest.mark.parametrize("dashboard", DASHBOARDS, ids=lambda dashboard: str(dashboard.name))
def test_panels_do_not_overlap_and_dashboards_are_current(dashboard: Any) -> None:
    made = model(dashboard)
    taken: set[tuple[int, int]] = set()
    for panel in made["panels"]:
        place = panel["gridPos"]
        cells = {(x, y) for x in range(place["x"], place["x"] + place["w"]) for y in range(place["y"], place["y"] + place["h"])}
        assert not cells & taken and max(x for x, _ in cells) < 24
        taken |= cells
    assert len({panel["id"] for panel in made["panels"]}) == len(made["panels"])
    assert json.loads((FILES / "dashboards" / f"{dashboard.name}.json").read_text(encoding="utf-8")) == made, "run `make docs`"


def test_rules_and_runbook_are_current_and_cover_every_alert() -> None:
    assert yaml.safe_load((FILES / "rules" / "pilotfish.yaml").read_text(encoding="utf-8")) == rules(Objective()), "run `make docs`"
    page = (ROOT / "docs" / "operations" / "alerts.md").read_text(encoding="utf-8")
    commands = subprocess.run([sys.executable, "-m", "agent", "help"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    for alert in ALERTS:
        assert f"### {alert.name}\n" in page, "run `make docs`"
        for step in alert.do:
            for command in re.findall(r"`pilotfish ([a-z-]+)", step):
                assert f"\n  {command}" in commands, step


def test_objective_and_runbook_url_are_configurable() -> None:
    ran = [sys.executable, "-m", "agent", "monitoring", "rules", "--objective", "99.95%", "--runbooks", "https://wiki.example/alerts"]
    ran += ["--objective", "chat=99.99%", "--latency", "chat=100ms", "--latency", "model=5s@95%"]
    made = yaml.safe_load(subprocess.run(ran, cwd=ROOT, capture_output=True, text=True, check=True).stdout)
    fast = made["groups"][1]["rules"][0]
    assert [(rule["expr"], rule.get("labels")) for rule in made["groups"][0]["rules"][:4]] == [
        ("vector(0.9995)", None),
        ("vector(0.9999)", {"service": "chat"}),
        ("vector(0.99)", {"service": "chat", "le": "0.1"}),
        ("vector(0.95)", {"service": "model", "le": "5.0"}),
    ]
    assert fast["annotations"]["runbook_url"] == "https://wiki.example/alerts#pilotfisherrorbudgetburnfast"
    wrong = subprocess.run([*ran[:5], "--objective", "lots"], cwd=ROOT, capture_output=True, text=True, check=False)
    assert wrong.returncode == 2 and "found 'lots'" in wrong.stderr


@pytest.mark.parametrize("latency", ["100ms", "chat=120ms", "chat=1s@100%", "chat=1s@nan"])
def test_invalid_latency_objective_is_refused(latency: str) -> None:
    with pytest.raises(ValueError, match="--latency: found"):
        parse_objectives([], [latency])


COUNT = 'pilotfish_request_duration_seconds_count{service="web",instance="a",outcome="%s",code="%s"}'
BUCKET = 'pilotfish_first_byte_seconds_bucket{service="web",instance="a",le="%s"}'
FAILED = 'pilotfish_requests_failed_total{service="web",instance="a",reason="%s"}'
FIRST_BYTE = 'pilotfish_first_byte_seconds_bucket{service="quick",instance="a",le="%s"}'
TCP = 'pilotfish_tcp_connections_total{service="%s",instance="a",result="%s"}'
BUDGET = [
    "PilotfishErrorBudgetBurnFast",
    "PilotfishErrorBudgetBurnSteady",
    "PilotfishErrorBudgetBurnSlow",
    "PilotfishAvailabilityBelowObjective",
]
LATENCY_BUDGET = [f"PilotfishLatencyBudgetBurn{speed}" for speed in ("Fast", "Steady", "Slow")]
PER_SERVICE = Objective(availability={"strict": 0.9999, "lenient": 0.5}, latency={"quick": LatencyObjective(1.0, 0.99)})


def traffic(service: str, failed: int = 0, slow: int = 0) -> dict[str, str]:
    """A service's series for 10,000 requests a minute, of which `slow` take more than a second."""
    series = {
        COUNT % ("miss", "5xx"): f"0+{failed}x240",
        COUNT % ("miss", "2xx"): f"0+{10_000 - failed}x240",
        BUCKET % "1.0": f"0+{10_000 - slow}x240",
        BUCKET % "+Inf": "0+10000x240",
    }
    return {name.replace('"web"', f'"{service}"'): values for name, values in series.items()}


def declared(service: str, availability: float, bound: str = "1.0") -> dict[str, str]:
    """The objectives that an application has declared to its agent."""
    labels = f'service="{service}",instance="{bound}"'
    return {
        f"pilotfish_objective_availability_ratio{{{labels}}}": f"{availability}x240",
        f'pilotfish_objective_latency_seconds{{{labels},bound="{bound}"}}': f"{bound}x240",
    }


def cron_job(name: str, succeeded: int | None, suspended: int = 0) -> dict[str, str]:
    """The series of a CronJob that was last due at the time 100."""
    values = {"status_last_schedule_time": 100, "status_last_successful_time": succeeded, "spec_suspend": suspended}
    return {f'kube_cronjob_{metric}{{cronjob="{name}"}}': f"{value}x240" for metric, value in values.items() if value is not None}


def certificate(expires: int, lifetime: int) -> dict[str, str]:
    values = {"expiry_timestamp": expires, "lifetime": lifetime}
    return {f'pilotfish_identity_{name}_seconds{{instance="{lifetime}"}}': f"{value}x240" for name, value in values.items()}


def of_workload(name: str, series: dict[str, str]) -> dict[str, str]:
    return {key.replace("{", f'{{workload="{name}",').replace('"web"', '"application"'): values for key, values in series.items()}


FIRES: list[tuple[list[str], dict[str, str]]] = [
    (LATENCY_BUDGET, traffic("quick", slow=2000)),
    (LATENCY_BUDGET[2:], traffic("quick", slow=200)),
    ([], traffic("quick", slow=50) | traffic("web", failed=5, slow=2000) | traffic("lenient", failed=2000)),
    (BUDGET[2:], traffic("strict", failed=5)),
    (BUDGET, traffic("lenient", failed=10_000)),
    ([], traffic("shard_owners", failed=2000, slow=2000) | declared("shard_owners", 0.9999)),
    (BUDGET[2:], traffic("web", failed=5) | declared("web", 0.9999)),
    (BUDGET[2:], traffic("web", failed=30) | declared("web", 0.9)),
    (LATENCY_BUDGET, traffic("web", slow=2000) | declared("web", 0.9) | declared("web", 0.9, "2.5")),
    ([], traffic("lenient", failed=2000) | declared("lenient", 0.9999) | traffic("quick") | declared("quick", 0.9, "0.5")),
    (["PilotfishBackupTooOld"], cron_job("pilotfish-backup", 50)),
    (["PilotfishBackupTooOld"], cron_job("eu-pilotfish-backup-platform", 110, suspended=1)),
    (["PilotfishErasureListTooOld"], cron_job("pilotfish-erasures-platform", None)),
    ([], cron_job("pilotfish-backup", 110) | cron_job("other-backup", 50)),
    (["PilotfishAccessDenied"], {'pilotfish_access_denials_total{instance="a"}': "0+1x240"}),
    (["PilotfishAuditRecordsDropped"], {'pilotfish_audit_records_dropped_total{instance="a"}': "0+1x240"}),
    (["PilotfishIdentityDenied"], {'pilotfish_identity_denials_total{reason="rule",instance="a"}': "0+1x240"}),
    (
        [],
        {
            'pilotfish_identity_denials_total{reason="dry_run",instance="a"}': "0+60x240",
            'pilotfish_access_denials_total{instance="a"}': "0x222 3x18",
        },
    ),
    (BUDGET, {COUNT % ("miss", "5xx"): "0+60x240", COUNT % ("miss", "2xx"): "0+600x240"}),
    (["PilotfishAgentDown"], {'up{job="pilotfish",instance="a"}': "0x240"}),
    (["PilotfishNoHealthyEndpoint"], {'pilotfish_endpoints_available{service="web",instance="a"}': "0x240"}),
    (["PilotfishNoHealthyEndpoint"], {'pilotfish_local_responses_total{service="web",flag="UH",instance="a"}': "0+60x240"}),
    (["PilotfishConfigurationRefused"], {'pilotfish_config_last_reload_successful{instance="a"}': "0x240"}),
    (["PilotfishFailurePredicted"], {'pilotfish_predicted_failure_seconds{signal="memory",instance="a"}': "500x240"}),
    (["PilotfishIncidentOpen"], {'pilotfish_incidents_open{cause="db",instance="a"}': "1x240"}),
    (["PilotfishBottleneck"], {'pilotfish_recommendations{kind="bottleneck",instance="a"}': "1x240"}),
    (["PilotfishRetryStorm"], {'pilotfish_retries_suspended{service="db",instance="a"}': "1x240"}),
    (["PilotfishRecoveryFailed"], {'pilotfish_recoveries_total{phase="failed",instance="a"}': "0+1x240"}),
    (["PilotfishCellWithoutRoom"], {'pilotfish_cell_capacity{cell="us"}': "100x240", 'pilotfish_cell_users{cell="us"}': "95x240"}),
    (["PilotfishDocumentsStale"], {'pilotfish_documents_staleness_seconds{peer_region="us",instance="a"}': "60x240"}),
    (["PilotfishDocumentsBacklog"], {'pilotfish_documents_backlog_changes{peer_region="us",instance="a"}': "20000x240"}),
    (["PilotfishDocumentsStorageFailing"], {'pilotfish_documents_storage_errors_total{instance="a"}': "0+60x240"}),
    (["PilotfishDocumentsStorageFailing"], {'pilotfish_documents_storage_failing{instance="a"}': "1x240"}),
    (
        ["PilotfishAgentWithoutLeader"],
        {
            'pilotfish_consensus_has_leader{group="main",instance="a"}': "0x240",
            'pilotfish_consensus_has_leader{group="main",instance="b"}': "1x240",
        },
    ),
    (["PilotfishQdrantFailing"], {'pilotfish_documents_qdrant_failures_total{instance="a"}': "0+6x240"}),
    (["PilotfishFlowsDropped"], {'pilotfish_sidecar_flows_dropped_total{instance="a"}': "0+1x240"}),
    (["PilotfishWebhookDelayed"], {'pilotfish_webhook_delay_seconds{webhook="search",instance="a"}': "90x240"}),
    (["PilotfishDocumentsDiffer"], {'pilotfish_documents_differing{instance="a"}': "1x240"}),
    (["PilotfishDocumentsConflicts"], {'pilotfish_documents_conflicts{instance="a"}': "1x240"}),
    (["PilotfishSqlShardUnavailable"], {'pilotfish_database_errors_total{reason="unavailable",instance="a"}': "0+1x240"}),
    (["PilotfishTransactionsHalfApplied"], {'pilotfish_database_partial_transactions{instance="a"}': "1x240"}),
    (["PilotfishDocumentsUnowned"], {'pilotfish_documents_partitions_unowned{instance="a"}': "4x240"}),
    (["PilotfishDocumentWritesLost"], {'pilotfish_documents_lost_write_sessions_total{instance="a"}': "0+1x240"}),
    (
        ["PilotfishDocumentsLagging"],
        {f'pilotfish_documents_replication_lag_seconds_bucket{{instance="a",le="{bound}"}}': "0+60x240" for bound in ("5.0", "+Inf")},
    ),
    (["PilotfishTunnelWithoutPath"], {'pilotfish_network_path{tunnel="chat",next_hop="us",instance="a"}': "0x240"}),
    (
        ["PilotfishRegionLinkDown"],
        {
            'pilotfish_network_link_up{peer_region="us",instance="a"}': "0x240",
            'pilotfish_network_path{tunnel="chat",next_hop="us",instance="a"}': "0x240",
            'pilotfish_network_path{tunnel="chat",next_hop="ap",instance="a"}': "1x240",
        },
    ),
    (["PilotfishRegionLinkLossy"], {'pilotfish_network_link_loss_ratio{peer_region="us",instance="a"}': "0.1x240"}),
    (["PilotfishTunnelConnectionsFailing"], {'pilotfish_network_failed_connections_total{instance="a"}': "0+60x240"}),
    (["PilotfishTierDown"], {'pilotfish_tier_available{tier="l2",instance="a"}': "0x240"}),
    (["PilotfishAgentApart"], {'pilotfish_cluster_membership_problem{instance="a"}': "1x240"}),
    (
        ["PilotfishTierNodeDown"],
        {
            'pilotfish_tier_breaker_state{tier="l2",node="x:1",calls="reads",instance="a"}': "1 2 1x238",
            'pilotfish_tier_breaker_state{tier="l2",node="y:1",calls="reads",instance="a"}': "0x240",
            'pilotfish_tier_available{tier="l2",instance="a"}': "1x240",
        },
    ),
    (["PilotfishGroupWithoutLeader"], {'pilotfish_consensus_has_leader{group="main",instance="a"}': "0x240"}),
    (["PilotfishReplicaOff"], {'pilotfish_consensus_writable{group="main",instance="a"}': "0x240"}),
    (["PilotfishGroupMemberImpaired"], {'pilotfish_consensus_member_impaired{group="main",member="c",problem="down"}': "1x240"}),
    (["PilotfishStateNearlyFull"], {'pilotfish_consensus_store_nearly_full{group="main",limit="leases"}': "1x240"}),
    (["PilotfishCoordinatorWithoutLeader"], {'pilotfish_coordinator_has_leader{instance="a"}': "0x240"}),
    (
        ["PilotfishAgentsWithoutCoordinator"],
        {'pilotfish_control_connected{instance="a"}': "0x240", 'pilotfish_control_connected{instance="b"}': "1x240"},
    ),
    (["PilotfishPluginOff"], {'pilotfish_plugin_enabled{plugin="auth",instance="a"}': "0x240"}),
    (["PilotfishPodsRefused"], {'pilotfish_injector_reviews_total{outcome="refused",instance="a"}': "0+1x240"}),
    (["PilotfishInjectorCertificateExpires"], {'pilotfish_injector_certificate_expiry_seconds{instance="a"}': "1000000x240"}),
    (["PilotfishCertificateRenewalFails"], {'pilotfish_identity_renewals_total{result="failed",instance="a"}': "0+4x240"}),
    (["PilotfishCertificateExpires"], certificate(expires=14_000, lifetime=86_400)),
    ([], certificate(expires=13_500 + 1800, lifetime=3600) | certificate(expires=20 * 86_400, lifetime=365 * 86_400)),
    (["PilotfishConnectionsFailing"], {TCP % ("db", "failed"): "0+6x240", TCP % ("db", "relayed"): "0+1x240"}),
    ([], {TCP % ("inbound", "failed"): "0x220 500x19", TCP % ("db", "failed"): "0+1x240", TCP % ("db", "relayed"): "0+60x240"}),
    (["PilotfishNoHealthyEndpoint"], {'pilotfish_endpoints_available{service="web",instance="a"}': "0x240"}),
    *((BUDGET, traffic("web") | {FAILED % reason: "0+500x240"}) for reason in ("grpc", "broken", "hung")),
    (BUDGET, of_workload("busy", traffic("application")) | of_workload("down", {COUNT % ("miss", "5xx"): "0+5x240"})),
    (LATENCY_BUDGET, of_workload("quick", traffic("inbound", slow=2000))),
    ([], traffic("quick", slow=10_000) | {FIRST_BYTE % bound: "0+10000x240" for bound in ("1.0", "+Inf")}),
    (["PilotfishCertificateAuthorityExpires"], {'pilotfish_injector_issuer_expiry_timestamp_seconds{instance="a"}': "500000x240"}),
    (["PilotfishDiscoveryUnavailable"], {'pilotfish_discovery_connected{instance="a"}': "0x240"}),
    (["PilotfishPlaintextFallback"], {'pilotfish_discovery_plaintext_fallbacks_total{instance="a"}': "0+1x240"}),
    (["PilotfishOverload"], {'pilotfish_local_responses_total{service="web",flag="LS",instance="a"}': "0+120x240"}),
    (["PilotfishEventLoopLate"], {'pilotfish_loop_lag_seconds{instance="a"}': "0.1x240"}),
    (
        ["PilotfishMemoryOfObjectsFull"],
        {
            'pilotfish_object_evictions_total{namespace="n",data_type="",instance="a"}': "0+1200x240",
            'pilotfish_object_used_bytes{instance="a"}': "99x240",
            'pilotfish_object_size_bytes{instance="a"}': "100x240",
        },
    ),
    (["PilotfishWritesWait"], {'pilotfish_object_queued_oldest_seconds{tier="l2",instance="a"}': "60x240"}),
    (["PilotfishPeersRefused"], {'pilotfish_consensus_peers_refused_total{group="main",reason="keys",instance="a"}': "0+60x240"}),
    (["PilotfishWrongTokens"], {'pilotfish_coordinator_refused_total{reason="token",instance="a"}': "0+60x240"}),
    (["PilotfishMalformedRequests"], {'pilotfish_protocol_errors_total{listener="egress",instance="a"}': "0+600x240"}),
    (["PilotfishTrafficUnusual"], {COUNT % ("miss", "2xx"): "0+6000x205 1290000+60000x40"}),
    (
        ["PilotfishLatencyUnusual"],
        {BUCKET % "0.1": "0+60x205 12300+0x40", BUCKET % "10": "0+60x240", BUCKET % "+Inf": "0+60x240"},
    ),
    (
        ["PilotfishHitRatioFell"],
        {COUNT % ("hit", "2xx"): "0+5400x205 1107000+600x40", COUNT % ("miss", "2xx"): "0+600x205 123000+5400x40"},
    ),
]


QUIET = {COUNT % ("miss", "2xx"): "0+600x60 36000x60 36000+600x120", COUNT % ("miss", "5xx"): "0x120 0+60x120"}
"""An hour without requests must not make the means over longer times unknown."""

SELDOM = {COUNT % ("miss", "2xx"): "0+1x240", COUNT % ("miss", "5xx"): "0x220 1x19"}
"""One failure of a request a minute is no reason to wake anybody."""


ONE_ALONE = {
    'pilotfish_local_responses_total{service="web",flag="UH",instance="a"}': "0+60x240",
    'pilotfish_endpoints_available{service="web",instance="b"}': "1x240",
}
"""Other agents have an endpoint."""


def test_there_is_a_case_for_each_alert() -> None:
    assert {name for names, _ in FIRES for name in names} == {alert.name for alert in ALERTS}


@pytest.mark.slow
@needs_promtool
def test_promtool_accepts_the_rules(tmp_path: Path) -> None:
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump(rules(PER_SERVICE)), encoding="utf-8")
    checked = subprocess.run(["promtool", "check", "rules", "rules.yaml"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout + checked.stderr


NIGHT = {COUNT % ("miss", "2xx"): "0+6000x60 360000x100 360000+6000x80", COUNT % ("miss", "5xx"): "0x130 9x109"}
"""Nine failures among the only requests of a night are a tiny share of all, and neither dusk nor dawn is an anomaly."""

CASES = [*FIRES, ([], NIGHT), (BUDGET, QUIET), ([], SELDOM), ([], ONE_ALONE), ([], {COUNT % ("miss", "2xx"): "0+600x240"})]


@pytest.mark.slow
@needs_promtool
@pytest.mark.parametrize(("names", "inputs"), CASES, ids=["+".join(names) or "none" for names, _ in CASES])
def test_each_case_fires_only_its_alert(tmp_path: Path, names: list[str], inputs: dict[str, str]) -> None:
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump(rules(PER_SERVICE)), encoding="utf-8")
    healthy = {'up{job="pilotfish",instance="well"}': "1x240"}
    case = {
        "interval": "1m",
        "input_series": [{"series": series, "values": values} for series, values in {**healthy, **inputs}.items()],
        "promql_expr_test": [
            {
                "expr": 'count by (alertname) (count by (alertname) (ALERTS{alertstate="firing"}))',
                "eval_time": "225m",
                "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in sorted(names)],
            }
        ],
    }
    (tmp_path / "cases.yaml").write_text(yaml.safe_dump({"rule_files": ["rules.yaml"], "tests": [case]}), encoding="utf-8")
    tested = subprocess.run(["promtool", "test", "rules", "cases.yaml"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert tested.returncode == 0, tested.stdout + tested.stderr


@pytest.mark.slow
@needs_promtool
@pytest.mark.parametrize(
    ("up", "started_at", "counted"),
    [("1x60", -9000, 50), ("_x58 1x1", 3400, 50), ("_x58 1x1", -9000, 0)],
    ids=["a new series", "a new agent", "a new Prometheus"],
)
def test_a_first_sample_counts_unless_it_may_be_old(tmp_path: Path, up: str, started_at: int, counted: int) -> None:
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump(rules(Objective())), encoding="utf-8")
    target = 'job="pilotfish",instance="a"'
    inputs = {
        f"up{{{target}}}": up,
        f"process_start_time_seconds{{{target}}}": f"_x58 {started_at}x1",
        f'pilotfish_requests_failed_total{{{target},service="web",reason="hung"}}': "_x58 50x1",
    }
    expected = [{"labels": '{job="pilotfish",service="web"}', "value": counted}]
    case = {
        "interval": "1m",
        "input_series": [{"series": series, "values": values} for series, values in inputs.items()],
        "promql_expr_test": [{"expr": "+1 * pilotfish:failures:increase_5m", "eval_time": "59m", "exp_samples": expected}],
    }
    (tmp_path / "cases.yaml").write_text(yaml.safe_dump({"rule_files": ["rules.yaml"], "tests": [case]}), encoding="utf-8")
    tested = subprocess.run(["promtool", "test", "rules", "cases.yaml"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert tested.returncode == 0, tested.stdout + tested.stderr


@pytest.mark.parametrize(
    ("title", "colors"),
    [
        ("Agents up", {0: "text", 100: "text"}),
        ("Egress request rate", {1000: "text"}),
        ("Agents down", {0: "green", 1: "red"}),
        ("Coordinator has a leader", {0: "red", 1: "green"}),
        ("Highest error ratio", {0: "green", 0.005: "orange", 1: "red"}),
        ("Error budget left (30 days)", {-3: "red", 0: "red", 0.1: "orange", 1: "green"}),
    ],
)
def test_a_tiles_color_means_good_or_bad(title: str, colors: dict[float, str]) -> None:
    panel = tile_panels(FLEET)[title]
    assert {value: color_of(panel, value) for value in (*colors, None)} == {**colors, None: "text"}


@pytest.mark.slow
@needs_promtool
def test_panels_have_data_with_prometheus_defaults(tmp_path: Path) -> None:
    """One scrape a minute, and less than 30 days of history."""
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump(rules(Objective())), encoding="utf-8")
    queries = {panel["title"]: f"round({expanded(panel['targets'][0])})" for panel in model(FLEET)["panels"] if "targets" in panel}
    expected = {
        "Requests by service": {"labels": '{service="web"}', "value": 10},
        "Served from cache": {"labels": "{}", "value": 0},
        "Error budget left (30 days)": {"labels": '{days="0.2"}', "value": 1},
    }
    case = {
        "interval": "1m",
        "input_series": [{"series": COUNT % ("miss", "2xx"), "values": "0+600x290"}],
        "promql_expr_test": [{"expr": queries[title], "eval_time": "288m30s", "exp_samples": [one]} for title, one in expected.items()],
    }
    (tmp_path / "cases.yaml").write_text(yaml.safe_dump({"rule_files": ["rules.yaml"], "tests": [case]}), encoding="utf-8")
    tested = subprocess.run(["promtool", "test", "rules", "cases.yaml"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert tested.returncode == 0, tested.stdout + tested.stderr
