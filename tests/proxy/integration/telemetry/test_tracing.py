"""Traces from real agents: span parents, sampling and collector failures."""

import shutil
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any, ClassVar

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.net import host_certificate
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Received, Reset, Upstream, response
from tests.harness.telemetry.collector import Collector
from tests.harness.telemetry.prometheus import prometheus
from tests.harness.wait import wait_until

TRACE, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
SAMPLED = f"traceparent: 00-{TRACE}-{PARENT}-01"
INTERNAL, SERVER, CLIENT = 1, 2, 3


def config_of(collector: Collector | str, *endpoints: str, cache: bool = False, on: tuple[str, ...] = (), **tracing: Any) -> dict[str, Any]:
    url = collector if isinstance(collector, str) else collector.url
    service = {"hosts": ["*"], "endpoints": list(endpoints), "cache": {"enabled": cache}, "retries": {"on": list(on)}}
    return {"services": {"web": service}, "tracing": {"endpoint": url, "sample": 1, "interval": "20ms", **tracing}}


def parent_of(request: Received) -> list[str]:
    return (request.header("traceparent") or "").split("-")


def test_span_records_the_outcome_and_parents_the_upstream() -> None:
    with (
        Collector() as collector,
        Upstream(response("hello", headers=[("Cache-Control", "max-age=60")])) as upstream,
        AgentProcess(config_of(collector, upstream.address, cache=True, service="shop", headers={"X-Key": "k"})) as agent,
        RawClient(agent.egress) as client,
    ):
        client.get("/a?secret=1", "web:8080", SAMPLED, "tracestate: a=1", "X-Request-Id: r-1")
        client.get("/a?secret=1", "web:8080", SAMPLED)
        client.get("/a?secret=1", "web:8080")
        miss, hit, own = collector.wait(3)
        assert parent_of(upstream.requests[0]) == ["00", TRACE, miss.id, "01"]
        assert upstream.requests[0].header("tracestate") == "a=1"
        assert (miss.trace, miss.parent, miss.kind, miss.name, miss.failed) == (TRACE, PARENT, CLIENT, "GET web", False)
        assert (hit.trace, hit.parent, hit.tags["pilotfish.cache"]) == (TRACE, PARENT, "hit")
        assert own.trace != TRACE and own.parent == "" and own.flags & 0x200 == 0
        host, port = upstream.address.split(":")
        assert miss.tags == {
            "http.request.method": "GET",
            "url.full": "http://web:8080/a",
            "server.address": "web",
            "server.port": 8080,
            "http.response.status_code": 200,
            "http.response.body.size": 5,
            "network.protocol.version": "1.1",
            "network.peer.address": host,
            "network.peer.port": int(port),
            "pilotfish.service": "web",
            "pilotfish.route": "web",
            "pilotfish.cache": "miss",
            "pilotfish.request_id": "r-1",
        }
        assert {"service.name": "shop", "service.instance.id": "test-1", "cloud.region": "local"}.items() <= miss.resource.items()
        assert collector.requests[0].header("x-key") == "k"
        assert agent.get("/config")["tracing"]["headers"] == {"X-Key": "***"}
        wait_until(lambda: agent.metric("pilotfish_tracing_requests_total", result="sent") == 3, "them to be counted")


def test_a_request_through_two_agents_is_one_trace() -> None:
    with Collector() as collector, Upstream(response("hello")) as upstream:
        inner = config_of(collector, upstream.address, service="inner")
        inner["application"] = inner["services"].pop("web")
        inner["listen"] = {"egress": None, "ingress": "127.0.0.1:0"}
        with AgentProcess(inner) as second, AgentProcess(config_of(collector, second.addresses["ingress"][0], service="outer")) as first:
            with RawClient(first.egress) as client:
                assert client.get("/").status == 200
            spans = {span.resource["service.name"]: span for span in collector.wait(2)}
            assert (spans["outer"].kind, spans["outer"].parent) == (CLIENT, "")
            assert (spans["inner"].kind, spans["inner"].parent, spans["inner"].trace) == (SERVER, spans["outer"].id, spans["outer"].trace)
            assert spans["inner"].tags["client.address"] == "127.0.0.1"
            assert parent_of(upstream.requests[0])[1:3] == [spans["outer"].trace, spans["inner"].id]


