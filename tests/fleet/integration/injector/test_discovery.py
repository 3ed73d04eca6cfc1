"""Service discovery, annotations and HTTPRoutes, from the API server to the request."""

import json
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import grpc
import httpx
import pytest
from websockets.exceptions import ConnectionClosed

from agent.fleet.discovery.messages import SUBSCRIPTIONS_MAX
from tests.fleet.unit.injector.test_pod import agent_of, pod
from tests.harness.kubernetes.discovery import Caller, Cluster, run_injector, stream
from tests.harness.kubernetes.injector import applied
from tests.harness.wait import wait_until


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        cluster.put("nodes", "node", {"namespace": "", "labels": {"topology.kubernetes.io/zone": "near"}})
        for name in "abc":
            cluster.service(name, name)
        yield cluster


@pytest.fixture(scope="module")
def injector(cluster, tmp_path_factory):
    with run_injector(tmp_path_factory.mktemp("injector"), cluster) as injector:
        yield injector


@pytest.fixture(scope="module")
def agent(cluster, injector):
    with Caller(cluster, injector) as agent:
        yield agent


def test_first_request_waits_for_the_lookup_with_its_body(agent):
    response = agent.request("a.shop.svc", method="POST", content=bytes(4_000_000)).json()
    assert (response["pod"], response["size"]) == ("a", 4_000_000)


def test_endpoints_follow_readiness_and_termination(cluster, agent):
    cluster.service("rolling", "ab", {"policy": "balance.policy=round_robin"})
    cluster.endpoint("rolling", "c", ready=False, serving=False)
    agent.reaches("rolling", "a", "b")
    cluster.endpoint("rolling", "a", ready=False, serving=True, terminating=True)
    agent.reaches("rolling", "b")
    cluster.delete("endpointslices", "rolling-b")
    agent.reaches("rolling", "a")
    cluster.endpoint("rolling", "a", ready=False, serving=False, terminating=True)
    agent.reaches("rolling", "cluster-ip")


def test_the_nodes_zone_is_preferred(cluster, agent):
    cluster.service("zoned", annotations={"policy": "balance.policy=round_robin, balance.ewma_initial=60s"})
    cluster.endpoint("zoned", "a", "far")
    agent.reaches("zoned", "a")
    cluster.endpoint("zoned", "b", "near")
    agent.reaches("zoned", "b")


@pytest.mark.parametrize("spec", [{"sessionAffinity": "ClientIP"}, {"internalTrafficPolicy": "Local"}])
def test_affinity_and_local_traffic_stay_with_kube_proxy(cluster, agent, spec):
    cluster.service("sticky", "a")
    agent.reaches("sticky", "a")
    cluster.service("sticky", **spec)
    agent.reaches("sticky", "cluster-ip")


def test_other_destinations_pass_through(cluster, agent):
    assert httpx.get(f"http://127.0.0.1:{cluster.ports['c']}/", proxy=agent.url, timeout=60).json()["pod"] == "c"


def test_annotations_set_cache_retries_and_timeout(cluster, agent):
    cluster.service("tuned", "a", {"cache": "true", "retries": "3"})
    agent.reaches("tuned", "a", method="POST")
    for _ in range(3):
        agent.request("tuned", "/cached")
    assert agent.request("tuned", "/fail").status_code == 503
    assert (cluster.calls["/cached"], cluster.calls["/fail"]) == (1, 4)
    cluster.service("tuned", annotations={"timeout": "50ms"})
    wait_until(lambda: agent.setting("tuned", "timeouts.request") == 0.05, "the timeout")
    assert agent.request("tuned", "/hang").status_code == 504
    assert agent.setting("tuned", "timeouts.connect") == 33


def test_invalid_annotation_becomes_an_event(cluster, agent):
    cluster.service("mistyped", "a", {"cache": "true", "policy": "cache.key_header=X-Tenant"})
    (event,) = wait_until(lambda: list(cluster.objects["events"].values()), "the Event")
    assert event["involvedObject"]["name"] == "mistyped" and "cache.key_header=" in event["message"]
    assert agent.setting("mistyped", "cache.enabled") is False


