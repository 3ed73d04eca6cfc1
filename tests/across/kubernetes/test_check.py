"""`pilotfish check --kubernetes` follows one cluster to strict mTLS, and through the loss of its CA key. The tests run in order."""

import base64
import json
import re
import shlex

import pytest
import yaml

from agent.fleet.identity.authority import shares_root
from tests.across.kubernetes.control_plane import PROGRAMS
from tests.across.kubernetes.manifests import SERVER, deployment, output, service
from tests.harness.agent import ROOT
from tests.harness.command import pilotfish

WEB, MONITOR, INJECTOR = "shop/deployment/web", "shop/servicemonitor/web", "pilotfish/deployment/pilotfish-injector"


@pytest.fixture
def check(cluster, monkeypatch):
    """Returns the exit code, and the findings by check and object."""
    monkeypatch.setenv("PATH", str(PROGRAMS), prepend=":")
    monkeypatch.setenv("HOME", str(cluster.folder))
    monkeypatch.setenv("KUBECONFIG", str(cluster.folder / "admin.conf"))

    def check(*options):
        done = pilotfish("check", "--kubernetes", "--json", *options)
        assert done.stdout, done.stderr
        return done.returncode, {(one["check"], one["object"]): one for one in json.loads(done.stdout)}

    return check


def names(result):
    return result[0], set(result[1])


def follow(cluster, finding):
    """Run the command in a finding's remedy."""
    cluster.run(*shlex.split(re.search("`(kubectl .*?)`", finding["do"])[1]))


def settle(cluster):
    cluster.rolled_out("shop", "web")
    cluster.wait(lambda: "deletionTimestamp" not in json.dumps(cluster.get("/api/v1/namespaces/shop/pods")), "old pods to end")


def install_service_monitors(cluster):
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    name = "servicemonitors.monitoring.coreos.com"
    cluster.apply({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": name}, "spec": spec})
    cluster.kubectl(f"wait --for=condition=Established crd/{name}")


def monitor(**endpoint):
    spec = {"selector": {}, "endpoints": [{"port": "p80", **endpoint}]}
    return {"apiVersion": "monitoring.coreos.com/v1", "kind": "ServiceMonitor", "metadata": {"name": "web"}, "spec": spec}


def test_cluster_without_the_chart_fails(check):
    assert names(check()) == (1, {("control-plane", "")})


def test_pods_from_before_the_label_are_named(cluster, node, install, check):
    install("--set mtls.mode=permissive,injector.replicas=1")
    cluster.kubectl("create namespace shop")
    cluster.apply(*deployment("web", SERVER), service("web", "web"), namespace="shop")
    cluster.rolled_out("shop", "web")
    cluster.kubectl("label namespace shop pilotfish.io/inject=enabled")
    code, found = check()
    assert (code, set(found)) == (1, {("no-agent", WEB)})
    follow(cluster, found["no-agent", WEB])
    settle(cluster)
    assert check() == (0, {})


def test_scrape_is_a_warning_until_strict_mode_and_its_remedy_works(cluster, node, check):
    install_service_monitors(cluster)
    cluster.apply(monitor(path="/ready"), namespace="shop")
    assert names(check()) == (0, {("scrape", MONITOR)})

    cluster.helm("upgrade pilotfish CHART --reuse-values --set mtls.mode=strict --wait")
    code, found = check()
    assert (code, set(found)) == (1, {("outdated", WEB), ("scrape", MONITOR)})
    follow(cluster, found["outdated", WEB])
    settle(cluster)
    code, found = check("--namespace", "shop")
    assert (code, set(found)) == (1, {("scrape", MONITOR)})

    annotation, path, relabelings = (yaml.safe_load(text) for text in re.findall("`(.*?)`", found["scrape", MONITOR]["do"]))
    cluster.patch("/apis/apps/v1/namespaces/shop/deployments/web", {"spec": {"template": {"metadata": {"annotations": annotation}}}})
    cluster.apply(monitor(**path, **relabelings), namespace="shop")
    settle(cluster)
    assert check() == (0, {})
    (rule,), (pod,) = relabelings["relabelings"], node.pods("shop", "web-")
    address = rule["replacement"].replace("${1}", re.fullmatch(rule["regex"], f"{pod.ip}:8080")[1])
    cluster.run("curl", "-sf", f"http://{address}{path['path']}")
    cluster.kubectl("delete crd servicemonitors.monitoring.coreos.com")


def test_credential_plugin_and_a_role_without_secrets(cluster, check, tmp_path):
    cluster.kubectl("-n default create serviceaccount auditor")
    readable = "pods,services,namespaces,configmaps,deployments,statefulsets,daemonsets,mutatingwebhookconfigurations"
    cluster.kubectl(f"create clusterrole auditor --verb=get,list --resource={readable}")
    cluster.kubectl("create clusterrolebinding auditor --clusterrole=auditor --serviceaccount=default:auditor")
    version = "client.authentication.k8s.io/v1"
    credential = {"apiVersion": version, "kind": "ExecCredential", "status": {"token": cluster.kubectl("create token auditor").strip()}}
    config = json.loads(cluster.kubectl("config view --flatten --output json"))
    config["users"][0]["user"] = {
        "exec": {"apiVersion": version, "command": "echo", "args": [json.dumps(credential)], "interactiveMode": "Never"}
    }
    (tmp_path / "config").write_text(json.dumps({**config, "current-context": ""}))
    found = check("--kubeconfig", str(tmp_path / "config"), "--context", "test")
    assert names(found) == (1, {("not-checked", ""), ("injection-untested", INJECTOR)})
    for wrong in ("--context=nowhere", "--namespace=nowhere"):
        done = pilotfish("check", "--kubernetes", wrong)
        assert (done.returncode, done.stdout) == (2, "")
        assert "nowhere" in done.stderr


def test_documented_procedure_discards_a_leaked_ca(cluster, node, check):
    def roots():
        return cluster.get("/api/v1/namespaces/pilotfish/secrets/pilotfish-identity-ca")["data"]["ca.crt"]

    section = (ROOT / "docs/guides/mtls.md").read_text().partition("### A leaked CA key")[2].partition("\n#")[0]
    stop, wait, *replace, restart = (shlex.split(line) for line in re.findall(r"^\$ (kubectl .*)", section, re.MULTILINE))
    leaked = roots()
    cluster.run(*stop)
    cluster.run(*wait)
    assert names(check()) == (1, {("control-plane", INJECTOR), ("injection", INJECTOR)})
    for command in replace:
        cluster.run(*command)
    assert not shares_root(*(base64.b64decode(bundle).decode() for bundle in (leaked, roots())))
    cluster.wait(lambda: names(check()) == (1, {("discarded-ca", WEB)}), "the check to name the old pod")
    cluster.run(*restart)
    settle(cluster)
    assert check() == (0, {})
    (pod,) = node.pods("shop", "web-")
    assert output(pod, "app", "curl", "-s", "-o/dev/null", "-w%{http_code}", "http://web/ready") == "200"
    cluster.kubectl("delete namespace shop")
