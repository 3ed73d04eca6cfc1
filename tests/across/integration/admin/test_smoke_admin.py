"""The admin API: routes are documented, responses match their schemas, and metrics parse, add up and stay bounded."""

import json
import re
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from jsonschema import Draft202012Validator
from openapi_spec_validator import OpenAPIV31SpecValidator
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from prometheus_client.parser import text_string_to_metric_families as parse_prometheus

from agent.admin.metric_definitions import definitions
from agent.admin.openapi import build_document
from agent.app.reference import CATALOGUE, DOCUMENT, PROCESS, sample_names
from agent.app.registry import FEATURES
from pilotfish.errors import error_of
from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Received, Upstream, response
from tests.harness.wait import wait_until

ROOT = Path(__file__).resolve().parents[4]
pytestmark = pytest.mark.xdist_group("admin")


def answer(request: Received) -> bytes:
    if request.target.startswith("/fail"):
        return response("no", 500)
    return response("hello", headers=[("Cache-Control", "max-age=60"), ("Cache-Tag", "a")] if request.target.startswith("/kept") else [])


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    """With every feature that adds to the API, and some traffic."""
    with Upstream(answer) as upstream:
        cache = {"enabled": True, "prefetch": {}}
        service = {"hosts": ["web"], "endpoints": [upstream.address], "cache": cache, "retries": {"attempts": 0}}
        config = {
            "services": {"web": {**service, "outlier": {"enabled": False}, "breaker": {"enabled": False}}},
            "log": {"access": {"path": str(tmp_path_factory.mktemp("logs") / "access.log")}},
            "plugins": [{"name": "header_rules", "config": {"rules": []}}],
        }
        with AgentProcess(config) as agent:
            with RawClient(agent.egress) as client:
                client.get("/kept", "web", "X-Request-Id: known")
                client.get("/kept", "web")
                client.get("/other", "nobody")
            yield agent


def check(document: dict[str, Any], path: str, method: str, status: int, body: bytes) -> Any:
    """Validate the response against the OpenAPI document and return its body."""
    schema = document["paths"][path][method]["responses"][str(status)]["content"]["application/json"]["schema"]
    value = json.loads(body)
    Draft202012Validator({**schema, "components": document["components"]}).validate(value)
    return value


def test_the_document_is_openapi_and_served() -> None:
    OpenAPIV31SpecValidator(DOCUMENT).validate()
    identifiers = [operation["operationId"] for methods in DOCUMENT["paths"].values() for operation in methods.values()]
    assert len(set(identifiers)) == len(identifiers)


def test_health_listener_is_read_only_and_hides_settings() -> None:
    with AgentProcess({"listen": {"health": ["127.0.0.1:0", "127.0.0.2:0"]}}) as agent:
        for place in agent.addresses["health"]:
            agent.admin = (place.rpartition(":")[0], int(place.rpartition(":")[2]))
            assert [agent.call(path)[0] for path in ("/healthz", "/readyz", "/readyz/outbound", "/metrics")] == [200] * 4
            assert [agent.call(path)[0] for path in ("/config", "/status", "/")] == [404] * 3
            assert [agent.call(path, {})[0] for path in ("/drain", "/withdraw", "/cache/purge")] == [404] * 3


