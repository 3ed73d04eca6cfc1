"""The exporter follows the OTLP specification for responses and environment variables."""

import time
from email.utils import formatdate

import pytest

from agent.app.settings import parse
from agent.proxy.otlp.exporter import retry_after_s
from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import response
from tests.harness.telemetry.collector import Collector
from tests.harness.wait import wait_until


def test_responses_are_counted_by_outcome():
    with Collector() as collector:
        environ = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url,
            "OTEL_EXPORTER_OTLP_HEADERS": "X-Key=a%20b",
            "OTEL_SERVICE_NAME": "shop",
            "OTEL_RESOURCE_ATTRIBUTES": "service.name=other,team=web",
            "OTEL_TRACES_SAMPLER": "parentbased_always_on",
            "OTEL_BSP_SCHEDULE_DELAY": "20",
        }
        with AgentProcess({"tracing": {"retry": "3s"}}, environ=environ) as agent, RawClient(agent.egress) as client:

            def counts():
                with RawClient(agent.admin) as admin:
                    lines = admin.get("/metrics", "localhost").body.decode().splitlines()
                rows = [line for line in lines if line.startswith("pilotfish_tracing_requests_total{")]
                return {row.split('"')[1]: float(row.split()[-1]) for row in rows}

            collector.rejected = 1
            client.get("/rejected")
            wait_until(lambda: counts() == {"sent": 0, "dropped": 0, "failed": 1}, "the rejected span")
            assert collector.requests[0].header("x-key") == "a b"
            assert collector.spans[0].resource.items() >= {"service.name": "shop", "team": "web"}.items()

            answers = iter([response("", 429, [("Retry-After", "3")]), response("", 202)])
            collector.answer = lambda _: next(answers)
            client.get("/throttled")
            wait_until(lambda: counts() == {"sent": 1, "dropped": 0, "failed": 1}, "the retried export")


def test_retry_after_accepts_dates():
    assert retry_after_s(formatdate(time.time() + 300, usegmt=True)) == pytest.approx(300, abs=60)
    assert [retry_after_s(value) for value in ("60", "9" * 500, "soon", "")] == [60, 600, 0, 0]


def test_variables_never_override_the_file_or_stop_the_agent():
    environ = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://b:1", "OTEL_EXPORTER_OTLP_HEADERS": "k=v", "OTEL_TRACES_SAMPLER": "xray"}
    assert parse("{}", environ).tracing is None
    tracing = parse("tracing: {endpoint: 'http://a:1'}", environ).tracing
    assert (tracing.endpoint, tracing.headers, tracing.sample) == ("http://a:1", {}, 0.01)
