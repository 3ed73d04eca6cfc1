"""The chart's defaults and upgrades, with Helm 3. The tests share one release."""

import json

import pytest

from tests.across.containers.chart.kubernetes import (
    CHART,
    HELM_3,
    admit,
    await_injection,
    create_namespace,
    get,
    helm,
    kubectl,
    rolled_out,
    wait,
)
from tests.across.containers.chart.pods import IDLE, SERVER, deployment, injectors, names, pods, served_by, service
from tests.across.containers.cluster import FULL, TIMEOUT, apply
from tests.across.containers.shell import eventually

SMALL = {"limits": {"cpu": "100m", "memory": "64Mi"}, "requests": {"cpu": "100m", "memory": "64Mi"}}
UPGRADE = f"upgrade pilotfish {CHART} --reuse-values"
METRICS_API = "/apis/external.metrics.k8s.io/v1beta1"


def sidecar(pod):
    return next((one for one in pod["spec"].get("initContainers", ()) if one["name"] == "pilotfish"), None)


@pytest.fixture(scope="module", autouse=True)
def release(install):
    install({"injector": {"replicas": 1}}, HELM_3)
    create_namespace("shop")
    await_injection("shop")


@pytest.fixture(scope="module")
def web():
    apply(
        "shop",
        service("api", "api"),
        service("undiscovered", "api", annotations={"pilotfish.io/discovery": "false"}),
        *deployment("api", SERVER, 2, {"inject": "false"}),
        *deployment("web", IDLE, annotations={"cache-size": "16MiB"}),
    )
    rolled_out("shop", "api", "web")
    return pods("shop", "web-")[0]


def test_proxy_mode_balances_one_connection_over_pods(web):
    assert served_by(web.call("get", "http://api/", 100)) == names(pods("shop", "api-"))


def test_passthrough_behind_a_cluster_ip_spreads_over_pods(web):
    results = web.call("connect", "http://undiscovered/", 100)
    assert served_by(results) == names(pods("shop", "api-"))
    assert 25 <= sum(result["pod"] == results[0]["pod"] for result in results) <= 75
    assert web.admin("/why?target=/")["service"] == "passthrough"


def test_debug_copy_runs_with_the_same_sidecar(web):
    kubectl(f"-n shop debug {web.name} --copy-to=copy --profile=general --image={FULL} -- sleep infinity")
    copy = wait(lambda: [pod for pod in pods("shop", "copy") if pod.ready], "the copy")[0]
    assert copy.admin("/config")["cache"]["size"] == 16 * 2**20
    kubectl("-n shop delete pod copy --now --wait=false")


@pytest.mark.parametrize(("annotations", "cpu"), [({}, "100m"), ({"pilotfish.io/cpu-request": "50m"}, "50m")])
@pytest.mark.parametrize("resources", [{"container": {"resources": SMALL}}, {"resources": SMALL}], ids=["container", "pod"])
def test_guaranteed_pod_stays_small_and_guaranteed(resources, annotations, cpu):
    pod = admit("shop", {"pilotfish.io/mode": "transparent", **annotations}, **resources)
    assert pod["status"]["qosClass"] == "Guaranteed"
    redirect, agent = (one["resources"]["requests"]["cpu"] for one in pod["spec"]["initContainers"])
    assert agent == cpu
    assert int(redirect.removesuffix("m")) <= int(cpu.removesuffix("m")) + 100  # what the pod reserves anyway


def test_memory_limit_is_kept():
    assert sidecar(admit("shop", {"pilotfish.io/memory-limit": "100Mi"}))["resources"]["limits"]["memory"] == "100Mi"