def test_route_matches_by_precedence_and_splits_by_weight(cluster, agent):
    cluster.service("routed", "a")
    prefix = {"path": {"type": "PathPrefix", "value": "/api/"}}
    cluster.route(
        "routed",
        {"matches": [prefix], **cluster.to(routed=3, b=1, c=0)},
        {"matches": [{**prefix, "headers": [{"name": "X-Beta", "value": "*"}]}, {**prefix, "method": "PUT"}], **cluster.to(b=1)},
        {"matches": [{"path": {"type": "Exact", "value": "/api/c"}}], **cluster.to(c=1)},
    )
    agent.reaches("routed", "c", path="/api/c", method="PUT")
    agent.reaches("routed", "b", path="/api", headers={"X-Beta": "*"})
    agent.reaches("routed", "b", path="/api", method="PUT")
    agent.reaches("routed", "a", "b", path="/api")
    counts = Counter(agent.request("routed", "/api/x", headers={"X-Beta": "no"}).json()["pod"] for _ in range(400))
    assert set(counts) == {"a", "b"} and 40 < counts["b"] < 160
    assert agent.request("routed", "/apis").status_code == 404
    cluster.delete("httproutes", "routed")
    wait_until(lambda: agent.request("routed", "/apis").is_success, "the route to go")


def test_route_filters(cluster, agent):
    def rule(prefix, **one):
        return {"matches": [{"path": {"value": prefix}}], "filters": [one], **cluster.to(b=1)}

    def rewrite(prefix, **path):
        return rule(prefix, type="URLRewrite", urlRewrite={"path": path})

    cluster.service("filtered", "a")
    cluster.route(
        "filtered",
        rewrite("/", type="ReplacePrefixMatch", replacePrefixMatch="/v2"),
        rewrite("/strip", type="ReplacePrefixMatch", replacePrefixMatch=""),
        rewrite("/full", type="ReplaceFullPath", replaceFullPath="/index"),
        rule("/header", type="RequestHeaderModifier", requestHeaderModifier={"set": [{"name": "X-Tier", "value": "gold"}]}),
        rule("/old", type="RequestRedirect", requestRedirect={"hostname": "new.example", "scheme": "https"}),
        rule("/private", type="ExtensionRef", extensionRef={"kind": "Auth"}),
    )
    agent.reaches("filtered", "b")
    targets = {"/x?q": "/v2/x?q", "/strip/x": "/x", "/strip": "/", "/full/x": "/index"}
    assert {path: agent.request("filtered", path).json()["target"] for path in targets} == targets
    assert agent.request("filtered", "/header").json()["headers"]["X-Tier"] == "gold"
    assert agent.request("filtered", "/old").headers["Location"] == "https://new.example/old"
    assert agent.request("filtered", "/private").status_code == 500


def test_cors_filter(cluster, agent):
    def rule(match, **cors):
        return {"matches": [match], "filters": [{"type": "CORS", "cors": cors}], **cluster.to(b=1)}

    def cors_headers(path, method, origin, **headers):
        response = agent.request("cors", path, method, headers={"Origin": origin, **headers})
        assert response.status_code == 200 and "Origin" in response.headers["Vary"]
        return {name.removeprefix("access-control-"): value for name, value in response.headers.items() if name.startswith("access-")}

    app, asks_put = "https://app.example", {"Access-Control-Request-Method": "PUT"}
    cluster.service("cors", "a")
    cluster.route(
        "cors",
        rule({}, allowOrigins=["*"]),
        rule({"path": {"value": "/own"}, "method": "PUT"}, allowOrigins=[f"{app}:443"], allowMethods=["PUT"], allowCredentials=True),
        rule({"path": {"value": "/subdomains"}}, allowOrigins=["https://*.example"]),
        {"matches": [{"headers": [{"name": "X-Canary", "value": "1"}]}], **cluster.to(c=1)},
    )
    agent.reaches("cors", "b")
    permission = {"allow-origin": app, "allow-credentials": "true"}
    assert cors_headers("/own", "OPTIONS", app, **asks_put) == {**permission, "allow-methods": "PUT", "max-age": "5"}
    assert cors_headers("/own", "PUT", app) == permission
    assert cors_headers("/own", "OPTIONS", "https://other.example", **asks_put) == {}
    assert cors_headers("/own", "PUT", "https://other.example") == {}
    assert cors_headers("/", "GET", "https://other.example") == {"allow-origin": "*"}
    assert agent.request("cors", headers={"Origin": app, "X-Canary": "1"}).json()["pod"] == "c"
    assert "wildcard inside an origin" in cluster.conditions("cors")["PartiallyInvalid"]["message"]


