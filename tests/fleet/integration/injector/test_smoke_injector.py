"""The injector as an admission webhook and as an offline command."""

import datetime
import json
import ssl
from pathlib import Path
from typing import Any

import pytest
import yaml

from agent.fleet.injector.renewal import issue
from tests.harness.command import pilotfish
from tests.harness.kubernetes.injector import SERVICE, InjectorProcess, applied
from tests.harness.kubernetes.validation import problems
from tests.harness.wait import wait_until

SENT_BY_A_REPLICASET: dict[str, Any] = {
    "kind": "Pod",
    "apiVersion": "v1",
    "metadata": {
        "generateName": "web-5d8f9c7b6-",
        "creationTimestamp": None,
        "labels": {"app": "web", "pod-template-hash": "5d8f9c7b6"},
        "ownerReferences": [
            {
                "apiVersion": "apps/v1",
                "kind": "ReplicaSet",
                "name": "web-5d8f9c7b6",
                "uid": "a",
                "controller": True,
                "blockOwnerDeletion": True,
            }
        ],
    },
    "spec": {
        "volumes": [
            {"name": "kube-api-access-x", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}], "defaultMode": 420}}
        ],
        "containers": [
            {
                "name": "web",
                "image": "nginx:1.29",
                "ports": [{"containerPort": 8080, "protocol": "TCP"}],
                "resources": {},
                "volumeMounts": [
                    {"name": "kube-api-access-x", "readOnly": True, "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount"}
                ],
                "terminationMessagePath": "/dev/termination-log",
                "terminationMessagePolicy": "File",
                "imagePullPolicy": "IfNotPresent",
            }
        ],
        "restartPolicy": "Always",
        "terminationGracePeriodSeconds": 30,
        "dnsPolicy": "ClusterFirst",
        "serviceAccountName": "default",
        "serviceAccount": "default",
        "securityContext": {},
        "schedulerName": "default-scheduler",
        "tolerations": [{"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300}],
        "priority": 0,
        "enableServiceLinks": True,
        "preemptionPolicy": "PreemptLowerPriority",
    },
    "status": {},
}


def annotated(**annotations: str) -> dict[str, Any]:
    named = {f"pilotfish.io/{name.replace('_', '-')}": value for name, value in annotations.items()}
    return {**SENT_BY_A_REPLICASET, "metadata": {**SENT_BY_A_REPLICASET["metadata"], "annotations": named}}


def test_agent_runs_standalone_without_fleet_keys(tmp_path: Path) -> None:
    (tmp_path / "agent.yaml").write_text("services: { fleet: { hosts: [api], endpoints: ['api.shop:80'] } }\n")
    (tmp_path / "alone.yaml").write_text("services: { alone: { hosts: [api], endpoints: ['api.shop:80'] } }\n")
    config = {"agent_config": "agent.yaml", "alone_config": "alone.yaml", "defaults": {"secret": "keys"}, "secret_namespaces": ["shop"]}
    with InjectorProcess(tmp_path, **config) as injector:
        for namespace, service, secrets, warnings in (("shop", "fleet", ["keys"], 0), ("other", "alone", [], 1)):
            response = injector.review(SENT_BY_A_REPLICASET, namespace=namespace)
            pod = applied(SENT_BY_A_REPLICASET, response)
            assert service in pod["metadata"]["annotations"]["pilotfish.io/agent-config"]
            assert [one["secret"]["secretName"] for one in pod["spec"]["volumes"] if "secret" in one] == secrets
            assert len(response.get("warnings", ())) == warnings
        assert "will not join the fleet: namespace other" in response["warnings"][0]
        own = injector.review(annotated(secret="own"), namespace="other")
        assert '"secretName": "own"' in json.dumps(applied(annotated(secret="own"), own))


