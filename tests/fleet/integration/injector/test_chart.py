"""The Helm chart renders valid, consistent objects and loadable configuration for many values."""

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml
from msgspec.structs import replace

from agent import __version__
from agent.app.settings import load, parse
from agent.cli.commands.injector import read_agent_config
from agent.cli.main import main
from agent.fleet.injector.constants import SECRET_FOLDER
from agent.fleet.injector.pod import bound_ports, inject
from charts.document import made
from charts.package import package
from tests.harness.kubernetes.chart import CHART, helm, rendered, rendered_once
from tests.harness.kubernetes.validation import CHART_VERSIONS, problems

TOKEN = {"name": "ops", "role": "admin", "sha256": "0" * 64}
KEY = "A" * 43 + "="
GATEWAY = {
    "enabled": True,
    "keysSecret": "gateway-keys",
    "gateways": {"us": {"address": "us.example:7960", "bandwidth": 10_000_000}, "ap": {"address": "ap.example:7960", "bandwidth": "10MB"}},
    "exports": {"chat": {"address": "chat.games.svc:80", "regions": ["us"]}},
    "tunnels": {"chat": {"port": 7001, "region": "us", "via": ["ap"], "traffic_class": "backup"}},
    "classes": {"backup": {"weight": 2}},
}
SETS: dict[str, dict[str, Any]] = {
    "as it is": {},
    "with a coordinator": {"coordinator": {"enabled": True, "tokens": [TOKEN]}, "fleet": {"namespaces": ["shop"]}, "region": "eu"},
    "a gateway alone": {"injector": {"enabled": False}, "region": "eu", "gateway": GATEWAY},
    "everything": {
        "region": "eu",
        "gateway": GATEWAY,
        "coordinator": {
            "enabled": True,
            "store": {"kind": "etcd", "endpoints": ["http://etcd:2379"]},
            "autoscaling": {"enabled": True},
            "tls": {"secretName": "api-tls"},
            "tokens": [TOKEN],
            "config": {"log": {"level": "debug"}},
            "nodeSelector": {"disk": "ssd"},
            "scaling": {"namespaces": ["shop", "cart"], "externalMetrics": {"secretName": "metrics-tls"}, "keda": True},
            "affinity": {"nodeAffinity": {}},
        },
        "injector": {
            "autoscaling": {"enabled": True},
            "failurePolicy": "Fail",
            "defaults": {"mode": "transparent", "cache_size": "128MiB"},
            "agentConfig": {"services": {"api": {"hosts": ["api"], "endpoints": ["api.shop:80"]}}},
            "tolerations": [{"operator": "Exists"}],
            "priorityClassName": "system-cluster-critical",
            "podAnnotations": {"a": "b"},
        },
        "certificates": {"from": "cert-manager"},
        "monitoring": {"monitors": True, "rules": True, "dashboards": True, "labels": {"release": "prometheus"}},
        "networkPolicy": {"apiFrom": [{"namespaceSelector": {}}]},
        "ipFamilies": ["ipv6", "ipv4"],
        "image": {"repository": "registry.example:5000/pilotfish", "digest": "sha256:" + "a" * 64, "pullPolicy": "Always"},
        "imagePullSecrets": [{"name": "registry"}],
    },
    "a coordinator alone": {
        "injector": {"enabled": False},
        "coordinator": {"enabled": True, "replicas": 1, "persistence": {"enabled": False}},
    },
    "announcing agents": {
        "coordinator": {"enabled": True},
        "injector": {
            "agentConfig": {
                "announce": [{"service": "api", "address": "192.0.2.1:80"}],
                "services": {"api": {"hosts": ["api"], "discovered": True}},
            }
        },
    },
    "agents that need the fleet": {
        "coordinator": {"enabled": True},
        "injector": {
            "agentConfig": {"consensus": {"role": "client"}, "cluster": {"peers": {}}, "documents": {"data": "/d", "bind": "[::]:1"}}
        },
    },
    "a linked trial platform": {
        "region": "eu",
        "mtls": {"mode": "strict"},
        "coordinator": {"enabled": True},
        "fleet": {"existingSecret": "keys"},
        "platform": {"enabled": True},
        "backup": {"enabled": True, "existingClaim": "backups", "tokenSecret": "backup"},
        "gateway": {**GATEWAY, "replicas": 2},
    },
    "external metrics, no discovery": {
        "coordinator": {"enabled": True, "scaling": {"externalMetrics": {"enabled": True}}},
        "discovery": {"enabled": False},
    },
    "certificates of one's own": {
        "certificates": {"from": "existing", "existingSecret": "mine", "caBundle": "YQ=="},
        "networkPolicy": {"enabled": False},
    },
    **{path.stem: yaml.safe_load(path.read_text()) for path in sorted((CHART / "examples").glob("*.yaml"))},
}
POD_VARIABLES = {"POD_IP": "192.0.2.1", "REDIS_L2_URL": "redis://r", "DOCUMENTS_URL": "postgresql://d/d", "ROOM_SECRET": "s" * 32}
OPERATORS = {"monitoring.coreos.com/v1", "monitoring.coreos.com/v1alpha1", "cert-manager.io/v1"}
sets = pytest.mark.parametrize("values", SETS.values(), ids=SETS)