CALLS: list[tuple[str, str, str, Any, int]] = [
    ("get", "/healthz", "", None, 200),
    ("get", "/readyz", "", None, 200),
    ("get", "/readyz/outbound", "", None, 200),
    ("get", "/config", "", None, 200),
    ("get", "/clusters", "", None, 200),
    ("get", "/cache", "", None, 200),
    ("get", "/cache", "?list=1&service=web&host=web&prefix=/&limit=5", None, 200),
    ("get", "/cache", "?limit=many", None, 400),
    ("get", "/routes", "", None, 200),
    ("get", "/why", "?id=known", None, 200),
    ("get", "/why", "?target=/kept", None, 200),
    ("get", "/why", "?id=unknown", None, 404),
    ("get", "/why/recent", "", None, 200),
    ("get", "/status", "", None, 200),
    ("get", "/plugins", "", None, 200),
    ("get", "/callers", "", None, 200),
    ("post", "/reload", "", {}, 200),
    ("get", "/debug/loop", "", None, 200),
    ("get", "/debug/tasks", "", None, 200),
    ("get", "/openapi.json", "", None, 200),
    ("post", "/cache/purge", "", {"url": "http://web/nothing"}, 200),
    ("post", "/cache/purge", "", {"prefix": "http://web/nothing", "soft": True}, 200),
    ("post", "/cache/purge", "", {"host": "nothing"}, 200),
    ("post", "/cache/purge", "", {"tag": "nothing"}, 200),
    ("post", "/cache/purge", "", {"service": "nothing"}, 200),
    ("post", "/cache/purge", "", [], 400),
    ("post", "/cache/purge", "", {}, 400),
    ("post", "/cache/purge", "", {"url": "http://[", "soft": False}, 400),
    ("post", "/cache/purge", "", {"url": "/no-host"}, 400),
    ("post", "/cache/purge", "", {"tag": "\ud800"}, 400),
    ("post", "/cache/purge", "", {"tag": 7}, 400),
    ("post", "/cache/purge", "", {"all": 1}, 400),
    ("post", "/cache/purge", "", {"host": "a", "tag": "b"}, 400),
    ("post", "/cache/purge", "", {"host": "a", "hots": "b"}, 400),
    ("post", "/cache/purge", "", {"host": "a", "soft": "yes"}, 400),
    ("post", "/cache/purge", "", {"host": "a", "wait": "2s", "cluster": True}, 200),
    ("post", "/cache/purge", "", {"host": "a", "wait": "2 parsecs"}, 400),
    ("post", "/cache/purge", "", {"host": "a", "wait": "2s", "cluster": False}, 400),
    ("post", "/cache/purge", "", {"host": "a", "cluster": 1}, 400),
    ("post", "/cache/purge", "", {"host": "a", "after": 1}, 400),
    ("post", "/load", "", {"ai": 0.5}, 409),
    ("post", "/objectives", "", {"availability": 99.5, "latency_ms": 1}, 200),
    ("post", "/objectives", "", {"availability": 100}, 400),
    ("get", "/prefetch", "", None, 200),
    ("get", "/prefetch/samples", "?service=web", None, 200),
    ("get", "/prefetch/samples", "?service=nobody", None, 400),
    ("post", "/prefetch/model", "?service=web", [1], 400),
    ("post", "/prefetch/model", "?service=web", [9, [-1], [], [], [], [], [0.1]], 200),
]


@pytest.mark.parametrize(("method", "path", "query", "body", "expected"), CALLS)
def test_responses_match_the_schema(agent: AgentProcess, method: str, path: str, query: str, body: Any, expected: int) -> None:
    status, got = agent.call(path + query, body, method.upper())
    assert status == expected, got
    check(agent.get("/openapi.json"), path, method, status, got)


def test_every_documented_endpoint_and_status_is_called_somewhere_above() -> None:
    """Tested separately: `/metrics`, `/drain`, not-ready responses, cluster, consensus, the page, and `/load` with a cluster
    (tests/proxy/integration/mesh/test_purges.py).
    """
    covered = build_document([spec for spec in FEATURES if spec.name == "prefetch"])["paths"].keys() - {"/", "/ui/{name}"}
    called = {(path, method, status) for method, path, _, _, status in CALLS}
    documented = {
        (path, method, int(status))
        for path, methods in DOCUMENT["paths"].items()
        for method, one in methods.items()
        for status in one["responses"]
        if path in covered
    }
    elsewhere = {("/metrics", "get", 200), ("/withdraw", "post", 200), ("/drain", "post", 202), ("/reload", "post", 409)}
    elsewhere |= {("/load", "post", 200), ("/load", "post", 400)}
    elsewhere |= {("/readyz", "get", 503), ("/readyz/outbound", "get", 503)}
    assert documented - called == elsewhere


@pytest.mark.parametrize(
    ("body", "kind"),
    [
        (b"[" * 60_000, "application/json"),
        (b"{", "application/json"),
        (b"\xff", "application/json"),
        (b"{}", "application/json; charset=no"),
    ],
)
def test_invalid_json_is_rejected(agent: AgentProcess, body: bytes, kind: str) -> None:
    request = urllib.request.Request(f"http://{agent.admin[0]}:{agent.admin[1]}/cache/purge", body, {"Content-Type": kind})
    with pytest.raises(urllib.error.HTTPError) as caught:
        urllib.request.urlopen(request, timeout=60)
    assert caught.value.code == 400
    assert "is not JSON" in json.load(caught.value)["error"]


@pytest.mark.parametrize(("path", "method", "expected"), [("/nothing", "GET", 404), ("/reload", "GET", 405), ("/healthz", "DELETE", 405)])
def test_not_found_errors_are_json(agent: AgentProcess, path: str, method: str, expected: int) -> None:
    status, body = agent.call(path, None, method)
    assert status == expected
    assert json.loads(body)["error"]


def test_an_sdk_call_to_the_admin_port_names_the_right_port(agent: AgentProcess) -> None:
    status, body = agent.call("/v1/status", None, "GET")
    assert status == 404
    assert "api.listen" in str(error_of(status, json.loads(body), None))


