"""A real Prometheus with the shipped rules watches workloads in two namespaces, whose applications use the OpenTelemetry SDK.

Times in the rules are thirty times shorter here: five minutes are ten seconds.
"""

import math
import re
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import grpc
import pytest
from opentelemetry.trace import SpanKind
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from agent.cli.monitoring.budget import LatencyObjective, Objective
from agent.cli.monitoring.dashboards import DASHBOARDS
from agent.cli.monitoring.rules import rules
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.documents.regions import DocumentRegions
from tests.harness.documents.webhook_receiver import receiving
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.programs import require_program
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.grpc_server import GrpcServer, call, channel
from tests.harness.proxy.model_server import chat_body, model_client, stream
from tests.harness.proxy.tcp_server import echo, exchange, split, tcp_server
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.telemetry.applications import EVENT, Application, Cluster
from tests.harness.telemetry.prometheus import prometheus
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
FASTER = 30.0
PATIENCE_S = 120
OBJECTIVES = Objective(latency={"catalog": LatencyObjective(1.0, 0.9)})
"""The long replies of `catalog` take more than that, but begin at once."""
BURN = "PilotfishErrorBudgetBurnFast"
FAILING = {"orders": "/error", "stream": "/broken", "hung": "/hang", "refusing": "/", "rpc": ""}
"""Workloads in the namespace `billing`, and their requests' paths."""


def query(server, expression):
    return server.ask("query", query=expression)["result"]


def ever_fired(server):
    """A busy test machine really does delay the event loop and responses, so the alerts about that are left out."""
    found = query(server, 'count_over_time(ALERTS{alertstate="firing",alertname!~"Pilotfish(EventLoopLate|LatencyUnusual)"}[1h])')
    return {tuple(one["metric"].get(label, "") for label in ("alertname", "namespace", "workload", "service")) for one in found}


def wait_for_scrapes(cluster, server):
    expected = {target["labels"]["pod"] for target in cluster.scraped.values()}
    wait_until(lambda: {one["metric"]["pod"] for one in query(server, "up")} == expected, "the targets", PATIENCE_S, 0.2)


def route(web, *pods):
    services = {f"{pod.workload}.{pod.namespace}": pod.as_service() for pod in pods}
    web.agent.write({**web.agent.config, "services": web.agent.config.get("services", {}) | services})
    web.agent.post("/reload")


def post(web, host, path, stops=False, patience_s=30.0):
    with RawClient(web.agent.egress, patience_s) as client, suppress(TimeoutError):
        client.send(f"POST {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".encode())
        client.until(EVENT) if stops else client.rest()
        client.reset()


def test_alerts_dashboards_and_traces_show_what_callers_experience(tmp_path):
    require_program("prometheus")
    with Cluster(tmp_path) as cluster, Application() as application, ThreadPoolExecutor(32) as pool:
        web = cluster.start("shop", "web")
        catalog, orders = (cluster.start("shop", name, application.address) for name in ("catalog", "orders"))
        route(web, catalog, orders)
        with prometheus(tmp_path, [], rules(OBJECTIVES, faster=FASTER), jobs=[cluster.job]) as server:
            check_traces(cluster, application, web, catalog)
            check_healthy_run(cluster, server, application, pool, web, catalog)
            with GrpcServer() as rpc, channel(f"127.0.0.1:{web.agent.egress[1]}", "rpc.billing") as stub:
                rpc.failure = grpc.StatusCode.INTERNAL
                check_faults(cluster, server, application, pool, web, rpc.address, stub)
            check_dashboards(cluster, server, application, web)
            assert {rule["health"] for group in server.ask("rules")["groups"] for rule in group["rules"]} == {"ok"}