def test_pods_are_reviewed_over_tls_and_the_certificate_reloads(tmp_path: Path) -> None:
    (tmp_path / "agent.yaml").write_text("services: { api: { hosts: [api], endpoints: ['api.shop:80'] } }\n")
    with InjectorProcess(tmp_path, agent_config="agent.yaml") as injector:
        pod = applied(SENT_BY_A_REPLICASET, injector.review(SENT_BY_A_REPLICASET))
        assert problems({**pod, "metadata": {**pod["metadata"], "name": "web-1"}}, "1.33") == []
        assert [one["name"] for one in pod["spec"]["initContainers"]] == ["pilotfish"]
        assert "api.shop:80" in pod["metadata"]["annotations"]["pilotfish.io/agent-config"]
        assert "patch" not in injector.review(pod)  # invoked again, for another webhook's changes

        assert "patch" not in injector.review(annotated(inject="false"))
        refused = injector.review(annotated(cache_size="lots"))
        assert refused["allowed"] is False
        assert "annotation pilotfish.io/cache-size: found 'lots'" in refused["status"]["message"]
        assert injector.review(None, operation="DELETE") == {"uid": refused["uid"], "allowed": True}
        for nonsense in (
            b"",
            b"[]",
            b"{",
            b'{"request": 7}',
            b'{"apiVersion": "admission.k8s.io/v1beta1", "request": {"uid": "1"}}',
            b"[" * 99_999,
        ):
            status, told = injector.ask("/inject", nonsense)
            assert (status, list(json.loads(told))) == (400, ["error"])
        metrics = injector.ask("/metrics")[1].decode()
        for outcome, count in (("injected", 1), ("left", 3), ("refused", 1), ("admitted", 0), ("bad", 6)):
            assert f'pilotfish_injector_reviews_total{{outcome="{outcome}"}} {count}.0' in metrics

        before = injector.authority
        injector.certify()
        after = injector.authority

        def taken() -> bool:
            try:
                return injector.ask("/healthz")[0] == 200
            except ssl.SSLCertVerificationError:
                return False

        wait_until(taken, "the new certificate to be used")
        injector.authority = before
        assert not taken()
        injector.authority = after
        (tmp_path / "..data" / "tls.key").write_bytes(issue([SERVICE], datetime.datetime.now(datetime.UTC)).key)
        wait_until(lambda: injector.event("certificates_unreadable"), "a key of another certificate to be told of")
        assert taken()


def test_invalid_annotations_can_admit_a_pod_uninjected(tmp_path: Path) -> None:
    with InjectorProcess(tmp_path, on_problem="admit") as injector:
        response = injector.review(annotated(mode="magic"))
        assert (response["allowed"], "patch" in response) == (True, False)
        assert "found 'magic'" in response["warnings"][0]


@pytest.mark.parametrize(
    ("config", "words"), [("{ certificate: /nowhere }", "No such file"), ("{ agent_config: bad.yaml }", "unknown key")]
)
def test_injector_reports_startup_errors(tmp_path: Path, config: str, words: str) -> None:
    (tmp_path / "bad.yaml").write_text("sevices: {}\n")
    (tmp_path / "injector.yaml").write_text(f"injector: {config}\n")
    done = pilotfish("injector", "--config", str(tmp_path / "injector.yaml"))
    assert done.returncode == 2
    assert words in done.stderr
    assert "Traceback" not in done.stderr


def test_patch_prints_injected_manifests() -> None:
    template = {"metadata": {"labels": {"app": "web"}}, "spec": SENT_BY_A_REPLICASET["spec"]}
    job = {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "count", "image": "shop:1"}]}}}
    documents = [
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {"selector": {}, "template": template}},
        {
            "apiVersion": "batch/v1",
            "kind": "CronJob",
            "metadata": {"name": "count"},
            "spec": {"schedule": "@daily", "jobTemplate": {"spec": job}},
        },
    ]
    done = pilotfish("injector", "--patch", "-", given=yaml.safe_dump_all(documents))
    assert done.returncode == 0, done.stderr
    service, deployment, cron = yaml.safe_load_all(done.stdout)
    assert service == documents[0]
    for document in (deployment, cron):
        assert problems(document, "1.33") == []
    assert deployment["spec"]["template"]["spec"]["initContainers"][0]["name"] == "pilotfish"
    assert cron["spec"]["jobTemplate"]["spec"]["template"]["spec"]["initContainers"][0]["name"] == "pilotfish"
    assert pilotfish("injector", "--patch", "-", given=done.stdout).stdout == done.stdout