def test_limit_range_admits_both_containers():
    create_namespace("limited")
    limit = {"type": "Container", "max": {"cpu": "500m", "memory": "200Mi"}, "defaultRequest": {"cpu": "200m"}}
    spec = {"limits": [{**limit, "maxLimitRequestRatio": {"cpu": "3"}}]}
    apply("limited", {"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "small"}, "spec": spec})
    pod = admit("limited", {"pilotfish.io/mode": "transparent"})
    assert [one["resources"]["limits"] for one in pod["spec"]["initContainers"]] == [limit["max"]] * 2


@pytest.fixture(scope="module")
def fleet():
    """Enables the coordinator, while a paused rollout keeps the old injector in service."""
    create_namespace("temporary")
    scaling = {"namespaces": ["temporary"], "externalMetrics": {"enabled": True}}
    agent = {"announce": [{"service": "cart", "address": "${POD_IP}:8080"}], "services": {"cart": {"hosts": ["cart"], "discovered": True}}}
    values = {
        "coordinator": {"enabled": True, "replicas": 1, "persistence": {"enabled": False}, "scaling": scaling},
        "fleet": {"namespaces": ["shop", "temporary"]},
        "injector": {"agentConfig": agent},
    }
    kubectl("-n pilotfish rollout pause deployment/pilotfish-injector")
    helm(f"{UPGRADE} --values -", HELM_3, json.dumps(values))
    apply("shop", *deployment("cart", SERVER, annotations={"service": "checkout"}))
    rolled_out("shop", "cart")
    kubectl("-n pilotfish rollout resume deployment/pilotfish-injector")
    rolled_out("pilotfish", "pilotfish-injector")


def test_pod_created_during_the_upgrade_joins_the_fleet(fleet):
    (cart,) = pods("shop", "cart-")
    assert cart.admin("/config")["control"]["service"] == "checkout"
    wait(lambda: cart.admin("/status")["control"]["connected"], "the coordinator connection")
    wait(lambda: f"{cart.ip}:8080" in json.dumps(cart.admin("/clusters")), "the pod to announce its own address")


def test_injection_survives_forced_upgrade_and_rollback(fleet):
    for command in (f"{UPGRADE} --force", "rollback pilotfish --force"):
        helm(command, HELM_3)
        await_injection("shop")
        eventually(f"kubectl get --raw {METRICS_API}")


def test_upgrade_skips_a_deleted_namespace(fleet):
    kubectl(f"delete namespace temporary {TIMEOUT}")
    assert "namespace temporary does not exist" in helm(UPGRADE, HELM_3)


def test_no_pod_misses_mtls_while_it_is_being_enabled():
    kubectl("-n pilotfish rollout pause deployment/pilotfish-injector")
    helm(f"{UPGRADE} --set mtls.mode=permissive", HELM_3)
    apply("shop", *deployment("late", IDLE))
    wait(lambda: "mTLS needs the issuer" in kubectl("-n shop describe replicaset late"), "the old injector to refuse")
    kubectl("-n pilotfish rollout resume deployment/pilotfish-injector")
    rolled_out("shop", "late")
    (pod,) = get("-n shop pods --selector app=late")["items"]
    assert pod["metadata"]["labels"]["pilotfish.io/mtls"] == "true"


def test_rollback_of_mtls_fails_no_call():
    apply("shop", service("old", "old"), *deployment("old", SERVER))
    rolled_out("shop", "old")
    (late,) = pods("shop", "late-")
    wait(lambda: late.call("get", "http://old/")[0].get("caller"), "a call over mTLS")
    helm("rollback pilotfish --wait", HELM_3)
    wait(lambda: len(injectors()) == 1, "the issuer to end")
    kubectl("-n shop rollout restart deployment/old")
    rolled_out("shop", "old")
    wait(lambda: len(pods("shop", "old-")) == 1, "the server with mTLS to end")
    assert served_by(late.call("connect", "http://old/", 5)) == names(pods("shop", "old-"))


def test_a_strict_pod_is_refused_while_no_injector_runs():
    kubectl("-n pilotfish scale deployment/pilotfish-injector --replicas=0")
    wait(lambda: not injectors(), "the injector to end")
    assert sidecar(admit("shop", {"pilotfish.io/mtls": "permissive"})) is None
    for annotations in ({"pilotfish.io/mtls": "strict"}, {"pilotfish.io/allow-callers": "/ns/shop/*"}):
        with pytest.raises(AssertionError, match="the injector is unavailable"):
            admit("shop", annotations)
