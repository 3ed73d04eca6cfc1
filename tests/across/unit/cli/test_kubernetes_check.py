"""The cluster check's rules, on pods from the real injector. tests/across/kubernetes/test_check.py runs it against an API server."""

import base64
import dataclasses
import datetime
import time
from unittest.mock import Mock

import msgspec
import pytest

from agent.cli.kubernetes_check import other_meshes
from agent.cli.kubernetes_check.control_plane import check_authority, check_serving_certificates, check_workloads
from agent.cli.kubernetes_check.discovery import build_catalog, check_routes, check_service_annotations
from agent.cli.kubernetes_check.objects import Pods
from agent.cli.kubernetes_check.pods import check_namespaces, check_opt_outs, check_pods, check_services, follow_caller_lists
from agent.cli.kubernetes_check.release import Release
from agent.cli.kubernetes_check.scrapes import check_scrapes
from agent.cli.kubernetes_check.workloads import check_labels, check_misplaced, check_prefixes, check_templates
from agent.fleet.identity.authority import advance
from agent.fleet.injector.annotations import BadPod
from agent.fleet.injector.config import InjectorConfig, IssuerConfig, SidecarConfig
from agent.fleet.injector.pod import PASS_ALL, inject
from agent.fleet.injector.policy import Namespace
from agent.fleet.injector.renewal import issue
from tests.harness.command import pilotfish

DAY_S = 86_400
AUTHORITY = advance(None, time.time(), 0, 365 * DAY_S, DAY_S)
ISSUER = IssuerConfig(url="https://injector.pilotfish.svc:15444", secret="pilotfish/ca", trust_bundle=AUTHORITY.bundle())
CONFIG = InjectorConfig(issuer=ISSUER, defaults=SidecarConfig(mtls="strict"))
WORKLOAD = {"spec": {"template": {"spec": {"volumes": [{"secret": {"secretName": "tls"}}]}}}}
RELEASE = Release("pilotfish", "injector", {"webhooks": []}, [WORKLOAD], CONFIG, (PASS_ALL, PASS_ALL))
SHOP = Namespace("shop", {"pilotfish.io/inject": "enabled"})


def pod(annotations=(), **own):
    annotations = {f"pilotfish.io/{name.replace('_', '-')}": value for name, value in own.items()} | dict(annotations)
    metadata = {"name": "web", "namespace": "shop", "labels": {"app": "web"}, "annotations": annotations}
    container = {"name": "app", "image": "app", "ports": [{"name": "http", "containerPort": 8080}]}
    manifest = {"kind": "Pod", "metadata": {**metadata, "creationTimestamp": "2020-01-01T00:00:00Z"}, "spec": {"containers": [container]}}
    return inject(manifest, CONFIG).pod


def service(annotations=None, **port):
    ports = [{"name": "web", "port": 80, "targetPort": "http", "protocol": "TCP", **port}]
    metadata = {"name": "web", "namespace": "shop", "labels": {"team": "a"}, "annotations": annotations}
    return {"kind": "Service", "metadata": metadata, "spec": {"selector": {"app": "web"}, "ports": ports}}


def monitor(kind="ServiceMonitor", namespace="shop", **spec):
    endpoints = {"endpoints": [{"port": "web"}]} if kind == "ServiceMonitor" else {}
    return {"kind": kind, "metadata": {"name": "web", "namespace": namespace}, "spec": {"selector": {}, **endpoints, **spec}}


def summary(findings):
    return [(one.check, one.grave) for one in findings]