@pytest.mark.parametrize(
    ("source", "keeps_own", "warns"),
    [
        ({"metadata": {"name": "net"}, "data": {"HTTP_PROXY": "http://proxy.example.com"}}, True, False),
        ({"metadata": {"name": "net"}, "data": {"LEVEL": "debug"}}, False, False),
        ({"metadata": {"name": "net", "namespace": "other"}, "data": {"HTTP_PROXY": "http://proxy.example.com"}}, False, True),
    ],
)
def test_patching_keeps_a_proxy_from_the_manifests_config_map(source: dict[str, Any], keeps_own: bool, warns: bool) -> None:
    container = {"name": "web", "image": "web", "envFrom": [{"configMapRef": {"name": "net"}}]}
    documents = [{"kind": "ConfigMap", **source}, {"kind": "Pod", "metadata": {"name": "web"}, "spec": {"containers": [container]}}]
    done = pilotfish("injector", "--patch", "-", given=yaml.safe_dump_all(documents))
    _, pod = yaml.safe_load_all(done.stdout)
    (proxy,) = (one for one in pod["spec"]["containers"][0]["env"] if one["name"] == "HTTP_PROXY")
    assert proxy.get("value") == (None if keeps_own else "http://127.0.0.1:15001")
    assert ("valueFrom" in proxy, "ConfigMap/net is not in the manifest" in done.stderr) == (keeps_own, warns)
    assert pilotfish("injector", "--patch", "-", given=done.stdout).stdout == done.stdout


def test_patching_sees_the_namespaces_and_config_maps_in_a_list() -> None:
    container = {"name": "web", "image": "web", "envFrom": [{"configMapRef": {"name": "net"}}]}
    items = [
        {"kind": "Namespace", "metadata": {"name": "shop", "annotations": {"pilotfish.io/inbound-port": "8080"}}},
        {"kind": "ConfigMap", "metadata": {"name": "net", "namespace": "shop"}, "data": {"HTTP_PROXY": "http://proxy.example.com"}},
        {"kind": "Pod", "metadata": {"name": "web", "namespace": "shop"}, "spec": {"containers": [container]}},
    ]
    done = pilotfish("injector", "--patch", "-", given=yaml.safe_dump({"kind": "List", "items": items}))
    spec = yaml.safe_load(done.stdout)["items"][2]["spec"]
    (proxy,) = (one for one in spec["containers"][0]["env"] if one["name"] == "HTTP_PROXY")
    assert proxy["valueFrom"]["configMapKeyRef"]["name"] == "net"
    assert "pilotfish-redirect" in [one["name"] for one in spec["initContainers"]]


@pytest.mark.parametrize("text", ["a: [", "kind: Pod\nspec: 7\n", "\x00"])
def test_invalid_file_is_reported(text: str) -> None:
    done = pilotfish("injector", "--patch", "-", given=text)
    assert done.returncode == 2
    assert done.stderr.startswith("-: ")
    assert "Traceback" not in done.stderr


def test_reviews_that_would_fill_the_memory_are_refused_and_large_pods_are_not(tmp_path: Path) -> None:
    with InjectorProcess(tmp_path) as injector:
        for value, status in ((b"[" + b"[]," * 2_000_000 + b"[]]", 413), (b"[" * 500 + b"]" * 500, 400)):
            assert injector.ask("/inject", b'{"request": {"object": %s}}' % value)[0] == status
        pod = json.loads(json.dumps(SENT_BY_A_REPLICASET))
        pod["spec"]["containers"][0]["env"] = [{"name": f"LIST_{number}", "value": "1," * 200} for number in range(3000)]
        assert len(applied(pod, injector.review(pod))["spec"]["containers"][0]["env"]) >= 3000