def test_a_body_that_is_too_large_is_refused(agent: AgentProcess) -> None:
    status, body = agent.call("/cache/purge", {"tag": "x" * 70_000}, "POST")
    assert status == 413
    assert json.loads(body)["error"]


def test_malformed_http_gets_a_response_and_a_clean_log(agent: AgentProcess) -> None:
    before = len(agent.stderr)
    with RawClient(agent.admin) as client:
        assert client.send(b"GET /healthz HTTP/1.1\r\n\r\n").reply().status == 400
    agent.post("/reload")
    wait_until(lambda: any("configuration unchanged" in line for line in agent.stderr[before:]), "a line after it")
    assert all(isinstance(json.loads(line), dict) for line in agent.stderr[before:])


def scrape(agent: AgentProcess, accept: str) -> tuple[str, str]:
    request = urllib.request.Request(f"http://{agent.admin[0]}:{agent.admin[1]}/metrics", headers={"Accept": accept})
    with urllib.request.urlopen(request, timeout=60) as reply:
        return reply.headers["Content-Type"], reply.read().decode()


def test_both_metric_formats_parse_and_agree(agent: AgentProcess) -> None:
    kind, text = scrape(agent, "text/plain")
    assert kind.startswith("text/plain; version=")
    open_kind, open_text = scrape(agent, "application/openmetrics-text; version=1.0.0")
    assert open_kind.startswith("application/openmetrics-text; version=1.0.0")
    assert open_text.endswith("# EOF\n")
    plain = {(sample.name, tuple(sorted(sample.labels.items()))) for family in parse_prometheus(text) for sample in family.samples}
    opened = {(sample.name, tuple(sorted(sample.labels.items()))) for family in parse_openmetrics(open_text) for sample in family.samples}
    assert plain == opened


def test_metrics_match_the_catalog(agent: AgentProcess) -> None:
    wait_until(lambda: agent.metric("pilotfish_access_log_lines_total", result="written"), "the access log to be written")
    told = {sample.name for family in parse_prometheus(scrape(agent, "")[1]) for sample in family.samples}
    described = {sample for name in (*CATALOGUE, *PROCESS) for sample in sample_names(name)}
    # These series appear only after a gRPC call or a plugin's own event, a denial, inbound traffic or that of a named route.
    rare = {"pilotfish_grpc_calls_total", "pilotfish_plugin_events_total", "pilotfish_requests_denied_total"}
    rare |= {name for name in described if name.startswith(("pilotfish_inbound_", "pilotfish_route_duration_"))}
    # Features that this agent does not enable have their own tests.
    enabled = definitions(spec for spec in FEATURES if spec.name == "prefetch")
    assert told | rare == {sample for name in (*enabled, *PROCESS) for sample in sample_names(name)}
    page = (ROOT / "docs" / "reference" / "metrics.md").read_text()
    assert {name for cell in re.findall(r"^\| (`[^|]*)\|", page, re.MULTILINE) for name in re.findall(r"`(\w+)`", cell)} == described


def test_histograms_and_counters_add_up_against_known_traffic() -> None:
    with Upstream(answer) as upstream:
        service = {"hosts": ["web"], "endpoints": [upstream.address], "cache": {"enabled": True}, "retries": {"attempts": 0}}
        services = {"web": {**service, "outlier": {"enabled": False}, "breaker": {"enabled": False}}}
        with AgentProcess({"services": services}) as agent:
            with RawClient(agent.egress) as client:
                for target, host, times in (("/kept", "web", 10), ("/plain", "web", 5), ("/fail", "web", 3), ("/x", "nobody", 2)):
                    for _ in range(times):
                        client.get(target, host)
                for _ in range(4):
                    client.send(b"POST /form HTTP/1.1\r\nHost: web\r\nContent-Length: 2\r\n\r\nhi").reply()
            with RawClient(agent.egress) as client:
                client.send(b"nonsense\r\n\r\n").rest()
            wait_until(lambda: agent.metric("pilotfish_connections", listener="egress") == 0, "the connections are closed")
            counts: Counter[tuple[str, str, str]] = Counter()
            for family in parse_prometheus(scrape(agent, "")[1]):
                if family.name != "pilotfish_request_duration_seconds":
                    continue
                buckets: dict[tuple[str, str, str], list[float]] = {}
                for sample in family.samples:
                    key = (sample.labels["service"], sample.labels["code"], sample.labels["outcome"])
                    if sample.name.endswith("_bucket"):
                        buckets.setdefault(key, []).append(sample.value)
                    elif sample.name.endswith("_count"):
                        counts[key] += int(sample.value)
                    else:
                        assert sample.value >= 0
                for key, values in buckets.items():
                    assert values == sorted(values)
                    assert values[-1] == counts[key]
            assert {key: count for key, count in counts.items() if count} == {
                ("web", "2xx", "miss"): 6,
                ("web", "2xx", "hit"): 9,
                ("web", "5xx", "miss"): 3,
                ("web", "2xx", "bypass"): 4,
                ("none", "4xx", "local"): 3,
            }
            for name, labels, value in (
                ("pilotfish_endpoint_requests_total", {"endpoint": upstream.address}, 13),
                ("pilotfish_endpoint_failures_total", {}, 3),
                ("pilotfish_local_responses_total", {"flag": "NR"}, 2),
                ("pilotfish_local_responses_total", {"flag": "DPE"}, 1),
                ("pilotfish_cache_entries", {}, 1),
                ("pilotfish_cache_stored_total", {}, 1),
                ("pilotfish_connections_accepted_total", {"listener": "egress"}, 2),
                ("pilotfish_protocol_errors_total", {"listener": "egress"}, 1),
                ("pilotfish_requests_in_flight", {}, 0),
                ("pilotfish_endpoint_in_flight", {}, 0),
            ):
                assert agent.metric(name, **labels) == value, name
            assert len(upstream.requests) == 13
            totals = agent.get("/status")["services"]["web"]
            assert (totals["requests"], totals["classes"], totals["outcomes"]["hit"]) == (22, {"2xx": 19, "5xx": 3}, 9)