@pytest.mark.parametrize(
    ("headers", "chain", "expected"),
    [
        ({}, "8.8.4.4", ("8.8.4.4", "https")),
        ({}, "1.1.1.1, 8.8.4.4, 10.0.0.7", ("8.8.4.4", "https")),
        ({"trusted_proxies": ["8.8.0.0/16"]}, "1.1.1.1, 8.8.4.4", ("1.1.1.1", "https")),
        ({}, "10.0.0.9, 10.0.0.7", ("10.0.0.9", "https")),
        ({"trust_forwarded": False}, "8.8.4.4", ("127.0.0.1", "http")),
    ],
)
def test_span_names_the_client_behind_a_gateway(headers: dict[str, Any], chain: str, expected: tuple[str, str]) -> None:
    with Collector() as collector, Upstream(response("hello")) as upstream:
        config = config_of(collector, upstream.address) | {"headers": headers, "listen": {"egress": None, "ingress": "127.0.0.1:0"}}
        config["application"] = config["services"].pop("web")
        with AgentProcess(config) as agent:
            host, port = agent.addresses["ingress"][0].split(":")
            with RawClient((host, int(port))) as client:
                client.get("/", "web", f"X-Forwarded-For: {chain}", "X-Forwarded-Proto: https")
            [span] = collector.wait(1)
    assert (span.tags["client.address"], span.tags["url.scheme"]) == expected


def test_exported_query_has_no_signature() -> None:
    query = "sig={0}&page=2&X-Amz-Signature={0}&x-goog-credential={0}&design=a&access_token={0}"
    with (
        Collector() as collector,
        Upstream(response("hello")) as upstream,
        AgentProcess(config_of(collector, upstream.address, query=True)) as agent,
        RawClient(agent.egress) as client,
    ):
        client.get("/a?" + query.format("hunter2"), "web")
        [span] = collector.wait(1)
    assert span.tags["url.full"] == "http://web/a?" + query.format("REDACTED")


def test_retried_attempts_get_their_own_spans() -> None:
    with (
        Collector() as collector,
        Upstream(lambda _: Reset) as bad,
        Upstream(lambda _: response("no", 500)) as worse,
        AgentProcess(config_of(collector, bad.address, worse.address, on=("reset", "5xx"))) as agent,
        RawClient(agent.egress) as client,
    ):
        client.get("/", "web", SAMPLED)
        request, *tries = collector.wait(2)
        assert (request.kind, request.parent, request.failed) == (INTERNAL, PARENT, True)
        assert "pilotfish.after_ms" in request.events["retry"]
        assert [(one.kind, one.parent) for one in tries] == [(CLIENT, request.id)] * len(tries)
        assert [one.tags.get("http.request.resend_count", 0) for one in tries] == list(range(len(tries)))
        assert all(one.failed and one.tags["error.type"] in ("reset", "500") for one in tries)
        asked = {upstream.port: [parent_of(got)[2] for got in upstream.requests] for upstream in (bad, worse)}
        assert all(one.id in asked[one.tags["network.peer.port"]] for one in tries)
        assert all(request.begun <= one.begun <= one.ended <= request.ended for one in tries)


def test_background_validation_is_not_in_the_request_span() -> None:
    fields = [("Cache-Control", "max-age=1, stale-while-revalidate=600"), ("Age", "30"), ("ETag", '"a"')]
    with (
        Collector() as collector,
        Upstream(response("hello", headers=fields)) as upstream,
        AgentProcess(config_of(collector, upstream.address, cache=True, interval="1h")) as agent,
        RawClient(agent.egress) as client,
    ):
        client.get("/", "web")
        client.get("/", "web", SAMPLED)
        wait_until(lambda: len(upstream.requests) == 2, "the validation")
        agent.write({**agent.config, "tracing": None})
        agent.post("/reload")
        stale = collector.wait(2)[1]
        assert (stale.kind, stale.tags["pilotfish.cache"]) == (CLIENT, "stale")
        assert "network.peer.address" not in stale.tags
        assert parent_of(upstream.requests[1])[1:3] == [TRACE, stale.id]


