"""Event streams, plugins' metrics and the helpers for testing a plugin."""

import asyncio
import json
from functools import partial

import pytest

from agent.hooks import Event, Outcome, Plugin, PromptText
from agent.hooks.events import ServerSentEvents
from agent.hooks.metrics import METRICS_MAX, SERIES_MAX, Counter, Gauge, Histogram, MetricRegistry
from agent.hooks.reply_text import ReplyTextFilter
from agent.hooks.testing import BodyTooLarge, Recorder, configured, filtered_events, request, service_response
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


def started(recipe):
    names = {}
    exec(RECIPES[recipe][0], names)
    (found,) = [one for one in names.values() if isinstance(one, type) and issubclass(one, Plugin) and one is not Plugin]
    plugin, recorder = configured(found), Recorder()
    plugin.start(recorder)
    return plugin, recorder


def test_helpers_run_an_async_hook():
    plugin, recorder = started("moderate")
    texts = [PromptText("to ann@example.com")]
    assert asyncio.run(plugin.on_prompt(request(), texts)).status == 503
    recorder.responses["moderation"] = service_response(body=b'{"results": [{"flagged": true}]}')
    assert asyncio.run(plugin.on_prompt(request(), texts)) is None
    assert (texts[0].text, texts[0].refusal.status) == ("to [email]", 403)
    assert recorder.calls[-1][:3] == ("moderation", "POST", "/v1/moderations")


def test_helpers_limit_a_body():
    view = request(method="POST", body=b"12345")
    assert asyncio.run(view.body(5)) == b"12345"
    with pytest.raises(BodyTooLarge):
        asyncio.run(view.body(4))


def test_a_word_is_held_back_by_default():
    redactor = ReplyTextFilter(lambda text: text.replace("ab", "abab"), Plugin(None).reply_holdback)
    chunks = [json.dumps({"choices": [{"text": text}]}) for text in ("x a", "b", "c 你好", "ab")]
    texts = [json.loads(event.data)["choices"][0]["text"] for event in filtered_events(redactor, chunks)]
    assert texts == ["x ", "", "ababc 你好", "", "abab"]


def test_helpers_run_a_filter():
    plugin, _ = started("redact")
    redactor = ReplyTextFilter(partial(plugin.on_reply, request()), plugin.reply_holdback)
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