def check_traces(cluster, application, web, catalog):
    with RawClient(split(catalog.agent.addresses["ingress"][0])) as outsider:
        for _ in range(200):
            outsider.get("/untraced")
    assert len(application.spans.get_finished_spans()) == 200

    with application.tracer.start_as_current_span("checkout", kind=SpanKind.CLIENT) as root, RawClient(web.agent.egress) as client:
        carrier = {}
        TraceContextTextMapPropagator().inject(carrier)
        client.get("/traced", "catalog.shop", f"traceparent: {carrier['traceparent']}")
    assert application.requests[-1].header("traceparent")[-2:] == carrier["traceparent"][-2:]

    def agents_spans():
        found = {span.resource["service.name"]: span for span in cluster.collector.spans if int(span.trace, 16) == root.context.trace_id}
        return found if len(found) == 2 else None

    spans = wait_until(agents_spans, "both agents' spans")
    (served,) = (span for span in application.spans.get_finished_spans() if span.name == "/traced")
    parents = [int(spans["web"].parent, 16), spans["catalog"].parent, served.parent.span_id]
    assert parents == [root.context.span_id, spans["web"].id, int(spans["catalog"].id, 16)]


def check_healthy_run(cluster, server, application, pool, web, catalog):
    def traffic():
        requests = [("/long", False), ("/long", True), ("/missing", False)] * 5
        list(pool.map(lambda request: post(web, "catalog.shop", *request), requests))
        post(web, "orders.shop", "/")

    def traffic_until(expression):
        wait_until(lambda: traffic() or query(server, expression), expression, PATIENCE_S)

    traffic_until('pilotfish:slow:requests_rate5m{namespace="shop",workload="catalog"} > 0')
    replacement = cluster.start("shop", "catalog", application.address)
    in_flight = pool.submit(traffic)
    route(web, replacement)
    cluster.forget(catalog.agent)
    in_flight.result()
    wait_for_scrapes(cluster, server)
    assert catalog.agent.stop() == 0
    traffic_until('count_over_time(up{pod="catalog-3"}[1m]) > 10')
    wait_until(lambda: query(server, "max(pilotfish:requests:rate5m) == 0"), "a quiet night", PATIENCE_S, 0.2)
    traffic_until('min_over_time(pilotfish:requests:rate5m{workload="catalog"}[6s]) > 0')
    assert ever_fired(server) == set()
    assert query(server, "min(pilotfish:availability:ratio_30d) == 1")


def check_faults(cluster, server, application, pool, web, rpc_address, stub):
    closed = cluster.enter_context(socket.socket())
    closed.bind(("127.0.0.1", 0))
    addresses = {"rpc": rpc_address, "refusing": f"127.0.0.1:{closed.getsockname()[1]}"}
    route(web, *(cluster.start("billing", name, addresses.get(name, application.address)) for name in FAILING))
    cluster.start("billing", "expiring", application.address, age_h=0.905)
    dead = cluster.start("billing", "dead", application.address)
    wait_until(lambda: query(server, 'pilotfish_build_info{workload="dead"}'), "a scrape of the last agent", PATIENCE_S, 0.2)
    dead.agent.kill()
    expected = {("PilotfishCertificateExpires", "billing", "expiring", ""), ("PilotfishAgentDown", "billing", "dead", "")}
    expected |= {(BURN, "billing", name, "application") for name in FAILING}
    expected |= {(BURN, "shop", "web", f"{name}.billing") for name in FAILING}

    def request(name):
        if name == "rpc":
            call(stub, "Name")
        else:
            post(web, f"{name}.billing", FAILING[name], patience_s=1.0 if name == "hung" else 30.0)

    def all_have_fired():
        list(pool.map(request, [*FAILING] * 3))
        post(web, "orders.shop", "/")
        return expected <= ever_fired(server)

    with suppress(AssertionError):
        wait_until(all_have_fired, "the alerts", PATIENCE_S)
    fired = ever_fired(server)
    assert expected <= fired
    # Slower burn rates, and the lack of a usable endpoint, may follow for the same workloads.
    assert {alert[1:] for alert in fired} == {alert[1:] for alert in expected}
    for alert in server.ask("alerts")["alerts"]:
        labels, annotations = alert["labels"], alert["annotations"]
        assert annotations["summary"].startswith(f"{labels['namespace']}/{labels['workload']}: ")
        assert annotations["runbook_url"].endswith(f"alerts.md#{labels['alertname'].lower()}")
    reasons = query(server, 'sum by (workload, reason) (pilotfish_requests_failed_total{namespace="billing"}) > 0')
    found = {(one["metric"]["workload"], one["metric"]["reason"]) for one in reasons}
    assert found >= {("orders", "5xx"), ("refusing", "5xx"), ("rpc", "grpc"), ("stream", "broken"), ("hung", "hung")}