@pytest.mark.parametrize(("errors", "wanted"), [(True, [500]), (False, [])])
def test_unsampled_failure_gets_a_span(errors: bool, wanted: list[int]) -> None:
    with (
        Collector() as collector,
        Upstream(lambda got: response("", 500 if got.target == "/bad" else 200)) as upstream,
        AgentProcess(config_of(collector, upstream.address, sample=0, errors=errors)) as agent,
        RawClient(agent.egress) as client,
    ):
        client.get("/good")
        client.get("/bad")
        client.get("/good", "web", SAMPLED.removesuffix("1") + "0")
        client.get("/last", "web", SAMPLED)
        spans = collector.wait(len(wanted) + 1)
        assert [span.tags["http.response.status_code"] for span in spans] == [*wanted, 200]
        assert spans[-1].tags["url.full"].endswith("/last")
        assert [got.header("traceparent") for got in upstream.requests[:-1]] == [None, None, f"00-{TRACE}-{PARENT}-00"]


def test_the_random_flag_is_kept_and_new_trace_ids_suit_ratio_samplers() -> None:
    with (
        Collector() as collector,
        Upstream(response("hello")) as upstream,
        AgentProcess({**config_of(collector, upstream.address), "agent": {"workload": "shop"}}) as agent,
        RawClient(agent.egress) as client,
    ):
        for flags in ("03", "02", "83"):
            client.get("/", "web", SAMPLED.removesuffix("01") + flags)
        for _ in range(200):
            client.get("/")
        assert [parent_of(got)[3] for got in upstream.requests[:4]] == ["03", "02", "03", "01"]
        assert len({parent_of(got)[1][16] for got in upstream.requests[3:]}) > 8
        assert collector.wait(1)[0].resource["service.name"] == "shop"


def test_a_span_over_tls_says_https(tmp_path: Path) -> None:
    files = host_certificate.write(tmp_path, "web")
    listen = {"ingress": "127.0.0.1:0", "tls": {"certificate": files.certificate, "key": files.key}}
    with Collector() as collector, Upstream(response("hello")) as upstream:
        inner = {"tracing": config_of(collector)["tracing"], "listen": listen, "application": {"endpoints": [upstream.address]}}
        with AgentProcess(inner) as server:
            outer = config_of(collector, server.addresses["ingress"][0])
            outer["services"]["web"]["tls"] = {"authorities": files.certificate, "host": "web"}
            with AgentProcess(outer) as agent, RawClient(agent.egress) as client:
                assert client.get("/a", "web", "User-Agent: curl/8").status == 200
                tags = {span.kind: span.tags for span in collector.wait(2)}
    assert (tags[CLIENT]["url.full"], tags[CLIENT]["server.port"]) == ("https://web/a", 443)
    assert (tags[SERVER]["url.scheme"], tags[SERVER]["user_agent.original"]) == ("https", "curl/8")


def test_tracing_is_absent_unless_configured() -> None:
    script = "import sys, agent.app.agent; print([name for name in sys.modules if 'otlp.' in name or name.endswith('telemetry.spans')])"
    found = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert found.stdout.strip() == "['agent.proxy.otlp.config']"


@pytest.mark.parametrize("trouble", ["gone", "silent", "429", "400"])
def test_collector_failure_blocks_nothing_and_drops_are_counted(trouble: str) -> None:
    answers = {"429": response("", 429, [("Retry-After", "0")]), "400": response("", 400), "silent": None}
    with Collector() as collector, Upstream(response("hello")) as upstream:
        collector.answer = lambda _: answers[trouble]
        url = collector.url
        if trouble == "gone":
            collector.close()
        config = config_of(url, upstream.address, queue_max=10, batch_max=5, timeout="100ms", retry="0s")
        with AgentProcess(config) as agent, RawClient(agent.egress) as client:
            for number in range(50):
                assert client.get(f"/{number}").status == 200
            lost = ("dropped", "failed")

            def counted() -> bool:
                return sum(agent.metric("pilotfish_tracing_requests_total", result=result) for result in lost) == 50

            wait_until(counted, "all of them to be counted as lost")
            wait_until(lambda: agent.event("traces are not taken"), "the log to say it")
            result = "refused" if trouble == "400" else "again"
            assert agent.metric("pilotfish_tracing_exports_total", result=result) > 0