def pods(objects: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The templates of all pods."""
    found = []
    for one in objects:
        spec = one.get("spec") or {}
        template = spec.get("template") or ((spec.get("jobTemplate") or {}).get("spec") or {}).get("template")
        if template:
            found.append(template)
    return found


def config_files(values: dict[str, Any], component: str) -> dict[str, str]:
    """The files in a component's ConfigMap."""
    name = f"pilotfish-{component}"
    return next(one["data"] for one in rendered_once(values) if "data" in one and one["metadata"]["name"] == name)


def test_values_and_table_match_the_schema() -> None:
    for path, text in made().items():
        assert path.read_text(encoding="utf-8") == text, "run `python charts/document.py`"


@sets
def test_helm_lint_passes(values: dict[str, Any]) -> None:
    report = helm().lint(str(CHART), values, strict=True)
    assert [one for one in report["messages"] if one["severity"] > 1] == []
    assert report["errors"] == []


@sets
def test_every_object_is_valid(values: dict[str, Any]) -> None:
    objects = rendered_once(values)
    names = [(one["kind"], one["metadata"].get("namespace"), one["metadata"]["name"]) for one in objects]
    assert len(set(names)) == len(names)
    for one in objects:
        if one["apiVersion"] not in OPERATORS:
            for version in CHART_VERSIONS:
                assert problems(one, version) == [], (one["kind"], one["metadata"]["name"], version)


@pytest.mark.parametrize("version", ["1.27", "v1.29.10-gke.1"])
def test_a_cluster_without_admission_policies_is_refused(version: str) -> None:
    """Nothing else sees a Namespace's annotations while the injector is down."""
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["kubeVersion"] == ">=1.30.0-0"
    with pytest.raises(helm().HelmError, match=r"expected 1\.30 or later"):
        rendered({"kubernetesVersion": version})


@pytest.mark.parametrize("version", ["", "1.30", "v1.30.0-eks-1"])
def test_every_accepted_cluster_gets_the_admission_policy(version: str) -> None:
    objects = rendered({"kubernetesVersion": version})
    assert "pilotfish-protection" in [one["metadata"]["name"] for one in objects if one["kind"] == "ValidatingAdmissionPolicy"]


def test_custom_resources_use_known_fields() -> None:
    known = json.loads((CHART.parents[1] / "tests" / "vectors" / "operators.json").read_text())["kinds"]
    found = [one for one in rendered_once(SETS["everything"]) if one["apiVersion"] in OPERATORS]
    assert {one["kind"] for one in found} == set(known)
    for one in found:
        assert unknown(one["spec"], known[one["kind"]]["spec"]) == []


@pytest.mark.parametrize(("bundle", "is_told"), [("", True), ("YQ==", False)])
def test_missing_ca_is_reported(bundle: str, is_told: bool) -> None:
    """The API server would not trust the injector, and pods would be created without agents."""
    values = {"certificates": {"from": "existing", "existingSecret": "mine", "caBundle": bundle}}
    with helm().Chart.load(str(CHART)) as chart:
        notes = chart.render(values, name="pilotfish", namespace="pilotfish", is_install=True)["pilotfish/templates/NOTES.txt"]
    assert ("certificates.caBundle" in notes) is is_told


def test_failing_injectors_do_not_block_node_drains() -> None:
    """By default, an unmet disruption budget forbids evicting even unready pods."""
    budget = next(one for one in rendered() if one["kind"] == "PodDisruptionBudget")
    assert budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow"


def test_coordinator_files_can_be_mounted() -> None:
    """An etcd in production wants a certificate or a password."""
    store = {"kind": "etcd", "endpoints": ["https://etcd:2379"], "authorities": "/etc/pilotfish/secret/ca.crt"}
    objects = rendered({"coordinator": {"enabled": True, "store": store, "secretName": "etcd-client"}})
    spec = next(one for one in objects if one["kind"] == "StatefulSet")["spec"]["template"]["spec"]
    volume = next(one["name"] for one in spec["volumes"] if one.get("secret", {}).get("secretName") == "etcd-client")
    mounted = {one["name"]: one["mountPath"] for one in spec["containers"][0]["volumeMounts"]}
    assert mounted[volume] == "/etc/pilotfish/secret"


@pytest.mark.parametrize(("part", "component"), [("platform", "data"), ("coordinator", "coordinator")])
def test_a_secret_supplies_variables_in_overrides(part: str, component: str, tmp_path: Path) -> None:
    values = SETS["a linked trial platform"]
    overrides = {"secretName": "mine", "config": {"log": {"level": "${LEVEL}"}}}
    objects = rendered({**values, part: {**values[part], **overrides}})
    own = {one["kind"]: one for one in objects if one["metadata"]["name"] == f"pilotfish-{component}"}
    spec = own["StatefulSet"]["spec"]["template"]["spec"]
    (volume,) = (one["name"] for one in spec["volumes"] if one.get("secret", {}).get("secretName") == "mine")
    (folder,) = (one["mountPath"] for one in spec["containers"][0]["volumeMounts"] if one["name"] == volume)
    (variable,) = (one["name"] for one in spec["containers"][0]["env"] if one.get("value") == folder)
    (tmp_path / "LEVEL").write_text("error")
    settings = parse(own["ConfigMap"]["data"][f"{component}.yaml"], {**POD_VARIABLES, variable: str(tmp_path)})
    assert settings.log.level == "error"


def test_cert_manager_renews_under_a_stable_ca() -> None:
    """With a self-signed certificate, the API server would trust only the new one while the injector still serves the old."""
    objects = [one for one in rendered({"certificates": {"from": "cert-manager"}}) if one["apiVersion"] == "cert-manager.io/v1"]
    issuers = {one["metadata"]["name"]: one["spec"] for one in objects if one["kind"] == "Issuer"}
    certificates = {one["spec"]["secretName"]: one["spec"] for one in objects if one["kind"] == "Certificate"}
    authority = certificates[issuers[certificates["pilotfish-injector-tls"]["issuerRef"]["name"]]["ca"]["secretName"]]
    assert authority["isCA"] is True and issuers[authority["issuerRef"]["name"]] == {"selfSigned": {}}


def unknown(document: Any, fields: Any) -> list[str]:
    if isinstance(document, list):
        return [name for one in document for name in unknown(one, fields)]
    if not isinstance(document, dict) or fields is None:
        return []
    return [name for key, value in document.items() for name in ([key] if key not in fields else unknown(value, fields[key]))]


@sets
def test_pods_are_restricted_and_have_requests_and_limits(values: dict[str, Any]) -> None:
    """The applicable parts of the "restricted" Pod Security Standard."""
    objects = rendered_once(values)
    for pod in pods(objects):
        spec = pod["spec"]
        assert spec["securityContext"]["runAsNonRoot"] is True
        assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        kinds = {kind for volume in spec.get("volumes", ()) for kind in volume if kind != "name"}
        assert kinds <= {"configMap", "secret", "emptyDir", "projected", "persistentVolumeClaim"}
        bound = {one["name"] for each in objects if "RoleBinding" in each["kind"] for one in each["subjects"]}
        assert spec["automountServiceAccountToken"] is (spec.get("serviceAccountName") in bound)  # a pod without permissions needs no token
        assert pod["metadata"]["labels"]["pilotfish.io/inject"] == "false"
        for container in spec["containers"]:
            context = container["securityContext"]
            assert (context["allowPrivilegeEscalation"], context["capabilities"]) == (False, {"drop": ["ALL"]})
            assert context["readOnlyRootFilesystem"] is True
            for kind in ("requests", "limits"):
                assert set(container["resources"][kind]) == {"cpu", "memory"}


@sets
def test_references_resolve(values: dict[str, Any]) -> None:
    """Selectors, ports, accounts and volumes refer to existing objects."""
    objects = rendered_once(values)
    templates = pods(objects)
    there = {(one["kind"], one["metadata"]["name"]) for one in objects}
    for one in objects:
        spec = one.get("spec") or {}
        if one["kind"] in ("Service", "NetworkPolicy", "PodDisruptionBudget"):
            selector = spec.get("selector") or spec["podSelector"]
            selector = selector.get("matchLabels", selector)
            chosen = [pod for pod in templates if selector.items() <= pod["metadata"]["labels"].items()]
            assert chosen, one["metadata"]["name"]
            ports = {port["name"]: port["containerPort"] for pod in chosen for port in pod["spec"]["containers"][0].get("ports", ())}
            if one["metadata"]["name"].endswith("-gateway"):
                ports |= {tunnel["port"]: tunnel["port"] for tunnel in values["gateway"].get("tunnels", {}).values()}
            if one["kind"] == "Service":
                assert {port["targetPort"] for port in spec["ports"]} <= set(ports)
            if one["kind"] == "NetworkPolicy":
                assert {port["port"] for rule in spec["ingress"] for port in rule.get("ports", ())} <= set(ports.values())
        if one["kind"] == "HorizontalPodAutoscaler":
            assert (spec["scaleTargetRef"]["kind"], spec["scaleTargetRef"]["name"]) in there
            for metric in spec["metrics"]:
                assert metric["containerResource"]["container"] in {pod["spec"]["containers"][0]["name"] for pod in templates}
    for pod in templates:
        assert "serviceAccountName" not in pod["spec"] or ("ServiceAccount", pod["spec"]["serviceAccountName"]) in there
        for volume in pod["spec"].get("volumes", ()):
            if "configMap" in volume:
                assert ("ConfigMap", volume["configMap"]["name"]) in there


@sets
def test_config_map_files_load(values: dict[str, Any], tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    objects = rendered_once(values)
    files = {name: text for one in objects if one["kind"] == "ConfigMap" for name, text in one["data"].items() if name.endswith(".yaml")}
    assert files
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    for name in files:
        environ = {**POD_VARIABLES, **({"PILOTFISH_AGENT_ID": "pilotfish-coordinator-0"} if name == "coordinator.yaml" else {})}
        with pytest.MonkeyPatch.context() as patched:
            for variable, value in environ.items():
                patched.setenv(variable, value)
            assert main(["check", str(tmp_path / name)]) == 0, capsys.readouterr().err
    if "injector.yaml" in files:
        config = load(tmp_path / "injector.yaml", {}).injector
        assert config is not None
        config = replace(config, issuer=config.issuer and replace(config.issuer, trust_bundle="PEM"))
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {"containers": [{"name": "a", "image": "a"}]}}
        for name in (config.agent_config, config.alone_config):
            read_agent_config(config, name, tmp_path)
            assert problems(inject(pod, config, files[name]).pod if name else pod, "1.37") == []


@pytest.mark.parametrize(
    ("section", "key"),
    [
        ("injector", "defaults"),
        ("injector", "agentConfig"),
        ("coordinator", "config"),
        ("fleet", "namespaces"),
        ("monitoring", "labels"),
    ],
)
def test_null_value_is_treated_as_unset(section: str, key: str) -> None:
    """Commenting out everything under a key leaves it null, and Helm then drops its default."""
    values: dict[str, Any] = {"coordinator": {"enabled": True}, "fleet": {"keyring": [KEY]}, "monitoring": {"rules": True}}
    assert rendered({**values, section: {**values.get(section, {}), key: None}}) == rendered_once(values)


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"injektor": {}}, "injektor"),
        ({"gateway": GATEWAY}, "region: expected"),
        ({"region": "us", "gateway": GATEWAY}, "expected another region"),
        ({"region": "eu", "gateway": GATEWAY | {"keysSecret": ""}}, "gateway.keysSecret"),
        ({"region": "eu", "gateway": GATEWAY | {"classes": {}}}, "traffic_class"),
        ({"region": "eu", "gateway": GATEWAY | {"tunnels": {"a": {"port": 7960, "region": "us"}}}}, "tunnels.a.port"),
        ({"platform": {"enabled": True}}, "needs mtls.mode"),
        ({"injector": {"enforce": ["mtls"]}}, "injector.enforce: needs mtls.mode"),
        ({"database": {"shared": True}}, "needs platform.enabled"),
        ({"platform": {"config": {"documents": {"webhoks": {}}}}}, "webhoks"),
        ({"platform": {"config": {"documents": {"webhooks": {"game": {"uri": "http://game"}}}}}}, "uri"),
        ({"coordinator": {"config": {"log": {"levl": "debug"}}}}, "levl"),
        ({"injector": {"agentConfig": {"services": {"api": {"endpoint": []}}}}}, "endpoint"),
        *(
            ({**SETS["production"], "platform": {"enabled": True, "rooms": {"origins": [origin]}}}, "expected scheme://host")
            for origin in ("https://app.example/", "app.example", "https://*.example", "https://app.example:443")
        ),
        ({"region": "eu", "gateway": {**GATEWAY, "gateways": {"us": {"address": "us.example"}}}}, "us.address: found"),
        ({"region": "eu", "gateway": {**GATEWAY, "exports": {"chat": {"address": "http://chat:80"}}}}, "chat.address: found"),
        ({"injector": None}, "missing property 'injector'"),
        ({"coordinator": {"persistence": None}}, "missing property 'persistence'"),
        ({"coordinator": {"enabled": True, "store": None}}, "missing property 'store'"),
        ({"injector": {"replicas": "two"}}, "replicas"),
        ({"coordinator": {"enabled": True, "replicas": 2}}, "expected 1, 3 or 5"),
        ({"coordinator": {"enabled": True, "store": {"kind": "memory"}}}, "memory is for one replica"),
        ({"coordinator": {"enabled": True, "autoscaling": {"enabled": True}}}, "needs coordinator.store.kind: etcd"),
        ({"coordinator": {"enabled": True, "store": {"kind": "etcd"}}}, "store.endpoints: expected the URLs"),
        ({"coordinator": {"enabled": True, "tokens": [{"name": "ops"}]}}, "sha256"),
        ({"coordinator": {"config": {"logs": {}}}}, "logs"),
        ({"injector": {"autoscaling": {"enabled": True, "min": 6, "max": 2}}}, "found min 6 and max 2"),
        ({"injector": {"defaults": {"cache-size": "1GiB"}}}, "cache-size"),
        ({"injector": {"defaults": {"mode": "proxies"}}}, "transparent"),
        ({"injector": {"agentConfig": {"egres": {}}}}, "egres"),
        ({"injector": {"defaults": {"secret": "mine"}}, "coordinator": {"enabled": True}}, "pilotfish.io/secret"),
        ({"certificates": {"existingSecret": "mine"}}, "overwrite your certificate"),
        ({"certificates": {"schedule": "weekly"}}, "schedule"),
        ({"coordinator": {"enabled": True}, "fleet": {"keyring": ["c2hvcnQ="]}}, "keyring"),
        ({"coordinator": {"enabled": True}, "fleet": {"keyring": [KEY], "existingSecret": "mine"}}, "expected one of them"),
    ],
)
def test_wrong_values_are_refused_with_a_reason(values: dict[str, Any], words: str) -> None:
    with pytest.raises(helm().HelmError, match=words):
        rendered(values)