def test_redirects_follow_the_rules_for_ports_and_prefixes(cluster, agent):
    redirects = {
        "/a": ({"scheme": "https"}, "https://moved/a/x?q"),
        "/b": ({"hostname": "other"}, f"http://other:{cluster.port}/b/x?q"),
        "/c": ({"scheme": "https", "port": 8443}, "https://moved:8443/c/x?q"),
        "/d": ({"port": 80, "path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/new"}}, "http://moved/new/x?q"),
    }
    rules = [
        {"matches": [{"path": {"value": prefix}}], "filters": [{"type": "RequestRedirect", "requestRedirect": redirect}]}
        for prefix, (redirect, _) in redirects.items()
    ]
    cluster.service("moved", "a")
    cluster.route("moved", *rules)
    wait_until(lambda: agent.request("moved", "/a").is_redirect, "the route")
    for prefix, (_, location) in redirects.items():
        assert agent.request("moved", f"{prefix}/x?q").headers["Location"] == location


def test_query_matches_backend_filters_and_missing_backends(cluster, agent):
    marked = cluster.to(b=1, c=1)
    for ref in marked["backendRefs"]:
        ref["filters"] = [{"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "X-For", "value": ref["name"]}]}}]
    cluster.service("shares", "a")
    cluster.route(
        "shares", cluster.to(a=1, missing=1), {"matches": [{"queryParams": [{"name": "animal", "value": "blue whale"}]}], **marked}
    )
    wait_until(lambda: agent.request("shares").status_code == 500, "the route")
    agent.reaches("shares", "b", "c", path="/?x&animal=blue%20whale&animal=cat")
    responses = [agent.request("shares", "/?animal=blue+whale").json() for _ in range(40)]
    assert {(one["pod"], one["headers"]["X-For"]) for one in responses} == {("b", "b"), ("c", "c")}
    assert {agent.request("shares", "/?animal=cat").status_code for _ in range(40)} == {200, 500}


def test_requests_are_mirrored_with_their_bodies(cluster, agent):
    mirror = {"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "c", "port": cluster.port}}}
    cluster.service("mirrored", "a")
    cluster.route("mirrored", {"filters": [mirror], **cluster.to(b=1)})
    agent.reaches("mirrored", "b")
    for size in (2_000_000, 0, 300_000):
        assert agent.request("mirrored", "/copy", "POST", content=bytes(size)).json()["size"] == size
    wait_until(lambda: sorted(size for *request, size in cluster.bodies if request == ["c", "/copy"]) == [0, 300_000], "the copies")


def test_grpc_routes_match_by_service_and_method(cluster, agent):
    methods = {"a": {"method": "Get"}, "b": {"service": "shop.Cart"}, "c": {"service": "shop.Cart", "method": "Add"}}
    rules = [{"matches": [{"method": method}], **cluster.to(**{name: 1})} for name, method in methods.items()]
    cluster.service("rpc", "a")
    cluster.put("grpcroutes", "rpc", spec={"parentRefs": [{"group": "", "kind": "Service", "name": "rpc"}], "rules": rules})
    for path, name in (("/shop.Cart/Add", "c"), ("/shop.Cart/Get", "b"), ("/shop.Stock/Get", "a")):
        agent.reaches("rpc", name, path=path, method="POST")
    assert agent.request("rpc", "/shop.Stock/Add", "POST").status_code == 404
    wait_until(lambda: cluster.objects["grpcroutes"]["shop", "rpc"].get("status"), "the status")


def test_status_reports_problems_and_keeps_other_controllers(cluster, agent):
    sticky = {"sessionPersistence": {"type": "Cookie"}, **cluster.to(b=1)}
    other = {"controllerName": "example.com/gateway", "parentRef": {"name": "edge"}, "conditions": []}
    cluster.service("partial", "a")
    agent.reaches("partial", "a")
    cluster.route("partial", sticky, cluster.to(late=1), status={"parents": [other]})
    cluster.route("unsupported", sticky, parent="c")
    cluster.route("orphan", cluster.to(a=1))
    conditions = cluster.conditions("partial")
    assert [one["reason"] for one in conditions.values()] == ["Accepted", "BackendNotFound", "UnsupportedValue"]
    assert "unsupported field `sessionPersistence`" in conditions["PartiallyInvalid"]["message"]
    assert other in cluster.objects["httproutes"]["shop", "partial"]["status"]["parents"]
    assert cluster.conditions("unsupported")["Accepted"]["reason"] == "UnsupportedValue"
    assert cluster.conditions("orphan")["Accepted"]["reason"] == "NoMatchingParent"
    agent.reaches("c", "c")
    wait_until(lambda: agent.request("partial").status_code == 500, "the route")
    cluster.service("late", "b")
    wait_until(lambda: cluster.conditions("partial")["ResolvedRefs"]["status"] == "True", "the backend to resolve")
    wait_until(lambda: agent.request("partial").is_success, "the backend")


def test_agent_holds_only_what_it_calls(cluster, injector):
    with Caller(cluster, injector, idle_timeout="500ms") as agent:
        assert agent.get("/clusters") == []
        wait_until(lambda: agent.request("b") and [one["name"] for one in agent.get("/clusters")] == [f"b.shop:{cluster.port}"], "b alone")
        wait_until(lambda: agent.get("/clusters") == [], "the idle service to be dropped")
        agent.reaches("b", "b")


def test_stream_outlives_its_endpoint_and_subscription(cluster, injector):
    server = grpc.server(ThreadPoolExecutor())
    echo = grpc.stream_stream_rpc_method_handler(lambda messages, context: messages)
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test", {"Echo": echo})])
    with Caller(cluster, injector, idle_timeout="100ms") as agent:
        cluster.ports["grpc"] = server.add_insecure_port("127.0.0.1:0")
        server.start()
        cluster.service("streaming", ["grpc"])
        wait_until(lambda: agent.request("streaming").is_server_error, "the endpoint, which refuses HTTP/1.1")
        options = [("grpc.default_authority", f"streaming:{cluster.port}"), ("grpc.enable_http_proxy", 0)]
        outgoing = SimpleQueue()
        try:
            with grpc.insecure_channel(agent.url.removeprefix("http://"), options) as channel:
                replies = channel.stream_stream("/test/Echo")(iter(outgoing.get, None), timeout=120)
                outgoing.put(b"before")
                assert next(replies) == b"before"
                cluster.delete("endpointslices", "streaming-grpc")
                wait_until(lambda: agent.get("/clusters") == [], "the service to be dropped")
                outgoing.put(b"after")
                assert next(replies) == b"after"
        finally:
            outgoing.put(None)
            server.stop(0).wait()


def test_reload_keeps_discovered_services(agent):
    agent.reaches("b", "b")
    agent.config["egress"]["passthrough"]["timeouts"]["idle"] = "44s"
    agent.write()
    wait_until(lambda: agent.setting("b", "timeouts.idle") == 44, "the reload")
    assert agent.request("b").json()["pod"] == "b"


@pytest.mark.parametrize("kind", ["malformed", "oversized", "too many"])
def test_bad_subscriptions_end_only_their_stream(injector, agent, kind):
    many = [json.dumps({"host": "x", "port": port}) for port in range(SUBSCRIPTIONS_MAX + 1)]
    with stream(injector) as socket:
        for message in {"malformed": ["{"], "oversized": ["x" * 5000], "too many": many}[kind]:
            socket.send(message)
        with pytest.raises(ConnectionClosed):
            list(socket)
    agent.reaches("a", "a")


def test_injector_follows_its_config_map_and_limit_ranges(cluster, injector):
    def admitted():
        return applied(pod(), injector.review(pod()))

    text = f"# {uuid.uuid4()}\n"
    cluster.put("configmaps", "injector", data={"injector.yaml": "injector: {agent_config: agent.yaml}", "agent.yaml": text})
    cluster.put("configmaps", "injector", data={"injector.yaml": "injector: {unknown: 1}"})
    cluster.put("limitranges", "small", spec={"limits": [{"type": "Container", "max": {"cpu": "500m"}}]})
    wait_until(lambda: agent_of(admitted()["spec"])["resources"]["limits"]["cpu"] == "500m", "the LimitRange")
    wait_until(lambda: injector.event("ConfigMap not applied"), "the warning")
    assert admitted()["metadata"]["annotations"]["pilotfish.io/agent-config"] == text


def test_injector_outage_falls_back_to_the_cluster_ip(cluster, tmp_path):
    with run_injector(tmp_path, cluster) as injector, Caller(cluster, injector, fallback_after="0s") as agent:
        agent.reaches("a", "a")
        injector.process.terminate()
        agent.reaches("a", "cluster-ip")
        assert httpx.get(f"http://127.0.0.1:{cluster.ports['b']}/", proxy=agent.url, timeout=30).json()["pod"] == "b"
        assert agent.metric("pilotfish_discovery_connected") == 0
        injector.process.wait(60)


@pytest.mark.slow
def test_api_server_outage_falls_back_and_recovers(tmp_path):
    with Cluster() as cluster, run_injector(tmp_path, cluster) as injector, Caller(cluster, injector, fallback_after="0s") as agent:
        cluster.service("api", "a")
        agent.reaches("api", "a")
        cluster.down = True
        cluster.drop_watches()
        agent.reaches("api", "cluster-ip")
        cluster.delete("endpointslices", "api-a", compact=True)
        cluster.endpoint("api", "b")
        cluster.down = False
        agent.reaches("api", "b")