def test_batch_rejected_by_a_busy_collector_is_retried() -> None:
    with Collector() as collector, Upstream(response("hello")) as upstream:
        collector.answer = lambda _: response("", 503, [("Retry-After", "0")])
        with AgentProcess(config_of(collector, upstream.address)) as agent, RawClient(agent.egress) as client:
            client.get("/first")
            wait_until(lambda: collector.requests, "an export")
            collector.rejected = 1
            collector.answer = None
            (span,) = collector.wait(1)
            assert span.tags["url.full"].endswith("/first")
            assert wait_until(lambda: agent.event("the collector did not take all of it"), "the log to say it")["spans"] == 1
            wait_until(lambda: agent.event("traces are taken again"), "the log to say it")


def test_shutdown_flushes_and_reload_reconfigures_tracing() -> None:
    with Collector() as collector, Upstream(response("hello")) as upstream:
        config = config_of(collector, upstream.address, interval="1h")
        with AgentProcess(config) as agent:
            with RawClient(agent.egress) as client:
                client.get("/first")
                agent.write({**agent.config, "tracing": {**config["tracing"], "service": "other"}})
                agent.post("/reload")
                assert collector.wait(1)[0].resource["service.name"] == "test-1"
                client.get("/second")
                agent.write({**agent.config, "tracing": None})
                agent.post("/reload")
                assert collector.wait(2)[1].resource["service.name"] == "other"
                client.get("/third", "web", SAMPLED)
                assert parent_of(upstream.requests[-1])[2] == PARENT
                agent.write({**agent.config, "tracing": config["tracing"]})
                agent.post("/reload")
                client.get("/last")
            assert agent.stop() == 0
        assert [span.tags["url.full"][-6:] for span in collector.spans] == ["/first", "second", "t/last"]


@pytest.mark.slow
def test_prometheus_stores_trace_exemplars(tmp_path: Path) -> None:
    if shutil.which("prometheus") is None:
        pytest.skip("there is no prometheus")
    with (
        Collector() as collector,
        Upstream(response("hello")) as upstream,
        AgentProcess(config_of(collector, upstream.address)) as agent,
        RawClient(agent.egress) as client,
        prometheus(tmp_path, [agent], {"groups": []}, "--enable-feature=exemplar-storage") as server,
    ):
        client.get("/", "web", SAMPLED)
        (span,) = collector.wait(1)
        query = {"query": "pilotfish_request_duration_seconds_bucket", "start": span.begun / 1e9 - 60, "end": span.begun / 1e9 + 60}
        (series,) = wait_until(lambda: server.ask("query_exemplars", **query), "the exemplar")
        assert series["seriesLabels"]["service"] == "web"
        assert series["exemplars"][0]["labels"] == {"trace_id": TRACE, "span_id": span.id}
        assert float(series["exemplars"][0]["value"]) <= float(series["seriesLabels"]["le"])


class Secured(BaseHTTPRequestHandler):
    """Responds 200 over TLS and records each caller's credentials."""

    tokens: ClassVar[list[str]] = []

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.tokens.append(self.headers["Authorization"])
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Suppress logging."""


def test_over_tls_with_a_token_that_changes(tmp_path: Path) -> None:
    files = host_certificate.write(tmp_path, "collector")
    token = tmp_path / "headers"
    token.write_text("Authorization: Bearer first\n")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    with HTTPServer(("127.0.0.1", 0), Secured) as server, Upstream(response("hello")) as upstream:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"https://127.0.0.1:{server.server_port}"
        config = config_of(url, upstream.address, authorities=files.certificate, headers_file=str(token))
        with AgentProcess(config) as agent, RawClient(agent.egress) as client:
            client.get("/")
            wait_until(lambda: "Bearer first" in Secured.tokens, "an export")
            token.write_text("Authorization: Bearer second\n")
            client.get("/")
            wait_until(lambda: "Bearer second" in Secured.tokens, "one with the new token")
            agent.write({**agent.config, "tracing": {**config["tracing"], "authorities": ""}})
            agent.post("/reload")
            client.get("/")
            event = wait_until(lambda: agent.event("traces are not taken"), "a certificate that nobody vouches for to be refused")
            assert "certificate" in event["error"].lower()
        server.shutdown()