@pytest.mark.parametrize(
    ("annotations", "port", "expected"),
    [
        ({}, {}, []),
        ({"inject": "false"}, {}, [("service-without-mtls", False)]),
        ({"exclude_inbound_ports": "8000-8099"}, {}, [("service-bypass", False)]),
        ({}, {"protocol": "UDP"}, [("service-bypass", False)]),
        ({}, {"nodePort": 30080}, [("service-outside-callers", False)]),
        ({"mtls": "permissive"}, {"nodePort": 30080}, []),
        ({"redirect": "none"}, {}, [("service-bypass", True)]),
        ({"redirect": "none", "inbound_port": "8080"}, {}, [("service-bypass", True)]),
        ({"redirect": "none", "inbound_port": "8080"}, {"targetPort": 15006}, []),
    ],
)
def test_service_ports(annotations, port, expected):
    assert summary(check_services([service(**port)], Pods([pod(**annotations)]), {"shop"})) == expected


@pytest.mark.parametrize(("name", "value"), [("inject", "false"), ("mtls", "disabled")])
def test_pod_that_has_opted_out_of_its_namespaces_mtls_is_named_once(name, value):
    pods = Pods([pod(**{name: value})])
    (found,) = check_opt_outs(pods, {"shop"}, ())
    assert (found.check, found.grave, found.do) == ("plaintext-pod", False, f"Remove pilotfish.io/{name} from its pod template.")
    assert not list(check_opt_outs(pods, (), ()))
    assert not list(check_opt_outs(Pods([pod()]), {"shop"}, ()))
    assert not list(check_opt_outs(pods, {"shop"}, {found.object}))
    assert not list(check_services([service()], pods, {"shop"}, {found.object}))


@pytest.mark.parametrize("name", ["coordinator", "data"])
def test_control_plane_workload_scaled_to_zero_is_an_error(name):
    def workload(kind, name, replicas):
        metadata = {"name": name, "namespace": "pilotfish"}
        return {"kind": kind, "metadata": metadata, "spec": {"replicas": replicas}, "status": {"readyReplicas": replicas}}

    workloads = [workload("Deployment", "injector", 2), workload("StatefulSet", name, 0)]
    (found,) = check_workloads(dataclasses.replace(RELEASE, webhook={"metadata": {}}, workloads=workloads))
    assert (found.object, found.grave) == (f"pilotfish/statefulset/{name}", True)
    assert found.what.endswith("is scaled to zero")


def test_only_a_namespace_with_mtls_must_serve_it():
    assert not list(check_services([service()], Pods([pod(mtls="disabled")]), set()))
    assert summary(check_services([service()], Pods([pod(mtls="disabled"), pod()]), set())) == [("service-without-mtls", True)]


@pytest.mark.parametrize(
    ("found", "is_refused"),
    [
        (monitor(), True),
        (monitor(namespace="monitoring"), False),
        (monitor(namespace="monitoring", namespaceSelector={"any": True}), True),
        (monitor(namespace="monitoring", namespaceSelector={"matchNames": ["shop"]}), True),
        (monitor(selector={"matchExpressions": [{"key": "team", "operator": "NotIn", "values": ["a"]}]}), False),
        (monitor(selector={"matchExpressions": [{"key": "team", "operator": "Exists"}]}), True),
        (monitor(endpoints=[{"targetPort": 8080}]), True),
        (monitor(endpoints=[{"port": "other"}]), False),
        (monitor("PodMonitor", podMetricsEndpoints=[{"port": "http"}]), True),
        (monitor("PodMonitor", podMetricsEndpoints=[{"port": "pilotfish-http"}]), False),
    ],
)
def test_monitors_that_reach_a_guarded_port_are_named(found, is_refused):
    assert summary(check_scrapes([found], [], [service()], Pods([pod()]))) == [("scrape", True)] * is_refused
    assert not list(check_scrapes([found], [], [service()], Pods([pod(exclude_inbound_ports="8080")])))
    assert not list(check_scrapes([found], Pods([pod()]).all, [service()], Pods([pod()])))  # Prometheus has an agent


