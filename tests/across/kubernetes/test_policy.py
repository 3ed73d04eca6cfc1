"""Defaults and floors from Namespaces and the chart, as a real API server enforces them and running agents follow them."""

import pytest

from tests.across.kubernetes.manifests import IDLE, SERVER, admin, call, deployment, output, service
from tests.across.kubernetes.node import PROBER

ENABLED = {"pilotfish.io/inject": "enabled"}
PROTECTED = ({"mtls": "strict"}, {"allow-callers": "/ns/shop/*"}, {"config": "own"}, {"inbound-port": "8080"})


@pytest.fixture(scope="module", autouse=True)
def release(install):
    install("--set mtls.mode=permissive,injector.replicas=1")


def ours(annotations):
    return {f"pilotfish.io/{name}": value for name, value in annotations.items()}


def make_namespace(cluster, name, labels=None, annotations=None):
    metadata = {"name": name, "labels": labels or {}, "annotations": ours(annotations or {})}
    cluster.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    cluster.wait(lambda: cluster.get(f"/api/v1/namespaces/{name}/serviceaccounts/default"), "the default ServiceAccount")


def admission(cluster, namespace, annotations=None, labels=None, **spec):
    """`injected`, `plain`, or the reason for which the API server refuses the pod."""
    metadata = {"name": "trial", "annotations": ours(annotations or {}), "labels": ours(labels or {})}
    pod = {"metadata": metadata, "spec": {"containers": [{"name": "app", "image": "app"}], **spec}}
    reply = cluster.api.post(f"/api/v1/namespaces/{namespace}/pods?dryRun=All", json=pod).json()
    if reply["kind"] == "Status":
        return reply["message"]
    return "injected" if "pilotfish.io/injected" in reply["metadata"].get("labels", {}) else "plain"


def with_agent(cluster, namespace, mtls):
    """The arguments of `admission` for a manifest that was injected earlier, as one from `--patch` or a backup was."""
    pod = {"metadata": {"name": "trial", "annotations": ours({"mtls": mtls})}, "spec": {"containers": [{"name": "app", "image": "app"}]}}
    spec = cluster.api.post(f"/api/v1/namespaces/{namespace}/pods?dryRun=All", json=pod).raise_for_status().json()["spec"]
    return {"labels": {"injected": "true"}, **spec}


def events(cluster, namespace, reason):
    return [event["message"] for event in cluster.get(f"/api/v1/namespaces/{namespace}/events?fieldSelector=reason={reason}")["items"]]


def test_a_pod_that_asks_for_protection_gets_it_or_is_refused(cluster):
    make_namespace(cluster, "unlabelled")
    make_namespace(cluster, "disabled", {"pilotfish.io/inject": "disabled"})
    make_namespace(cluster, "forgotten", annotations={"mtls": "strict"})
    cluster.wait(lambda: admission(cluster, "unlabelled", {"inject": "true"}) == "injected", "the webhook")
    for annotations in PROTECTED:
        assert admission(cluster, "unlabelled", annotations) == "injected"
        assert "ask for protection" in admission(cluster, "disabled", annotations)
        assert "never injected" in admission(cluster, "kube-system", annotations)
    assert "label the namespace" in admission(cluster, "forgotten")
    assert admission(cluster, "forgotten", labels={"inject": "true"}) == "injected"
    for namespace in ("unlabelled", "disabled", "kube-system"):
        assert admission(cluster, namespace) == admission(cluster, namespace, {"cache-size": "1GiB"}) == "plain"


def test_a_pod_cannot_lower_its_namespaces_floor(cluster):
    make_namespace(cluster, "bank", ENABLED, {"mtls": "strict", "enforce": "mtls"})
    assert admission(cluster, "bank") == "injected"
    assert "requires strict mTLS" in admission(cluster, "bank", {"mtls": "permissive"})
    for lowered in ({"annotations": {"inject": "false"}}, {"labels": {"inject": "false"}}, {"hostNetwork": True}):
        assert "enforces mTLS" in admission(cluster, "bank", **lowered)
    backup = {"name": "backup", "image": "pilotfish:1", "command": ["pilotfish", "backup", "save"]}
    assert admission(cluster, "bank", labels={"inject": "false"}, containers=[backup]) == "plain"
    assert "enforces mTLS" in admission(cluster, "bank", labels={"inject": "false"}, containers=[backup | {"image": "app"}])


