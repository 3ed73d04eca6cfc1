"""The chart's objectives and alert routing. `telemetry/test_notifications.py` runs them."""

import pytest
import yaml

from agent.app.settings import parse
from agent.cli.monitoring.budget import BOUNDS_S
from tests.harness.kubernetes.chart import helm, rendered


def rules(**monitoring):
    objects = rendered({"monitoring": {"rules": True, **monitoring}}, namespace="mesh")
    return [rule for one in objects if one["kind"] == "PrometheusRule" for group in one["spec"]["groups"] for rule in group["rules"]]


def test_each_latency_names_its_bucket():
    found = rules(objectives={name: {"latency": name} for name in BOUNDS_S})
    labels = [rule["labels"] for rule in found if rule.get("record") == "pilotfish:objective:latency"]
    assert {one["service"]: one["le"] for one in labels} == {name: str(bound) for name, bound in BOUNDS_S.items()}


def test_only_notify_changes_the_alerts_and_only_their_labels():
    routing = {"namespace": "mesh", "source_namespace": "{{ $labels.namespace }}"}
    plain = rules()
    assert not any("namespace" in rule.get("labels", {}) for rule in plain)
    expected = [{**rule, "labels": rule["labels"] | routing} if "alert" in rule else rule for rule in plain]
    assert rules(notify={"slackSecret": "alerts"}) == expected


def test_percentages_may_be_text_as_helm_set_passes_them():
    as_text = {"availability": "99.99", "latency": "1s", "latencyPercentile": "99.5"}
    as_numbers = {"availability": 99.99, "latency": "1s", "latencyPercentile": 99.5}
    assert rules(objectives={"chat": as_text}) == rules(objectives={"chat": as_numbers})


@pytest.mark.parametrize(
    ("monitoring", "problem"),
    [
        ({"rules": False, "notify": {"slackSecret": "alerts"}}, "needs monitoring.rules"),
        ({"notify": {"email": {"to": "ops@example.com"}}}, "smarthost"),
        ({"objectives": {"chat": {"latency": "120ms"}}}, "latency"),
        ({"objectives": {"chat": {"availability": 0.999}}}, "availability"),
        ({"objectives": {"chat": {"availability": "0.999"}}}, "availability"),
        ({"objectives": {"chat": {"latencyPercentile": 95}}}, "latency"),
    ],
)
def test_values_that_would_alert_nobody_are_refused(monitoring, problem):
    with pytest.raises(helm().HelmError, match=problem):
        rules(**monitoring)


@pytest.mark.parametrize(("port", "starts_tls"), [(465, False), (587, True)])
def test_mail_port_decides_on_starttls(port, starts_tls):
    email = {"to": "ops@example.com", "smarthost": f"mail.example.com:{port}"}
    objects = rendered({"monitoring": {"rules": True, "notify": {"email": email}}}, namespace="mesh")
    (config,) = [one for one in objects if one["kind"] == "AlertmanagerConfig"]
    assert config["spec"]["receivers"][0]["emailConfigs"][0]["requireTLS"] is starts_tls


def test_objectives_reach_the_coordinator():
    objectives = {"model": {"availability": 99.5, "latency": "2.5s", "latencyPercentile": 95}}
    coordinator = {"enabled": True, "config": {"coordinator": {"performance_targets": {"max_latency_ms": 100}}}}
    objects = rendered({"coordinator": coordinator, "monitoring": {"rules": True, "objectives": objectives}})
    [text] = [one["data"]["coordinator.yaml"] for one in objects if "coordinator.yaml" in one.get("data", ())]
    own = {key: yaml.safe_load(text)["coordinator"][key] for key in ("objectives", "performance_targets")}
    objective = parse(yaml.safe_dump({"coordinator": own | {"anonymous": "viewer"}}), {}).coordinator.objectives["model"]
    assert (objective.availability, objective.latency, objective.latency_percentile) == (99.5, 2.5, 95)


def test_alerts_link_to_the_operators_runbook():
    objects = rendered({"monitoring": {"rules": True, "runbook": "https://wiki.example/alerts"}})
    groups = [group for one in objects if one["kind"] == "PrometheusRule" for group in one["spec"]["groups"]]
    alerts = [rule for group in groups for rule in group["rules"] if "alert" in rule]
    assert alerts and all(rule["annotations"]["runbook_url"] == f"https://wiki.example/alerts#{rule['alert'].lower()}" for rule in alerts)
