"""Customary values reach every workload and Job of the chart."""

import json
import re

import pytest
import yaml

from tests.harness.kubernetes.chart import CHART, helm, rendered, rendered_once
from tests.harness.kubernetes.company import COMPONENTS, EXTRAS, SPREAD, company_values, parent_chart


def pods(objects):
    specs = {(one["kind"], one["metadata"]["name"]): one.get("spec", {}) for one in objects}
    specs = {key: spec["jobTemplate"]["spec"] if "jobTemplate" in spec else spec for key, spec in specs.items()}
    return {key: spec["template"] for key, spec in specs.items() if "template" in spec}


def test_flux_versions_give_valid_labels_and_restart_nothing(tmp_path):
    values = {"pilotfish": company_values()}
    first = rendered(values, folder=parent_chart(tmp_path / "first"))
    second = rendered(values, folder=parent_chart(tmp_path / "second", "f" * 64))
    for one in first + second:
        labels = one["metadata"]["labels"]
        assert re.fullmatch(r"[-\w.]{1,62}[a-z0-9]", labels["helm.sh/chart"])
        assert labels["team"] == "platform"
    assert pods(first) == pods(second)


def test_shared_values_reach_every_pod():
    found = pods(rendered_once(company_values()))
    assert {kind for kind, _ in found} == {"Deployment", "StatefulSet", "DaemonSet", "Job", "CronJob"}
    for (kind, name), pod in found.items():
        spec, labels = pod["spec"], pod["metadata"]["labels"]
        assert name.startswith("mesh-")
        assert (labels["team"], labels["cost-centre"]) == ("platform", "42")
        assert pod["metadata"]["annotations"]["example.com/owner"] == "platform"
        assert EXTRAS["extraVolumes"][0] in spec["volumes"]
        assert spec.get("hostNetwork", False) == (name in ("mesh-injector", "mesh-node"))
        for container in spec["containers"]:
            assert container["image"] == ("pilotfish:20270101-slim" if name == "mesh-node" else "pilotfish:20270101")
            assert EXTRAS["extraEnv"][0] in container["env"]
            assert EXTRAS["extraVolumeMounts"][0] in container["volumeMounts"]
        if kind != "DaemonSet":
            assert spec["securityContext"]["runAsUser"] == 1000680000
            assert spec["securityContext"]["runAsNonRoot"]
        if kind in ("Deployment", "StatefulSet"):
            [spread] = spec["topologySpreadConstraints"]
            assert spread.pop("labelSelector")["matchLabels"].items() <= labels.items()
            assert spread == SPREAD


def test_component_values_win_and_reach_its_jobs():
    values = company_values()
    values["platform"]["extraEnv"] = [{"name": "TZ", "value": "CET"}]
    for (_, name), pod in pods(rendered(values)).items():
        zones = [one["value"] for one in pod["spec"]["containers"][0]["env"] if one["name"] == "TZ"]
        assert zones == ["CET" if name.endswith(("-data", "-platform")) else "UTC"], name


def test_bindings_and_identities_follow_the_accounts():
    values = company_values()
    values["coordinator"]["serviceAccount"]["create"] = False
    objects = rendered(values)
    own = {f"own-{component}" for component in COMPONENTS}
    accounts = own | {"mesh-certificate", "mesh-metrics-tls"}

    created = [one["metadata"] for one in objects if one["kind"] == "ServiceAccount"]
    assert {one["name"] for one in created} == accounts - {"own-coordinator"}
    assert all(one["annotations"] == {"example.com/role": "mesh"} for one in created)
    assert {pod["spec"].get("serviceAccountName") for pod in pods(objects).values()} == accounts | {None}
    assert {subject["name"] for one in objects for subject in one.get("subjects", ())} <= accounts
    assert set(re.findall(r"/ns/pilotfish/sa/([-\w]+)", json.dumps(objects))) == own - {"own-injector"}


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"enabled": False}, "needs a parent chart"),
        ({"image": {"tag": 1.10}}, "in quotes"),
        ({"serviceAccount": {"name": "shared"}}, "give each its own"),
        ({"injector": {"podLabels": {"app.kubernetes.io/name": "other"}}}, "podLabels"),
    ],
)
def test_values_that_cannot_take_effect_are_refused(values, message):
    with pytest.raises(helm().HelmError, match=message):
        rendered(values)


def test_customary_names_do_not_repeat_those_of_the_chart():
    fields = {"POD_NAME": "metadata.name", "POD_NAMESPACE": "metadata.namespace", "POD_IP": "status.podIP"}
    env = [{"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in fields.items()]
    values = company_values() | {"extraEnv": env, "podAnnotations": {"checksum/config": "mine"}}
    for (kind, _), pod in pods(rendered(values)).items():
        annotations = pod["metadata"]["annotations"]
        assert annotations["checksum/extra-config"] == "mine" != annotations.get("checksum/config")
        if kind != "DaemonSet":
            names = [one["name"] for one in pod["spec"]["containers"][0]["env"]]
            assert [names.count(name) for name in fields] == [1, 1, 1]


@pytest.mark.parametrize("share", ["99.99", 99.99])
def test_objectives_reach_the_coordinator_as_numbers(share):
    objectives = {"chat": {"availability": share, "latency": "1s", "latencyPercentile": share}}
    objects = rendered({"coordinator": {"enabled": True}, "monitoring": {"rules": True, "objectives": objectives}})
    [text] = [one["data"]["coordinator.yaml"] for one in objects if "coordinator.yaml" in one.get("data", {})]
    objective = yaml.safe_load(text)["coordinator"]["objectives"]["chat"]
    assert objective == {"availability": 99.99, "latency": "1s", "latency_percentile": 99.99}


@pytest.mark.parametrize(
    ("values", "suffix"),
    [
        ({}, ":1-slim"),
        ({"image": {"sidecar": "mirror/own:2"}}, "/own:2"),
        ({"image": {"digest": "sha256:" + "a" * 64}}, "a" * 64),
        ({"injector": {"agentConfig": {"documents": {"data": "/var/lib/pilotfish/documents"}}}}, ":1"),
        ({"access": {"audit": {"url": "kafka://kafka:9092/audit"}}}, ":1"),
    ],
)
def test_sidecars_get_the_slim_image_unless_they_need_the_full_one(values, suffix):
    objects = rendered({**values, "image": {"tag": "1", **values.get("image", {})}})
    (files,) = (one["data"] for one in objects if one["kind"] == "ConfigMap" and one["metadata"]["name"] == "pilotfish-injector")
    assert yaml.safe_load(files["injector.yaml"])["injector"]["image"].endswith(suffix)


def test_only_the_platforms_sidecars_serve_completions():
    services = {"llm": {"hosts": ["llm"], "endpoints": ["llm:8000"]}}
    completions = {"upstream": "http://llm/v1", "model": "small"}
    values = yaml.safe_load((CHART / "examples/production.yaml").read_text())
    objects = rendered(values | {"injector": {"agentConfig": {"services": services, "completions": completions}}})
    (files,) = (one["data"] for one in objects if one["kind"] == "ConfigMap" and one["metadata"]["name"] == "pilotfish-injector")
    assert yaml.safe_load(files["agent.yaml"])["completions"] == completions
    assert "completions" not in yaml.safe_load(files["alone.yaml"])
