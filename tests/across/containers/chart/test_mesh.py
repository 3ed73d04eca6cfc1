"""A labelled namespace without any ConfigMap, under strict mTLS, installed with Helm 4."""

import time

import pytest

from tests.across.containers.chart.kubernetes import (
    await_injection,
    create_namespace,
    get,
    kubectl,
    rolled_out,
    wait,
)
from tests.across.containers.chart.pods import IDLE, PROBE, SERVER, deployment, injectors, names, pods, served_by, service
from tests.across.containers.cluster import apply, schemaless_crd

ONLY_WEB = {"allow-callers": "/ns/mesh/sa/web"}
TARGETS = [("get", "http://api/"), ("grpc", "api:9000")]
POSTGRES = {
    "image": "postgres:17-alpine",
    "env": [{"name": f"POSTGRES_{name}", "value": value} for name, value in (("USER", "postgres"), ("PASSWORD", "secret"), ("DB", "app"))],
    "securityContext": {},
    "readinessProbe": {"tcpSocket": {"port": 5432}, **PROBE},
}
REDIS = {
    "image": "redis:7.4-alpine",
    "args": ["redis-server", "--protected-mode", "no", "--cluster-enabled", "yes", "--cluster-announce-ip", "$(POD_IP)"],
    "env": [{"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}],
    "securityContext": {},
    "readinessProbe": {"tcpSocket": {"port": 6379}, **PROBE},
}
HTTP_ROUTE_CRD = schemaless_crd("gateway.networking.k8s.io", "HTTPRoute")


@pytest.fixture(scope="module", autouse=True)
def web(install):
    install({"mtls": {"mode": "strict"}})
    apply("default", HTTP_ROUTE_CRD)  # after the injector has started without it
    create_namespace("mesh")
    await_injection("mesh")
    apply(
        "mesh",
        *(service(name, "blue") for name in ("api", "switched", "routed", "cached")),
        service("green", "green"),
        service("db", "db", [(5432, 5432)]),
        service("db-headless", "db", [(5432, 5432)], clusterIP="None"),
        *deployment("blue", SERVER, 2, ONLY_WEB),
        *deployment("green", SERVER),
        *deployment("db", POSTGRES, annotations=ONLY_WEB),
        *deployment("web", IDLE),
        *deployment("outsider", IDLE, annotations={"inject": "false"}),
    )
    rolled_out("mesh", "blue", "green", "db", "web", "outsider")
    return pods("mesh", "web-")[0]


@pytest.mark.parametrize(("kind", "target"), TARGETS)
def test_requests_are_balanced_and_carry_the_identity(web, kind, target):
    results = web.call(kind, target, 100)
    assert served_by(results) == names(pods("mesh", "blue-"))
    assert {result["caller"] for result in results} == {"spiffe://cluster.local/ns/mesh/sa/web"}


@pytest.mark.parametrize("host", ["db", "db-headless"])
def test_postgres(web, host):
    (result,) = web.call("sql", host)
    assert result.get("answer") == 42, result


def test_pod_address_reaches_that_pod(web):
    for pod in pods("mesh", "blue-"):
        assert served_by(web.call("get", f"http://{pod.ip}:8080/", 10)) == names([pod])


def test_pod_reaches_itself_through_its_service():
    (green,) = pods("mesh", "green-")
    assert served_by(green.call("get", "http://green/")) == names([green])


def test_wrong_identity_is_refused():
    (green,) = pods("mesh", "green-")
    assert green.call("get", "http://api/")[0]["error"] == 403
    assert "PERMISSION_DENIED" in green.call("grpc", "api:9000")[0]["error"]
    assert "OperationalError" in green.call("sql", "db")[0]["error"]
    wait(lambda: "/ns/mesh/sa/green" in pods("mesh", "db-")[0].log("pilotfish"), "the caller in the log")


def test_plaintext_is_refused():
    (outsider,) = pods("mesh", "outsider-")
    for kind, target in (("get", "http://green/"), ("grpc", "green:9000"), ("sql", "db")):
        assert "error" in outsider.call(kind, target)[0]
    wait(lambda: outsider.ip in pods("mesh", "green-")[0].log("pilotfish"), "the caller in the log")


def test_selector_switch_takes_effect_within_two_seconds(web):
    with web.load("get", "http://switched/") as results:
        kubectl("-n mesh set selector service switched app=green")
        switched = time.time()
        wait(lambda: results[-1]["at"] > switched + 3, "three seconds of requests")
    assert served_by(results) > names(pods("mesh", "green-"))
    delay_s = max(result["at"] for result in results if result["pod"].startswith("blue-")) - switched
    print(f"selector switch: the last request to an old pod started after {delay_s:.2f} s")
    assert delay_s < 2


def test_annotation_turns_on_caching(web):
    def distinct_responses():
        return len({result["id"] for result in web.call("get", "http://cached/cacheable", 5)})

    assert distinct_responses() == 5
    kubectl("-n mesh annotate service cached pilotfish.io/cache=true")
    wait(lambda: distinct_responses() == 1, "cache hits")
    kubectl("-n mesh annotate service cached pilotfish.io/canary=missing")
    wait(lambda: "InvalidAnnotation" in kubectl("-n mesh describe service cached"), "the Event")


def test_http_route_splits_and_reports_status(web):
    rules = [
        {"backendRefs": [{"name": "api", "port": 80, "weight": 3}, {"name": "green", "port": 80, "weight": 1}]},
        {"matches": [{"path": {"type": "PathPrefix", "value": "/new"}}], "backendRefs": [{"name": "green", "port": 80}]},
        {"sessionPersistence": {"type": "Cookie"}},
    ]
    spec = {"parentRefs": [{"group": "", "kind": "Service", "name": "routed"}], "rules": rules}
    route = {"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": "canary"}, "spec": spec}
    apply("mesh", route)
    (parent,) = wait(lambda: get("-n mesh httproute canary").get("status"), "the route's status")["parents"]
    version = get("-n mesh httproute canary")["metadata"]["resourceVersion"]
    assert [one["type"] for one in parent["conditions"] if one["status"] == "True"] == ["Accepted", "ResolvedRefs", "PartiallyInvalid"]
    assert "sessionPersistence" in parent["conditions"][2]["message"]
    wait(lambda: served_by(web.call("get", "http://routed/new/page", 20)) == names(pods("mesh", "green-")), "the match")
    assert 55 <= sum(result["pod"].startswith("green-") for result in web.call("get", "http://routed/", 400)) <= 145
    assert get("-n mesh httproute canary")["metadata"]["resourceVersion"] == version, "replicas keep rewriting the status"


def test_redis_cluster_forms_when_nodes_announce_their_addresses():
    apply("mesh", *deployment("redis", REDIS, 3))
    rolled_out("mesh", "redis")
    servers = pods("mesh", "redis-")
    servers[0].output("timeout", "120", "redis-cli", "--cluster", "create", *(f"{pod.ip}:6379" for pod in servers), "--cluster-yes")
    wait(lambda: all("cluster_state:ok" in pod.output("redis-cli", "cluster", "info") for pod in servers), "the cluster")
    assert servers[0].output("redis-cli", "-c", "set", "foo", "on another node").strip() == "OK"
    kubectl("-n mesh delete deployment redis")


def test_prometheus_scrapes_a_strict_pod():
    apply("mesh", *deployment("scraped", SERVER, annotations={"metrics": "8080/metrics"}))
    rolled_out("mesh", "scraped")
    (pod,), (outsider,) = pods("mesh", "scraped-"), pods("mesh", "outsider-")
    assert served_by(outsider.call("get", f"http://{pod.ip}:15022/.pilotfish/metrics")) == names([pod])
    kubectl("-n mesh delete deployment scraped")


def test_rolling_update_fails_no_request(web):
    old = names(pods("mesh", "blue-"))
    with web.load("post", "http://api/") as posts, web.load("grpc", "api:9000") as calls:
        kubectl("-n pilotfish rollout restart deployment/pilotfish-injector")
        kubectl("-n mesh rollout restart deployment/blue")
        rolled_out("mesh", "blue")
        rolled_out("pilotfish", "pilotfish-injector")
        wait(lambda: not old & names(pods("mesh", "blue-")), "the old pods to end")
        wait(lambda: len(injectors()) == 2, "the old injectors to end")
    print(f"rolling update: {len(posts)} POST requests and {len(calls)} gRPC calls")
    for results in (posts, calls):  # a latency-aware balancer need not send a sequential client to every pod
        assert served_by(results) & old and served_by(results) - old
    assert all(result["caller"] for result in posts + calls)


def test_injector_outage_falls_back_to_the_cluster_ip(web):
    def origins():
        return {endpoint["origin"] for one in web.admin("/clusters") if one["name"] == "api.mesh:80" for endpoint in one["endpoints"]}

    web.call("sql", "db")
    with web.load("post", "http://api/") as posts, web.load("grpc", "api:9000") as calls:
        kubectl("-n pilotfish scale deployment/pilotfish-injector --replicas=0")
        wait(lambda: origins() == {"cluster-ip"}, "the fallback")
        assert served_by(web.call("connect", "http://api/", 40)) == names(pods("mesh", "blue-"))
        assert web.call("sql", "db")[0].get("answer") == 42
        kubectl("-n pilotfish scale deployment/pilotfish-injector --replicas=1")
        wait(lambda: origins() == {"kubernetes"}, "discovery to resume")
    assert served_by(posts + calls) <= names(pods("mesh", "blue-"))
