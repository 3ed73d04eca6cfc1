"""Event streams, plugins' metrics and the helpers for testing a plugin."""

import asyncio
import json

import pytest

from agent.hooks import Event, Outcome, Plugin
from agent.hooks.events import ServerSentEvents
from agent.hooks.metrics import METRICS_MAX, SERIES_MAX, Counter, Gauge, Histogram, MetricRegistry
from agent.hooks.testing import BodyTooLarge, Recorder, configured, filtered_events, request, service_response
from agent.proxy.plugins.body_memory import HELD_BYTES_MAX, BodyMemory
from tests.proxy.integration.plugins.test_docs import RECIPES


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_events_do_not_depend_on_where_a_stream_is_split(line_end):
    stream = "\ufeffdata: é\ndata:b\n\n: alive\nid: 7\nevent: e\ndata\n\ndata: last".replace("\n", line_end).encode()
    for at in range(len(stream)):
        parser = ServerSentEvents()
        found = parser.feed(stream[:at]) + parser.feed(stream[at:]) + parser.end()
        assert found == [Event("é\nb"), b": alive\n\n", Event("", "e", "7"), Event("last")]


def test_series_are_bounded_and_lose_no_count():
    counter = Counter("requests_total", "", ["tenant"])
    for tenant in ("x" * 200, "\ud800", *map(str, range(2 * SERIES_MAX))):
        counter.add(1, tenant)
    assert len(counter.values) == SERIES_MAX and sum(counter.values.values()) == 2 * SERIES_MAX + 2


@pytest.mark.parametrize("arguments", [(-1, "a"), (float("nan"), "a"), (1,), (1, 200)])
def test_an_invalid_sample_is_refused(arguments):
    with pytest.raises(ValueError, match="metric requests"):
        Counter("requests", "", ["tenant"]).add(*arguments)


def test_no_metric_can_break_a_scrape():
    registry = MetricRegistry()
    registry.define("a", Histogram("wait", ""))
    for plugin, name in (("b", "wait"), ("a", "wait_count"), ("a", "pilotfish_requests"), ("a", "a-b")):
        with pytest.raises(ValueError, match="metric"):
            registry.define(plugin, Gauge(name, ""))
    for number in range(METRICS_MAX - 1):
        registry.define("a", Gauge(f"g{number}", ""))
    with pytest.raises(ValueError, match="may define"):
        registry.define("a", Gauge("more", ""))


def test_held_bodies_share_one_limit():
    memory = BodyMemory()
    assert memory.hold("a", 1) and memory.hold("a", HELD_BYTES_MAX) and not memory.hold("b", 1)
    memory.release("a")
    assert memory.hold("b", 1) and memory.total == 1


def started(recipe):
    names = {}
    exec(RECIPES[recipe][0], names)
    (found,) = [one for one in names.values() if isinstance(one, type) and issubclass(one, Plugin) and one is not Plugin]
    plugin, recorder = configured(found), Recorder()
    plugin.start(recorder)
    return plugin, recorder


def test_helpers_run_an_async_hook_with_a_body():
    plugin, recorder = started("moderate")

    def decide(body):
        return asyncio.run(plugin.on_request(request("/v1/chat/completions", method="POST", body=body)))

    assert decide(b'{"messages": []}').status == 503
    recorder.responses["moderation"] = service_response(body=b'{"results": [{"flagged": true}]}')
    assert decide(b'{"messages": []}').status == 403
    assert recorder.calls[-1][:3] == ("moderation", "POST", "/v1/moderations")
    with pytest.raises(BodyTooLarge):
        decide(bytes(2**21))


def test_helpers_run_a_filter():
    plugin, _ = started("redact")
    redactor = plugin.on_request(request("/v1/chat/completions")).response_filter
    chunks = [json.dumps({"choices": [{"index": 0, "delta": {"content": letter}}]}) for letter in "a sswordfish, a sword"]
    texts = [json.loads(event.data)["choices"][0]["delta"]["content"] for event in filtered_events(redactor, chunks)]
    assert "".join(texts) == "a s[redacted], a sword"


def test_helpers_record_metrics():
    plugin, recorder = started("meter")
    seen = request("/", {"X-Tenant": "ann"})
    plugin.on_request(seen)
    plugin.on_end(seen, Outcome(status=503))
    assert recorder.metrics["tenant_requests"].values == {("ann", "503"): 1}
    assert request("/").state == {}