def test_a_manifest_that_has_an_agent_cannot_avoid_protection(cluster):
    make_namespace(cluster, "source", ENABLED)
    make_namespace(cluster, "vault", ENABLED, {"mtls": "strict", "enforce": "mtls"})
    make_namespace(cluster, "unlabelled-vault", annotations={"mtls": "strict", "enforce": "mtls"})
    make_namespace(cluster, "unlabelled-list", annotations={"allow-callers": "/ns/shop/*"})
    disabled, permissive, strict = (with_agent(cluster, "source", mode) for mode in ("disabled", "permissive", "strict"))
    opted_out = disabled | {"labels": {"injected": "true", "inject": "false"}}
    assert "enforces mTLS" in admission(cluster, "vault", **opted_out)
    assert "weaker mTLS" in admission(cluster, "source", {"mtls": "strict"}, **opted_out)
    assert "weaker mTLS" in admission(cluster, "unlabelled-vault", {"mtls": "permissive"}, **permissive)
    assert "weaker mTLS" in admission(cluster, "unlabelled-list", **disabled)
    assert admission(cluster, "source", **opted_out) == admission(cluster, "vault", **strict) == "injected"
    assert admission(cluster, "unlabelled-vault", **strict) == admission(cluster, "unlabelled-list", **permissive) == "injected"


def test_misplaced_and_misspelt_annotations_are_reported_when_applied(cluster):
    with pytest.raises(AssertionError, match=r"did you mean pilotfish\.io/allow-callers"):
        make_namespace(cluster, "typo", ENABLED, {"allow-caller": "/ns/shop/*"})
    _, workload = deployment("misplaced", IDLE)
    workload["metadata"]["annotations"] = ours({"mtls": "strict"})
    created = cluster.api.post("/apis/apps/v1/namespaces/default/deployments?dryRun=All", json=workload).raise_for_status()
    assert "move them to its pod template" in created.headers["Warning"]


def test_running_pods_follow_caller_lists_and_report_other_changes(cluster, node):
    make_namespace(cluster, "shop", ENABLED)
    server = deployment("api", SERVER)
    server[1]["spec"]["template"]["metadata"]["annotations"] = ours({"config": "own"})
    config_map = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "own"}, "data": {"pilotfish.yaml": "why: { recent: 7 }"}}
    cluster.apply(config_map, *server, service("api", "api"), *deployment("web", IDLE), namespace="shop")
    cluster.rolled_out("shop", "api", "web")
    (api,), (web,) = node.pods("shop", "api-"), node.pods("shop", "web-")
    settings = admin(api, "/config")
    assert (settings["why"]["recent"], settings["egress"]["unmatched"]) == (7, "pass")

    def await_call(error):
        cluster.wait(lambda: call(web, "get", "http://api/")[0].get("error") == error, f"a call with the error {error}")

    await_call(None)
    cluster.kubectl("annotate namespace shop pilotfish.io/allow-callers=/ns/ops/*")
    await_call(403)
    cluster.kubectl(f"-n shop annotate pod {api.metadata['name']} pilotfish.io/allow-callers=/ns/shop/sa/web")
    await_call(None)
    assert admin(api, "/status")["identity"]["allowed_callers"] == ["/ns/shop/sa/web"]
    assert events(cluster, "shop", "RestartNeeded") == []
    cluster.kubectl("annotate namespace shop pilotfish.io/mtls=strict")
    assert "mtls is permissive, not strict" in cluster.wait(lambda: events(cluster, "shop", "RestartNeeded"), "the Event")[0]
    cluster.kubectl("annotate namespace shop pilotfish.io/enforce=allow-callers")
    await_call(403)


