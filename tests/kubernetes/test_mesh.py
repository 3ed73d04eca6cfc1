"""A labelled namespace without any ConfigMap, under strict mTLS, installed with Helm 4."""

import time

import pytest
import yaml

from tests.harness.agent import ROOT
from tests.harness.programs import require_program
from tests.kubernetes.manifests import IDLE, SERVER, admin, call, deployment, load, names, output, postgres, redis, served_by, service

ONLY_WEB = {"allow-callers": "/ns/mesh/sa/web"}
TARGETS = [("get", "http://api/"), ("grpc", "api:9000")]
ROUTES = "/apis/gateway.networking.k8s.io/v1/namespaces/mesh/httproutes"


@pytest.fixture(scope="module", autouse=True)
def web(cluster, node, install):
    install("--set mtls.mode=strict")
    cluster.namespace("mesh")
    cluster.wait(lambda: "initContainers" in cluster.admit("mesh")["spec"], "injection")
    cluster.apply(
        *(service(name, "blue") for name in ("api", "switched", "routed", "cached")),
        service("green", "green"),
        service("db", "db", [(5432, 5432)]),
        service("db-headless", "db", [(5432, 5432)], clusterIP="None"),
        *deployment("blue", SERVER, 2, ONLY_WEB),
        *deployment("green", SERVER),
        *deployment("db", postgres(), annotations=ONLY_WEB),
        *deployment("web", IDLE),
        *deployment("outsider", IDLE, annotations={"inject": "false"}),
        namespace="mesh",
    )
    cluster.rolled_out("mesh", "blue", "green", "db", "web", "outsider")
    return node.pods("mesh", "web-")[0]


@pytest.mark.parametrize(("kind", "target"), TARGETS)
def test_requests_are_balanced_and_carry_the_identity(node, web, kind, target):
    results = call(web, kind, target, 100)
    assert served_by(results) == names(node.pods("mesh", "blue-"))
    assert {result["caller"] for result in results} == {"spiffe://cluster.local/ns/mesh/sa/web"}


@pytest.mark.parametrize("host", ["db", "db-headless"])
def test_postgres(web, host):
    (result,) = call(web, "sql", host)
    assert result.get("answer") == 42, result


def test_pod_address_reaches_that_pod(node, web):
    for pod in node.pods("mesh", "blue-"):
        assert served_by(call(web, "get", f"http://{pod.ip}:8080/", 10)) == names([pod])


def test_pod_reaches_itself_through_its_service(node):
    (green,) = node.pods("mesh", "green-")
    assert served_by(call(green, "get", "http://green/")) == names([green])


def test_wrong_identity_is_refused(node):
    (green,) = node.pods("mesh", "green-")
    assert call(green, "get", "http://api/")[0]["error"] == 403
    assert "PERMISSION_DENIED" in call(green, "grpc", "api:9000")[0]["error"]
    assert "OperationalError" in call(green, "sql", "db")[0]["error"]
    assert "/ns/mesh/sa/green" in node.pods("mesh", "db-")[0].log("pilotfish")


def test_plaintext_is_refused(node):
    (outsider,) = node.pods("mesh", "outsider-")
    for kind, target in (("get", "http://green/"), ("grpc", "green:9000"), ("sql", "db")):
        assert "error" in call(outsider, kind, target)[0]
    assert outsider.ip in node.pods("mesh", "green-")[0].log("pilotfish")


def test_selector_switch_takes_effect_within_two_seconds(cluster, node, web):
    with load(web, "get", "http://switched/") as results:
        switched = time.time()
        cluster.patch("/api/v1/namespaces/mesh/services/switched", {"spec": {"selector": {"app": "green"}}})
        cluster.wait(lambda: results[-1]["at"] > switched + 3, "three seconds of requests")
    assert served_by(results) > names(node.pods("mesh", "green-"))
    delay_s = max(result["at"] for result in results if result["pod"].startswith("blue-")) - switched
    print(f"selector switch: the last request to an old pod started after {delay_s:.2f} s")
    assert delay_s < 2


def test_annotation_turns_on_caching(cluster, web):
    def distinct_responses():
        return len({result["id"] for result in call(web, "get", "http://cached/cacheable", 5)})

    assert distinct_responses() == 5
    cluster.kubectl("-n mesh annotate service cached pilotfish.io/cache=true")
    cluster.wait(lambda: distinct_responses() == 1, "cache hits")
    cluster.kubectl("-n mesh annotate service cached pilotfish.io/timeout=soon")
    cluster.wait(lambda: "InvalidAnnotation" in cluster.kubectl("-n mesh describe service cached"), "the Event")