def serve_model(request):
    load = "vllm:num_requests_running 8\nvllm:num_requests_waiting 3\nvllm:kv_cache_usage_perc 0.5\n"
    if request.target == "/metrics":
        return response(load)
    return response(status=503) if b"fail" in request.body else stream("a", "b", usage=(40, 2))


def check_dashboards(cluster, server, application, web):
    """Adds the rest of the platform: two regions with consensus, objects and documents, a SQL router, a coordinator and a model."""
    start, folder = cluster.enter_context, cluster.folder
    postgres, redis, receiver, model = start(PostgresServer()), start(RedisServer()), start(receiving()), start(Upstream(serve_model))
    coordinator = start(CoordinatorProcess({"insights": {"interval": "100ms"}}))
    echoing = start(tcp_server(echo))
    database = cluster.start("shop", "db", echoing, application={"endpoints": [echoing], "protocol": "tcp"})
    llm = {"endpoints": [model.address], "model_api": {}}
    sections = {
        "documents": {"webhooks": {"app": receiver.settings}},
        "tiers": {"l2": {"nodes": [redis.address], "timeout": "10s"}},
        "objects": {"namespaces": {"notes": {"ttl": "10m", "write": "behind"}}},
        "control": {"coordinators": coordinator.addresses["agents"], "service": "shop", "security": {"plaintext": True}},
        "insights": {"interval": "100ms"},
        "services": {
            "pages": {"hosts": ["pages"], "endpoints": [application.address], "cache": {"enabled": True, "prefetch": {}, "tiers": True}},
            "llm": {**llm, "hosts": ["llm"], "model_api": {"fallback": "spare"}},
            "spare": {**llm, "hosts": ["spare"]},
        },
    }
    regions = start(DocumentRegions(folder, "eu", "us", postgres={"eu": postgres.url()}, strong=True, **sections))
    router = start(ShardedDatabase(folder, {"a": postgres}).init().router())
    for name, agent in {**regions.agents, "router": router, "coordinator": coordinator}.items():
        cluster.scrape(agent, "platform", name)
    eu, sidecar, chat = regions.agents["eu"], regions.client("eu"), start(model_client(regions.agents["eu"]))
    eu.post("/load", {"ai": 0.1, "metrics": {"pool": 20, "pool_limit": 20}, "ttl": 300})
    assert ask(coordinator, "PUT", "/v1/scaling/shop", {"max_replicas": 3})[0] < 300
    panels = [(board.name, panel) for board in DASHBOARDS for row in board.rows.values() for panel in row]
    empty = {expr: f"{name}: {panel.title}" for name, panel in panels for expr, _ in panel.queries}

    def all_have_data():
        with sidecar.persona("mira").turn("ann", "Hello") as turn:
            turn.reply.write("Welcome")
        sidecar.kv.put("colour", b"blue")
        sidecar.objects.namespace("notes").put("a", "b")
        regions.client("us").objects.namespace("notes").get("a")
        router.query("SELECT 1")
        for text in ("hi", "fail"):
            chat.post("/v1/chat/completions", json=chat_body(text))
        with RawClient(eu.egress) as client:
            client.get("/cached", "pages")
        exchange(database.agent.addresses["ingress"][0], b"\0")
        post(web, "orders.shop", "/")
        for expr in list(empty):
            filled = re.sub(r"\$\w+", ".*", expr.replace("$__rate_interval", "1m"))
            if any(math.isfinite(float(one["value"][1])) for one in query(server, filled)):
                del empty[expr]
        return not empty

    with suppress(AssertionError):
        wait_until(all_have_data, "every panel", PATIENCE_S, 0.5)
    assert not empty, "\n".join(empty.values())