def test_a_thousand_paths_hosts_and_methods_make_no_new_series() -> None:
    with Upstream(response("hello")) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address], "cache": {"enabled": True}}}
        with AgentProcess({"services": services}) as agent, RawClient(agent.egress) as client:

            def series() -> set[str]:
                return {line.rpartition(" ")[0] for line in scrape(agent, "")[1].splitlines() if not line.startswith("#")}

            client.get("/", "warm")
            client.get("/", "warm", method="POSTED")
            before = series()
            for number in range(1000):
                client.get(
                    f"/{number}?q={number}", f"host-{number}", f"X-Request-Id: {number}", method="GET" if number % 2 else f"M{number}"
                )
            assert series() == before


def test_api_drain_is_reported_by_readiness() -> None:
    with Upstream(response("hello")) as upstream:
        config = {"services": {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}, "drain": {"delay": "3s", "timeout": "1s"}}
        with AgentProcess(config) as agent:
            document = agent.get("/openapi.json")
            status, body = agent.call("/drain", {}, "POST")
            assert status == 202
            check(document, "/drain", "post", 202, body)
            for path in ("/readyz", "/readyz/outbound"):
                got = wait_until(lambda path=path: (found := agent.call(path))[0] == 503 and found, "readiness is withdrawn")
                assert check(document, path, "get", 503, got[1]) == {"ready": False, "reason": "draining"}
            assert agent.get("/status")["draining"] is True
            assert agent.process is not None
            assert agent.process.wait(60) == 0


def test_the_two_readiness_answers_do_not_wait_for_each_other() -> None:
    healthy = False

    def application(request: Received) -> bytes:
        return response("ok", 200 if healthy else 503)

    with Upstream(application) as upstream:
        config = {
            "listen": {"ingress": "127.0.0.1:0"},
            "application": {
                "endpoints": [upstream.address],
                "health": {"path": "/healthz", "interval": "50ms", "unhealthy": 1, "healthy": 1},
            },
            "services": {},
        }
        with AgentProcess(config) as agent:
            wait_until(lambda: agent.call("/readyz")[0] == 503, "the application is known to be down")
            assert agent.get("/readyz/outbound") == {"ready": True, "reason": "ready"}
            assert agent.call("/healthz")[0] == 200
            healthy = True
            wait_until(lambda: agent.call("/readyz")[0] == 200, "the application is known to be up")


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("localhost:9901", 200),
        ("agent.localhost", 200),
        ("127.0.0.1", 200),
        ("[::1]:9901", 200),
        ("10.1.2.3:9901", 200),
        ("rebound.example:9901", 421),
        ("localhost.example", 421),
        ("127.0.0.1.example", 421),
        ("[broken", 421),
    ],
)
def test_loopback_rejects_foreign_host_names(agent: AgentProcess, host: str, expected: int) -> None:
    """DNS rebinding: a browser that was sent to 127.0.0.1 still names the site that sent it."""
    with RawClient(agent.admin) as client:
        assert client.get("/healthz", host).status == expected


@pytest.mark.parametrize("header", ["Origin: http://evil.example", "Sec-Fetch-Site: cross-site"])
def test_cross_site_requests_are_rejected(agent: AgentProcess, header: str) -> None:
    with RawClient(agent.admin) as client:
        client.send(f"POST /cache/purge HTTP/1.1\r\nHost: localhost\r\n{header}\r\nContent-Length: 2\r\n\r\n{{}}".encode())
        assert client.reply("POST").status == 403