def test_annotations_that_the_injector_did_not_redirect_are_named():
    scraped = {"prometheus.io/scrape": "true", "prometheus.io/port": "8080"}
    assert not list(check_scrapes([], [], [], Pods([pod(scraped)])))
    (of_service,) = check_scrapes([], [], [service(scraped)], Pods([pod()]))
    assert "`pilotfish.io/metrics: 8080/metrics`" in of_service.do
    (with_tls,) = check_scrapes([], [], [], Pods([pod({**scraped, "prometheus.io/scheme": "https"})]))
    assert "list 8080 in pilotfish.io/exclude-inbound-ports" in with_tls.do


def test_later_caller_list_refuses_scrapes_and_needs_no_restart():
    pods = Pods([pod(mtls="permissive")])
    assert summary(check_scrapes([monitor()], [], [service()], pods)) == [("scrape", False)]
    follow_caller_lists(RELEASE, {"shop": Namespace("shop", SHOP.labels, {"pilotfish.io/allow-callers": "/ns/shop/*"})}, pods)
    assert summary(check_scrapes([monitor()], [], [service()], pods)) == [("scrape", True)]


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, []),
        ({"log-level": "debug"}, [("outdated", False)]),
        ({"mtls": "permissive"}, [("outdated", True)]),
        ({"mtsl": "x"}, [("annotation", True)]),
    ],
)
def test_pod_is_compared_with_a_new_one(change, expected):
    running = pod()
    running["metadata"]["annotations"] |= {f"pilotfish.io/{name}": value for name, value in change.items()}
    assert summary(check_pods(RELEASE, {"shop": SHOP}, Pods([running]), time.time())) == expected


def test_unready_agent_is_named():
    running = {**pod(), "status": {"initContainerStatuses": [{"name": "pilotfish", "ready": False}]}}
    assert summary(check_pods(RELEASE, {"shop": SHOP}, Pods([running]), time.time())) == [("agent-not-ready", True)]


@pytest.mark.parametrize(("state", "restarts", "command"), [("waiting", 0, "describe pod"), ("waiting", 3, "logs"), ("running", 0, "logs")])
def test_only_an_agent_that_has_run_has_logs_to_read(state, restarts, command):
    status = {"initContainerStatuses": [{"name": "pilotfish", "ready": False, "state": {state: {}}, "restartCount": restarts}]}
    (found,) = check_pods(RELEASE, {"shop": SHOP}, Pods([{**pod(), "status": status}]), time.time())
    assert f"kubectl -n shop {command} web" in found.do


@pytest.mark.parametrize(("since_start_s", "expected"), [(5, []), (90, [("agent-not-ready", True)])])
def test_the_wait_for_a_node_does_not_count_as_an_agents_start(since_start_s, expected):
    started = datetime.datetime.fromisoformat("2020-01-01T00:05:00Z")
    status = {"startTime": started.isoformat(), "initContainerStatuses": [{"name": "pilotfish", "ready": False}]}
    assert (
        summary(check_pods(RELEASE, {"shop": SHOP}, Pods([{**pod(), "status": status}]), started.timestamp() + since_start_s)) == expected
    )


@pytest.mark.parametrize(("age_days", "expected"), [(61, []), (80, [("expiry", False)]), (91, [("expiry", True)])])
def test_certificate_is_reported_once_its_renewal_is_overdue(age_days, expected):
    certificate = issue(["injector"], datetime.datetime.now(datetime.UTC)).certificate
    kubectl = Mock(run=Mock(return_value=base64.b64encode(certificate).decode()))
    assert summary(check_serving_certificates(kubectl, RELEASE, time.time() + age_days * DAY_S)) == expected


def secret(authority, created):
    data = {"authority.json": base64.b64encode(msgspec.json.encode(authority)).decode()}
    return Mock(find=Mock(return_value={"metadata": {"name": "ca", "creationTimestamp": f"{created}-01-01T00:00:00Z"}, "data": data}))