def test_callers_pass_through_the_agent_in_proxy_mode_and_run_no_hook(cluster, node):
    make_namespace(cluster, "front", ENABLED, {"mtls": "disabled", "inbound-port": "8080"})
    lifecycle = {"preStop": {"httpGet": {"path": "/quit", "port": 8080}}}
    cluster.apply(*deployment("api", SERVER | {"lifecycle": lifecycle}), namespace="front")
    cluster.apply(*deployment("outsider", IDLE))
    cluster.rolled_out("front", "api")
    cluster.rolled_out("default", "outsider")
    (api,), (outsider,) = node.pods("front", "api-"), node.pods("default", "outsider-")
    assert "via: 1.1 pilotfish" in output(outsider, "app", "curl", "-sfi", f"http://{api.ip}:8080/").lower()
    hook = api.spec["containers"][0]["lifecycle"]["preStop"]["httpGet"]
    url, (header,) = f"http://{api.ip}:{hook['port']}{hook['path']}", hook["httpHeaders"]
    assert "only the kubelet" in output(outsider, "app", "curl", "-s", "-H", f"{header['name']}: {header['value']}", url)
    assert PROBER.get(url, headers={header["name"]: header["value"]}).status_code == 200


def test_only_pods_that_ask_for_no_protection_start_while_the_injector_is_down(cluster, node):
    make_namespace(cluster, "open", ENABLED)
    make_namespace(cluster, "closed", ENABLED, {"allow-callers": "/ns/shop/*"})
    disabled, permissive, strict = (with_agent(cluster, "open", mode) for mode in ("disabled", "permissive", "strict"))
    cluster.kubectl("-n pilotfish scale deployment pilotfish-injector --replicas 0")
    cluster.wait(lambda: not node.pods("pilotfish", "pilotfish-injector"), "the injector to end")
    for annotations in PROTECTED:
        assert "the injector is unavailable" in admission(cluster, "open", annotations)
    assert "the injector is unavailable" in admission(cluster, "closed")
    assert "the injector is unavailable" in admission(cluster, "closed", **disabled)
    assert "the injector is unavailable" in admission(cluster, "open", {"mtls": "strict"}, **permissive)
    assert admission(cluster, "open", **disabled) == admission(cluster, "closed", {"mtls": "strict"}, **strict) == "injected"
    assert admission(cluster, "open") == admission(cluster, "open", {"mtls": "permissive", "inbound-port": "0"}) == "plain"
    assert admission(cluster, "closed", {"allow-callers": ""}) == admission(cluster, "closed", labels={"inject": "false"}) == "plain"


def test_the_chart_sets_a_floor_for_labelled_namespaces(cluster):
    make_namespace(cluster, "meshed", ENABLED)
    cluster.helm("upgrade pilotfish CHART --reuse-values --force-conflicts --wait --set mtls.mode=strict,injector.enforce={mtls}")
    cluster.wait(lambda: "requires strict mTLS" in admission(cluster, "meshed", {"mtls": "disabled"}), "the floor")
    assert "enforces mTLS" in admission(cluster, "meshed", labels={"inject": "false"})
    assert (admission(cluster, "meshed"), admission(cluster, "default")) == ("injected", "plain")
    with pytest.raises(AssertionError, match="requires strict mTLS"):
        cluster.kubectl("annotate namespace meshed pilotfish.io/mtls=permissive")


def test_running_pods_follow_the_charts_caller_list(cluster, node):
    make_namespace(cluster, "followers", ENABLED)
    upgrade = "upgrade pilotfish CHART --reuse-values --force-conflicts --wait"
    cluster.helm(upgrade)  # restores the injector's replicas
    cluster.apply(*deployment("api", IDLE), namespace="followers")
    cluster.rolled_out("followers", "api")
    (api,) = node.pods("followers", "api-")
    assert admin(api, "/status")["identity"]["allowed_callers"] is None
    cluster.helm(f"{upgrade} --set injector.defaults.allow_callers={{/ns/ops/*}}")
    cluster.wait(lambda: admin(api, "/status")["identity"]["allowed_callers"] == ["/ns/ops/*"], "the chart's list")