def test_immutable_fields_do_not_depend_on_values() -> None:
    """Selectors of Deployments and StatefulSets, and volume claims: an upgrade that changed them would be refused."""

    def fixed(values: dict[str, Any]) -> list[Any]:
        return [
            [one["spec"][key] for key in ("selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates") if key in one["spec"]]
            for one in rendered_once(values)
            if one["kind"] in ("Deployment", "StatefulSet")
        ]

    coordinator = {"enabled": True}
    later = {"coordinator": {**coordinator, "replicas": 5, "podAnnotations": {"a": "b"}}, "image": {"tag": "9.9.9"}, "region": "us"}
    assert fixed({"coordinator": coordinator}) == fixed(later)


def test_monitor_ports_exist_and_rules_load(tmp_path: Path) -> None:
    objects = rendered_once(SETS["everything"])
    services = [one for one in objects if one["kind"] == "Service"]
    monitors = [one for one in objects if one["kind"] == "ServiceMonitor"]
    assert len(monitors) == 3
    for one in [*monitors, *(one for one in objects if one["kind"] == "PodMonitor")]:
        for endpoint in one["spec"].get("endpoints") or one["spec"]["podMetricsEndpoints"]:
            assert endpoint["honorLabels"] is True  # else `endpoint` and `namespace` of our metrics are renamed
            assert "pilotfish" in endpoint["relabelings"][0]["replacement"]  # PilotfishAgentDown matches on this
    for monitor in monitors:
        labels = {rule["targetLabel"]: rule["replacement"] for rule in monitor["spec"]["endpoints"][0]["relabelings"]}
        assert labels["workload"] == labels["job"]  # no injector names the chart's own pods
        wanted = monitor["spec"]["selector"]["matchLabels"].items()
        found = [service for service in services if wanted <= service["metadata"]["labels"].items()]
        assert len(found) == 1
        assert {one["port"] for one in monitor["spec"]["endpoints"]} <= {port["name"] for port in found[0]["spec"]["ports"]}
    rules = [one for one in objects if one["kind"] == "PrometheusRule"]
    assert rules
    for rule in rules:
        assert rule["metadata"]["labels"]["release"] == "prometheus"
    if shutil.which("promtool") is None:
        pytest.skip("promtool is not installed")
    for rule in rules:
        (tmp_path / "rules.yaml").write_text(json.dumps(rule["spec"]))
        done = subprocess.run(["promtool", "check", "rules", str(tmp_path / "rules.yaml")], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr


def test_dashboard_is_rendered_unchanged(tmp_path: Path) -> None:
    shutil.copytree(CHART, tmp_path / "chart")
    dashboard = {"title": "Fleet", "panels": [{"legendFormat": "{{ service }}", "expr": 'rate(a{b="c"}[$__rate_interval])\n'}]}
    folder = tmp_path / "chart" / "files" / "dashboards"
    folder.mkdir(exist_ok=True)
    (folder / "own.json").write_text(json.dumps(dashboard, indent=2))
    objects = rendered({"monitoring": {"dashboards": True}}, folder=tmp_path / "chart")
    found = next(one for one in objects if one["metadata"]["name"] == "pilotfish-dashboard-own")
    assert found["metadata"]["labels"]["grafana_dashboard"] == "1"
    assert json.loads(found["data"]["own.json"]) == dashboard


def test_existing_secrets_render_the_same_twice() -> None:
    assert rendered(SETS["production"]) == rendered(SETS["production"])


def test_the_production_values_fit_in_twenty_lines() -> None:
    assert len([line for line in (CHART / "examples" / "production.yaml").read_text().splitlines() if not line.startswith("#")]) <= 21


def test_network_policies_admit_every_peer_port_that_a_pod_binds() -> None:
    objects = {(one["kind"], one["metadata"]["name"]): one for one in rendered_once(SETS["a linked trial platform"])}
    for name, policy in (("coordinator", "coordinator"), ("data", "data"), ("gateway", "gateway"), ("gateway-1", "gateway")):
        text = objects["ConfigMap", f"pilotfish-{name}"]["data"][f"{policy}.yaml"]
        rules = objects["NetworkPolicy", f"pilotfish-{policy}"]["spec"]["ingress"]
        assert bound_ports(text) <= {port["port"] for rule in rules for port in rule.get("ports", ())}, name


def test_sidecars_are_clients_without_database_credentials() -> None:
    files = config_files(SETS["production"], "injector")
    settings = parse(files["agent.yaml"], POD_VARIABLES)
    assert settings.documents is not None and settings.consensus is not None
    assert (settings.documents.role, settings.consensus.role, settings.database) == ("client", "client", None)
    assert set(yaml.safe_load(files["injector.yaml"])["injector"]["secret_files"]) == {"keyring.json", "REDIS_L2_URL"}


@pytest.mark.parametrize(("values", "bind"), [("a linked trial platform", "0.0.0.0:7949"), ("production", None)])
def test_sidecars_without_redis_use_the_peer_cache(values: str, bind: str | None) -> None:
    files = config_files(SETS[values], "injector")
    assert yaml.safe_load(files["agent.yaml"])["cluster"].get("peers", {}).get("bind") == bind


def production(kind: str, name: str, **overrides: Any) -> dict[str, Any]:
    objects = rendered({**SETS["production"], **overrides})
    return next(one for one in objects if (one["kind"], one["metadata"]["name"]) == (kind, f"pilotfish-{name}"))


@pytest.mark.parametrize(
    ("recovery", "mode", "evicting_roles"),
    [
        ({}, "dry_run", []),
        ({"evict": True}, "evict", ["ClusterRole"]),
        ({"evict": True, "namespaces": ["games"]}, "evict", ["Role"]),
        ({"namespaces": ["games"]}, "dry_run", ["Role"]),
    ],
)
def test_the_platform_predicts_failures_and_one_value_evicts(recovery: dict[str, Any], mode: str, evicting_roles: list[str]) -> None:
    objects = rendered({**SETS["production"], "coordinator": {"enabled": True, "recovery": recovery}})
    files = {name: text for one in objects if one["kind"] == "ConfigMap" for name, text in one["data"].items()}
    assert all(parse(files[name], POD_VARIABLES).insights is not None for name in ("agent.yaml", "data.yaml"))
    assert yaml.safe_load(files["coordinator.yaml"])["coordinator"]["recovery"] == {"mode": mode}
    assert [one["kind"] for one in objects for rule in one.get("rules", ()) if "pods/eviction" in rule["resources"]] == evicting_roles


def test_prediction_can_be_switched_off() -> None:
    files = production("ConfigMap", "injector", injector={"agentConfig": {"insights": None}})["data"]
    assert parse(files["agent.yaml"], POD_VARIABLES).insights is None


def test_probes_allow_for_a_busy_node() -> None:
    containers = [one for pod in pods(rendered_once(SETS["production"])) for one in pod["spec"]["containers"] if "livenessProbe" in one]
    assert {one["name"] for one in containers} == {"coordinator", "data", "gateway", "injector"}
    for one in containers:
        assert one["startupProbe"]["periodSeconds"] * one["startupProbe"]["failureThreshold"] >= 300
        assert min(one[probe]["timeoutSeconds"] for probe in ("startupProbe", "livenessProbe", "readinessProbe")) >= 3


def test_data_pods_and_sidecars_meet_without_a_coordinator() -> None:
    data = parse(production("ConfigMap", "data")["data"]["data.yaml"], POD_VARIABLES).cluster
    sidecar = parse(production("ConfigMap", "injector")["data"]["agent.yaml"], POD_VARIABLES).cluster
    assert data is not None and sidecar is not None
    assert "pilotfish-data-peers.pilotfish.svc" in set(data.discovery.dns) & set(sidecar.discovery.dns)
    assert production("Service", "data-peers")["spec"]["publishNotReadyAddresses"]
    assert data.join_before_ready and not sidecar.join_before_ready


@pytest.mark.parametrize("config", [{}, {"documents": None}])
def test_the_tutorials_values_give_data_pods_a_store(config: dict[str, Any]) -> None:
    values = yaml.safe_load((CHART.parents[1] / "examples/roleplay/deploy/values.yaml").read_text())
    values["platform"].setdefault("config", {}).update(config)
    files = [one["data"] for one in rendered(values | {"region": "eu"}) if one["kind"] == "ConfigMap"]
    (text,) = (data["data.yaml"] for data in files if "data.yaml" in data)
    assert yaml.safe_load(text)["documents"]["data"] == "/var/lib/pilotfish/documents"


def test_the_manuals_completions_values_load_in_data_pods() -> None:
    page = (CHART.parents[1] / "docs/getting-started/production.md").read_text()
    example = page.partition("## Completions and moderation")[2].partition("```yaml")[2].partition("```")[0]
    platform = SETS["production"]["platform"] | yaml.safe_load(example)["platform"]
    settings = parse(production("ConfigMap", "data", platform=platform)["data"]["data.yaml"], POD_VARIABLES)
    assert settings.completions.upstream == "http://llm/v1"
    assert settings.listen.egress == "127.0.0.1:15001"


def test_data_pods_open_their_proxy_only_for_model_calls() -> None:
    def egress(config: dict[str, Any]) -> Any:
        platform = SETS["production"]["platform"] | {"config": config}
        return parse(production("ConfigMap", "data", platform=platform)["data"]["data.yaml"], POD_VARIABLES).listen.egress

    services = {"llm": {"hosts": ["llm"], "endpoints": ["llm.games.svc:80"]}}
    assert egress({}) is None
    assert egress({"services": services, "chat": {"embeddings": {"upstream": "http://llm/v1", "model": "small"}}}) == "127.0.0.1:15001"


def test_removed_sql_router_setting_is_refused() -> None:
    database = SETS["production"]["database"]
    config = database["config"] | {"rebalance": {"tolerance": 0.1}}
    with pytest.raises(helm().HelmError, match="'tolerance' not allowed"):
        rendered(SETS["production"] | {"database": database | {"config": config}})


def test_coordinator_reads_its_webhook_secret_from_a_mounted_secret() -> None:
    objects = rendered({"coordinator": {"enabled": True, "scaling": {"webhookSecret": "signing"}}})
    named = {one["kind"]: one for one in objects if one["metadata"]["name"] == "pilotfish-coordinator"}
    scaling = yaml.safe_load(named["ConfigMap"]["data"]["coordinator.yaml"])["coordinator"]["scaling"]
    spec = named["StatefulSet"]["spec"]["template"]["spec"]
    (volume,) = (one for one in spec["volumes"] if one.get("secret", {}).get("secretName") == "signing")
    (mount,) = (one for one in spec["containers"][0]["volumeMounts"] if one["name"] == volume["name"])
    assert scaling["webhook_secret_file"] == f"{mount['mountPath']}/secret" and "subPath" not in mount


def test_credentials_come_from_mounted_secrets() -> None:
    documents = yaml.safe_load(production("ConfigMap", "data")["data"]["data.yaml"])["documents"]
    spec = production("StatefulSet", "data")["spec"]["template"]["spec"]
    (volume,) = (one for one in spec["volumes"] if one.get("secret", {}).get("secretName") == "documents")
    (mount,) = (one for one in spec["containers"][0]["volumeMounts"] if one["name"] == volume["name"])
    assert documents["password_file"] == f"{mount['mountPath']}/{volume['secret']['items'][0]['path']}" and "subPath" not in mount
    tiers = yaml.safe_load(production("ConfigMap", "injector")["data"]["agent.yaml"])["tiers"]
    assert tiers["l2"]["url_file"] == f"{SECRET_FOLDER}/REDIS_L2_URL"


def test_mounted_secrets_do_not_override_the_operators_credentials() -> None:
    platform = {**SETS["production"]["platform"], "config": {"documents": {"postgres": ["${A}", "${B}"]}}}
    assert "password_file" not in production("ConfigMap", "data", platform=platform)["data"]["data.yaml"]
    injector = {"agentConfig": {"tiers": {"l2": {"password_file": "/own"}}}}
    assert "url_file" not in production("ConfigMap", "injector", injector=injector)["data"]["agent.yaml"]


def test_each_gateway_links_to_its_counterpart() -> None:
    objects = {(one["kind"], one["metadata"]["name"]): one for one in rendered_once(SETS["a linked trial platform"])}
    configs = [yaml.safe_load(objects["ConfigMap", name]["data"]["gateway.yaml"]) for name in ("pilotfish-gateway", "pilotfish-gateway-1")]
    assert [one["network"]["gateways"]["us"]["address"] for one in configs] == ["us.example:7960", "us.example:7961"]
    assert objects["Service", "pilotfish-gateway-link"]["spec"]["publishNotReadyAddresses"]  # or no link could make one ready
    assert [one["network"]["unready_timeout"] for one in configs] == ["0s", "0s"]
    assert objects["PodDisruptionBudget", "pilotfish-gateway"]["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
    coordinator = yaml.safe_load(objects["ConfigMap", "pilotfish-coordinator"]["data"]["coordinator.yaml"])
    assert coordinator["cluster"]["wan"]["seeds"] == ["ap.example:7947", "us.example:7947"]


def agent_config(values: dict[str, Any], component: str) -> dict[str, Any]:
    files = config_files(values, component)
    return dict(yaml.safe_load(files[f"{component}.yaml"]))


def test_gateways_under_a_shared_root_use_keys_only_if_given_their_own() -> None:
    values = {**SETS["production"], "gateway": {**GATEWAY, "keysSecret": ""}}
    network = agent_config(values, "gateway")["network"]
    assert network["gateways"]["us"]["identity"] == "/ns/pilotfish/sa/pilotfish-gateway" and "keyring_file" not in network
    assert "keyring_file" in agent_config({**values, "gateway": GATEWAY}, "gateway")["network"]


LINKED = {**SETS["production"], "gateway": GATEWAY}


def sidecar_config(values: dict[str, Any]) -> dict[str, Any]:
    files = config_files(values, "injector")
    return dict(yaml.safe_load(files["agent.yaml"]))


def hierarchies(values: dict[str, Any]) -> list[Any]:
    configs = (agent_config(values, "coordinator"), agent_config(values, "data"), sidecar_config(values))
    return [config["consensus"].get("hierarchy") for config in configs]


@pytest.mark.parametrize(("values", "founders"), [(LINKED, ["ap", "eu", "us"]), (SETS["production"], [])])
def test_only_linked_regions_found_a_global_group(values: dict[str, Any], founders: list[str]) -> None:
    client = {"adopt_groups": True}
    assert hierarchies(values) == [{**client, "regions": founders, "bind": "0.0.0.0:7949"}, client, client]


@pytest.mark.parametrize(
    "overrides",
    [
        {"platform": {"enabled": True, "globalConsensus": False}},
        {"region": "EU_West"},
        {"coordinator": {"enabled": True, "config": {"consensus": {"mode": "auto"}}}},
    ],
)
def test_values_that_rule_out_a_global_group_still_install(overrides: dict[str, Any]) -> None:
    assert hierarchies({**LINKED, **overrides}) == [None, None, None]


@pytest.mark.parametrize(("mode", "is_global"), [("auto", True), ("byzantine", False)])
def test_one_value_sets_the_mode_and_decides_the_global_group(mode: str, is_global: bool) -> None:
    values = {**LINKED, "coordinator": {"enabled": True, "replicas": 5}, "consensus": {"mode": mode}}
    assert hierarchies(values) == (hierarchies(LINKED) if is_global else [None, None, None])
    assert agent_config(values, "coordinator")["consensus"]["mode"] == mode


@pytest.mark.parametrize("replicas", [3, 5])
def test_automatic_mode_can_opt_in_to_a_global_group(replicas: int) -> None:
    consensus = {"mode": "auto", "hierarchy": {"adopt_groups": True}}
    coordinator = {"enabled": True, "replicas": replicas, "config": {"consensus": consensus}}
    values = {**LINKED, "coordinator": coordinator}
    assert hierarchies(values) == hierarchies(LINKED)
    assert agent_config(values, "coordinator")["consensus"]["mode"] == "auto"


def test_groups_that_users_configured_are_left_alone() -> None:
    own = {"regions": ["eu", "us"]}
    assert hierarchies({**LINKED, "coordinator": {"enabled": True, "config": {"consensus": {"hierarchy": own}}}}) == [own, None, None]
    injector = {"agentConfig": {"consensus": {"group": "game"}}}
    assert "hierarchy" not in sidecar_config({**LINKED, "injector": injector})["consensus"]


def test_an_empty_document_store_waits_for_every_other() -> None:
    assert agent_config(SETS["a linked trial platform"], "data")["documents"]["bootstrap_expect"] == 3 + 2
    assert agent_config({**SETS["production"], "gateway": GATEWAY}, "data")["documents"]["bootstrap_expect"] == 1 + 2


def test_the_injector_gets_the_allowed_images() -> None:
    objects = rendered({"injector": {"allowedImages": ["registry.example/shop/*"]}})
    files = next(one["data"] for one in objects if one["kind"] == "ConfigMap")
    assert parse(files["injector.yaml"], {}).injector.allowed_images == ("registry.example/shop/*", f"pilotfish:{__version__}")


def test_the_node_plugin_has_no_credentials_and_becomes_the_default() -> None:
    objects = rendered({"nodePlugin": {"enabled": True}, "image": {"sidecar": "pilotfish:slim"}})
    (daemon_set,) = [one for one in objects if one["kind"] == "DaemonSet"]
    assert problems(daemon_set, "1.33") == []
    assert daemon_set["spec"]["template"]["spec"]["automountServiceAccountToken"] is False
    files = next(one["data"] for one in objects if one["kind"] == "ConfigMap")
    injector = yaml.safe_load(files["injector.yaml"])["injector"]
    assert (injector["defaults"]["redirect"], injector["image"]) == ("node", "pilotfish:slim")


def test_a_missing_cni_folder_cannot_hold_back_the_container_that_adds_rules() -> None:
    (daemon_set,) = [one for one in rendered({"nodePlugin": {"enabled": True}}) if one["kind"] == "DaemonSet"]
    pod = daemon_set["spec"]["template"]["spec"]
    assert {mount["name"] for mount in pod["containers"][0]["volumeMounts"]} == {"socket", "netns"}
    assert {volume["name"] for volume in pod["volumes"] if "type" not in volume["hostPath"]} == {"bin", "conf"}


def test_on_openshift_no_pod_has_a_fixed_uid() -> None:
    objects = rendered({"openshift": True, "coordinator": {"enabled": True}})
    text = yaml.safe_dump(objects)
    assert "runAsNonRoot" in text and "runAsUser" not in text and "fsGroup:" not in text
    files = next(one["data"] for one in objects if "injector.yaml" in one.get("data", {}))
    assert yaml.safe_load(files["injector.yaml"])["injector"]["api"]["openshift"] is True
    rules = [rule for one in objects if one["kind"] == "ClusterRole" for rule in one["rules"]]
    assert {"apiGroups": [""], "resources": ["namespaces"], "verbs": ["get", "list", "watch"]} in rules


def test_a_release_is_published_only_after_every_check() -> None:
    jobs = yaml.safe_load((CHART.parents[1] / ".github" / "workflows" / "release.yaml").read_text())["jobs"]
    assert set(jobs["publish"]["needs"]) == jobs.keys() - {"publish"}
    jobs |= yaml.safe_load((CHART.parents[1] / jobs["checks"]["uses"]).read_text())["jobs"]
    assert all("timeout-minutes" in job for job in jobs.values())
    steps = [step for job in jobs.values() for step in job["steps"]]
    assert [one for one in (*jobs.values(), *steps) if one.keys() & {"if", "continue-on-error"}] == []
    assert ".ci/run" in jobs["checks"]["steps"][-1]["run"]  # which fails on a skipped test


def test_the_packaged_chart_pulls_the_released_image(tmp_path: Path) -> None:
    helm()
    (workflow,) = (CHART.parents[1] / ".github" / "workflows").glob("release.y*ml")
    (packaged,), (pushed,) = (re.findall(pattern, workflow.read_text()) for pattern in ('IMAGE="(.*)"', 'image="(.*):.*"'))
    assert packaged == pushed
    package(str(tmp_path), "ghcr.io/example/pilotfish")
    (archive,) = tmp_path.glob("*.tgz")
    images = {one["image"] for pod in pods(rendered(folder=archive)) for one in pod["spec"]["containers"]}
    assert images == {f"ghcr.io/example/pilotfish:{__version__}"}