def test_discarded_ca_is_told_from_a_rotated_or_restored_one():
    now = time.time()
    other, pods = advance(None, now, 0, 365 * DAY_S, DAY_S), Pods([pod()])
    assert summary(check_authority(secret(other, 2021), RELEASE, pods, now)) == [("discarded-ca", True)]
    assert not list(check_authority(secret(other, 2019), RELEASE, pods, now))
    assert not list(check_authority(secret(AUTHORITY, 2021), RELEASE, pods, now))
    assert summary(check_authority(secret(AUTHORITY, 2019), RELEASE, pods, now + 350 * DAY_S)) == [("expiry", False)]


@pytest.mark.parametrize(("started", "expected"), [(2020, [("discarded-ca", True)]), (2022, [])])
def test_pod_of_the_chart_that_started_before_the_ca_is_named(started, expected):
    metadata = {"name": "data-0", "namespace": "pilotfish"}
    spec = {"containers": [{"name": "data"}], "volumes": [{"projected": {"sources": [{"secret": {"name": "ca"}}]}}]}
    status = {"containerStatuses": [{"name": "data", "state": {"running": {"startedAt": f"{started}-01-01T00:00:00Z"}}}]}
    pods = Pods([{"metadata": metadata, "spec": spec, "status": status}])
    assert summary(check_authority(secret(AUTHORITY, 2021), RELEASE, pods, time.time())) == expected