def test_http_route_splits_and_reports_status(cluster, node, web):
    rules = [
        {"backendRefs": [{"name": "api", "port": 80, "weight": 3}, {"name": "green", "port": 80, "weight": 1}]},
        {"matches": [{"path": {"type": "PathPrefix", "value": "/new"}}], "backendRefs": [{"name": "green", "port": 80}]},
        {"sessionPersistence": {"type": "Cookie"}},
    ]
    spec = {"parentRefs": [{"group": "", "kind": "Service", "name": "routed"}], "rules": rules}
    route = {"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": "canary"}, "spec": spec}
    cluster.apply(route, namespace="mesh")
    (parent,) = cluster.wait(lambda: cluster.get(f"{ROUTES}/canary").get("status"), "the route's status")["parents"]
    version = cluster.get(f"{ROUTES}/canary")["metadata"]["resourceVersion"]
    assert [one["type"] for one in parent["conditions"] if one["status"] == "True"] == ["Accepted", "ResolvedRefs", "PartiallyInvalid"]
    assert "sessionPersistence" in parent["conditions"][2]["message"]
    cluster.wait(lambda: served_by(call(web, "get", "http://routed/new/page", 20)) == names(node.pods("mesh", "green-")), "the match")
    assert 55 <= sum(result["pod"].startswith("green-") for result in call(web, "get", "http://routed/", 400)) <= 145
    assert cluster.get(f"{ROUTES}/canary")["metadata"]["resourceVersion"] == version, "replicas keep rewriting the status"


def test_the_example_with_a_services_entry_works(cluster, node):
    objects = list(yaml.safe_load_all((ROOT / "charts" / "shop.yaml").read_text()))
    cluster.namespace("shop")
    cluster.apply(*(one for one in objects if one["kind"] != "HorizontalPodAutoscaler"), namespace="shop")
    cluster.rolled_out("shop", "api", "web")
    cluster.wait(lambda: "200 age" in node.pods("shop", "web-")[0].log("web"), "a response")
    cluster.kubectl("-n shop delete deployments,services,configmaps --all")


def test_redis_cluster_forms_when_nodes_announce_their_addresses(cluster, node):
    server = redis("--cluster-enabled", "yes", "--cluster-announce-ip", "$(POD_IP)")
    cluster.apply(*deployment("redis", server, 3), namespace="mesh")
    cluster.rolled_out("mesh", "redis")
    pods, cli = node.pods("mesh", "redis-"), require_program("redis-cli")
    output(pods[0], "app", "timeout", "120", cli, "--cluster", "create", *(f"{pod.ip}:6379" for pod in pods), "--cluster-yes")
    cluster.wait(lambda: all("cluster_state:ok" in output(pod, "app", cli, "cluster", "info") for pod in pods), "the cluster")
    assert output(pods[0], "app", cli, "-c", "set", "foo", "on another node").strip() == "OK"
    cluster.kubectl("-n mesh delete deployment redis")


def test_prometheus_scrapes_a_strict_pod(cluster, node):
    cluster.apply(*deployment("scraped", SERVER, annotations={"metrics": "8080/metrics"}), namespace="mesh")
    cluster.rolled_out("mesh", "scraped")
    (pod,), (outsider,) = node.pods("mesh", "scraped-"), node.pods("mesh", "outsider-")
    assert served_by(call(outsider, "get", f"http://{pod.ip}:15022/.pilotfish/metrics")) == names([pod])
    cluster.kubectl("-n mesh delete deployment scraped")


def test_rolling_update_fails_no_request(cluster, node, web):
    old = names(node.pods("mesh", "blue-"))
    with load(web, "post", "http://api/") as posts, load(web, "grpc", "api:9000") as calls:
        cluster.kubectl("-n pilotfish rollout restart deployment/pilotfish-injector")
        cluster.kubectl("-n mesh rollout restart deployment/blue")
        cluster.rolled_out("mesh", "blue")
        cluster.rolled_out("pilotfish", "pilotfish-injector")
        cluster.wait(lambda: not old & names(node.pods("mesh", "blue-")), "the old pods to end")
        cluster.wait(lambda: len(node.pods("pilotfish", "pilotfish-injector")) == 2, "the old injectors to end")
    print(f"rolling update: {len(posts)} POST requests and {len(calls)} gRPC calls")
    for results in (posts, calls):  # a latency-aware balancer need not send a sequential client to every pod
        assert served_by(results) & old and served_by(results) - old
    assert all(result["caller"] for result in posts + calls)


def test_injector_outage_falls_back_to_the_cluster_ip(cluster, node, web):
    def origins():
        return {endpoint["origin"] for one in admin(web, "/clusters") if one["name"] == "api.mesh:80" for endpoint in one["endpoints"]}

    call(web, "sql", "db")
    with load(web, "post", "http://api/") as posts, load(web, "grpc", "api:9000") as calls:
        cluster.kubectl("-n pilotfish scale deployment/pilotfish-injector --replicas=0")
        cluster.wait(lambda: origins() == {"cluster-ip"}, "the fallback")
        assert served_by(call(web, "connect", "http://api/", 40)) == names(node.pods("mesh", "blue-"))
        assert call(web, "sql", "db")[0].get("answer") == 42
        cluster.kubectl("-n pilotfish scale deployment/pilotfish-injector --replicas=1")
        cluster.wait(lambda: origins() == {"kubernetes"}, "discovery to resume")
    assert served_by(posts + calls) <= names(node.pods("mesh", "blue-"))