def test_missing_kubectl_is_explained(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    done = pilotfish("check", "--kubernetes")
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr.startswith("pilotfish check: cannot run kubectl")


def deployment(own=None, in_template=None):
    template = {"metadata": {"annotations": in_template}, "spec": {"containers": [{"name": "app", "image": "app"}]}}
    return {"kind": "Deployment", "metadata": {"namespace": "shop", "name": "web", "annotations": own}, "spec": {"template": template}}


@pytest.mark.parametrize(
    ("annotations", "message"),
    [
        ({"timeout": "1s"}, None),
        ({"retrys": "2"}, "did you mean pilotfish.io/retries?"),
        ({"canary": "web-2"}, "found no Service web-2"),
        ({"scaling": "max_replicas=3"}, None),
        ({"scaling": "max_replicas=3 kubernetes.name=wbe"}, "shop/deployment/wbe does not exist"),
    ],
)
def test_annotations_of_a_service(annotations, message):
    services = [service({f"pilotfish.io/{name}": text for name, text in annotations.items()})]
    found = list(check_service_annotations(build_catalog(services, []), services, Pods([]), [deployment()]))
    assert [(one.grave, message in one.what) for one in found] == ([(True, True)] if message else [])


@pytest.mark.parametrize(
    ("callers", "is_valid"),
    [
        ("/ns/shop/sa/web,/ns/shop/*,/ns/shop/sa/*,/ns/*,/*,anonymous,spiffe://cluster.local/ns/a/sa/b.c", True),
        ("/ns/shop/web", False),
        ("/ns/shop", False),
        ("/ns/shop/serviceaccount/web", False),
        ("/ns/Shop/sa/web", False),
        ("/shop/web", False),
        ("spiffe://other.example/ns/shop/sa/web", False),
        ("spiffe://cluster.localhost/ns/shop/sa/web", False),
    ],
)
def test_a_template_whose_caller_list_can_match_nobody(callers, is_valid):
    release = dataclasses.replace(RELEASE, webhook={"webhooks": [{}]})
    found = check_templates(release, {"shop": SHOP}, [deployment(in_template={"pilotfish.io/allow-callers": callers})])
    assert summary(found) == ([] if is_valid else [("annotation", True)])


@pytest.mark.parametrize(
    ("own", "in_template", "remedies"),
    [
        ({}, {"mtls": "strict"}, ["Make it an annotation."]),
        ({}, {"inbound-port": "8080"}, ["Make it an annotation."]),
        ({}, {"mtls": "true", "inject": "false"}, []),
        ({"inject": "false"}, {}, ["Move it to the pod template."]),
        ({"inject": "false"}, {"inject": "false"}, []),
        ({"inject": "enabled"}, {}, []),
    ],
)
def test_labels_of_a_workload_that_have_no_effect(own, in_template, remedies):
    workload = deployment()
    for holder, labels in ((workload, own), (workload["spec"]["template"], in_template)):
        holder["metadata"]["labels"] = {f"pilotfish.io/{name}": text for name, text in labels.items()}
    assert [one.do for one in check_labels({"shop": SHOP}, [workload])] == remedies


@pytest.mark.parametrize(("name", "count"), [("config.pilotfish.io/default-inbound-policy", 3), ("pilotfish.io/mtls", 0)])
def test_another_meshs_annotation_with_our_name_in_it(name, count):
    annotations = {name: "strict"}
    objects = [service(annotations), deployment(in_template=annotations)]
    assert summary(check_prefixes({"shop": Namespace("shop", {}, annotations)}, objects)) == [("annotation", True)] * count


@pytest.mark.parametrize(
    ("group", "kind", "count"),
    [("gateway.networking.k8s.io", "Service", 1), ("", "Service", 0), ("gateway.networking.k8s.io", "Gateway", 0)],
)
def test_a_route_whose_parent_service_has_the_default_group(group, kind, count):
    spec = {"parentRefs": [{"group": group, "kind": kind, "name": "web"}], "rules": [{}]}
    routes = [{"kind": "HTTPRoute", "metadata": {"namespace": "shop", "name": "web"}, "spec": spec}]
    parent = service({})
    parent["spec"]["clusterIPs"] = ["10.96.0.5"]
    assert summary(check_routes(build_catalog([parent], routes), routes, Pods([]), {"shop"})) == [("route", True)] * count


def test_an_annotation_on_a_workload_counts_only_if_its_template_has_it_too():
    strict = {"pilotfish.io/mtls": "strict"}
    assert [one.do for one in check_misplaced([deployment(strict), deployment(strict, strict)])] == ["Move it to the pod template."]


@pytest.mark.parametrize(
    "namespace",
    [
        Namespace("shop", annotations={"pilotfish.io/inject": "enabled"}),
        Namespace("shop", {"pilotfish.io/inject": "enable"}),
        Namespace("shop", {"pilotfish.io/inject": "enabled", "pilotfish.io/mtls": "strict"}),
    ],
)
def test_labels_and_annotations_of_a_namespace_that_are_mixed_up(namespace):
    assert summary(check_namespaces(RELEASE, {"shop": namespace})) == [("annotation", True)]


@pytest.mark.parametrize(
    ("settings", "remedies"),
    [
        ({"config.linkerd.io/skip-outbound-ports": "25"}, ["pilotfish.io/exclude-outbound-ports"]),
        ({"proxy.istio.io/config": "{}", "linkerd.io/inject": "enabled"}, ["Remove it", "Remove it"]),
        ({"linkerd.io/inject": "disabled", "sidecar.istio.io/inject": "false"}, []),
        ({"linkerd.io/inject": "enabled", "pilotfish.io/inject": "false"}, []),
    ],
)
def test_settings_of_other_meshes_in_a_namespace_that_has_moved(settings, remedies):
    workloads = [deployment(in_template=settings)]
    found = list(other_meshes.check_settings({"shop": SHOP}, workloads))
    assert all(remedy in one.do for remedy, one in zip(remedies, found, strict=True))
    assert list(other_meshes.check_settings({}, workloads)) == []


@pytest.mark.parametrize(
    ("container", "labels", "remedy"),
    [
        ("linkerd-proxy", {}, "linkerd.io/inject: disabled"),
        ("istio-proxy", {}, "sidecar.istio.io/inject"),
        ("app", {"istio.io/dataplane-mode": "ambient"}, "istio.io/dataplane-mode: none"),
    ],
)
def test_a_pod_in_another_mesh_is_refused_with_the_remedy(container, labels, remedy):
    manifest = {"kind": "Pod", "spec": {"containers": [{"name": container, "image": "app"}]}}
    with pytest.raises(BadPod, match=remedy):
        inject(manifest, CONFIG, namespace=Namespace("shop", labels))
