"""Reading and relaying tokens in batches changes neither their text nor their count."""

import asyncio
from itertools import accumulate, count
from random import Random
from unittest.mock import Mock

import pytest

from agent.proxy.inference import accounting, call_accounting
from agent.proxy.inference.core import text_events
from agent.proxy.inference.core.response_meter import ResponseMeter, is_plain_output
from agent.proxy.inference.core.stats import Labels
from agent.proxy.inference.token_joiner import JOINED_BYTES_MAX, TokenJoiner
from agent.roleplay.chat.completions.model_output import ModelOutput
from agent.runtime import token_clock
from agent.runtime.token_clock import INTERVAL_S, TokenClock
from tests.harness.chat_clients.virtual_time import in_virtual_time, now
from tests.harness.completions import event

TEXTS = ["a", "ab", "abc", "abcd", "", "\n\ndata: ", '"', "é", "猫", "\\"]


def token(content, index=0, **delta):
    return event(choices=[{"index": index, "delta": {"content": content, **delta}}])


@pytest.mark.parametrize("newline", [b"\n", b"\r\n"])
@pytest.mark.parametrize(
    "odd",
    [b"", b": alive\n\n", b"data: junk\n\n", token(None), token(["x"]), token("x", 1), token("", reasoning="x"), token("\ud83d")],
)
def test_a_batch_reads_like_its_single_events(monkeypatch, odd, newline):
    events = [token(text) for text in Random(1).choices(TEXTS, k=60) + TEXTS]
    events.insert(30, odd)
    events = [one.replace(b"\n", newline) for one in events]

    def read(pieces):
        meter = ResponseMeter(streaming=True, encoding=b"")
        output = ModelOutput()
        meter.parser = output.parser
        for piece in (token("first"), *pieces):
            meter.feed(piece)
            output.defer(piece)
            output.read_deferred()
        return meter.estimated_output_tokens(), meter.events, output.new_text, output.new_reasoning

    together = read([b"".join(events)])
    monkeypatch.setattr(text_events, "_parse", lambda events: None)
    assert together == read(events)


@pytest.mark.parametrize(
    "piece", [b": alive\n\n", event(type="ping"), event(error={}), event(usage={"total_tokens": 1}), token("a")[:-9], b"data: [DONE]\n\n"]
)
def test_keep_alives_errors_and_usage_are_read_at_once(piece):
    assert not is_plain_output(piece)


def test_the_count_lags_by_a_bounded_amount_and_progress_not_at_all(monkeypatch):
    monkeypatch.setattr(accounting, "may_use_tokens", Mock())
    monkeypatch.setattr(call_accounting, "model_service", Mock())
    call = call_accounting.CallAccounting(Mock(), Labels("chat", "openai", ""), Mock(), is_measured=False)
    call.begin_stream()
    forward = Mock()
    lags = []
    for number in range(100):
        call.measure(call.meter, forward, token("four"))
        assert forward.progress.call_count == number
        lags.append(number + 1 - call.meter.estimated_output_tokens())
    assert max(lags) == 4096 // len(token("four"))


@pytest.mark.parametrize(("metered", "recorded"), [(25, 100), (25, 1), (1, 10), (20, 25)])
def test_the_meter_and_the_recorder_parse_each_token_once(monkeypatch, metered, recorded):
    meter = ResponseMeter(streaming=True, encoding=b"")
    output = ModelOutput()
    meter.parser = output.parser
    meter.feed(token("Well"))
    output.read_events(token("Well"))
    parse = Mock(wraps=text_events._parse)
    monkeypatch.setattr(text_events, "_parse", parse)
    texts = [f" {number}" for number in range(100, 200)]
    events = list(map(token, texts))
    for end, one in enumerate(events, 1):
        output.defer(one)
        if end % metered == 0:
            meter.feed_plain(b"".join(events[end - metered : end]))
        if end % recorded == 0:
            output.read_deferred()
    assert sum(len(call.args[0]) for call in parse.call_args_list) == 100
    assert (output.new_text, meter.estimated_output_tokens()) == (["Well", *texts], 101)
    assert not output.parser._kept


def test_a_parser_with_one_reader_keeps_a_bounded_amount():
    parser = text_events.TextParser(is_shared=True)
    for number in range(100):
        assert parser.texts_of(token(f"{number:1000}")) == [b'"%1000d"' % number]
    assert sum(map(len, parser._kept)) <= text_events.KEPT_BYTES_MAX


class Stream:
    def __init__(self, *, is_busy):
        self.exchange = Mock()
        self.exchange.path.loop = asyncio.get_running_loop()
        self.exchange.connection.writing_paused = False
        self.forward = Mock()
        clock = TokenClock()
        clock.is_busy = lambda: is_busy
        self.add = TokenJoiner(self.exchange, self.forward, clock).add

    @property
    def sent(self):
        return [call.args[0] for call in self.exchange.on_body.call_args_list]


@pytest.mark.parametrize(("is_busy", "piece"), [(False, b"a"), (True, b"a" * JOINED_BYTES_MAX)], ids=["idle", "fast"])
@in_virtual_time
async def test_an_idle_agent_and_a_fast_stream_hold_nothing(is_busy, piece):
    stream = Stream(is_busy=is_busy)
    stream.add(piece)
    stream.add(b"b")
    assert stream.sent == [piece, b"b"]
    await asyncio.sleep(1)
    assert not stream.forward.pause_briefly.called


@pytest.mark.parametrize("client_reads", [True, False])
@in_virtual_time
async def test_a_busy_agent_holds_tokens_until_its_next_tick(monkeypatch, client_reads):
    monkeypatch.setattr(token_clock, "time", now)
    stream = Stream(is_busy=True)
    stream.exchange.connection.writing_paused = not client_reads
    for piece in (b"a", b"b", b"c"):
        stream.add(piece)
        await asyncio.sleep(0.01)
    assert stream.sent == [b"a"]
    await asyncio.sleep(INTERVAL_S - 0.02)
    assert (stream.sent, stream.forward.resume.called) == ([b"a", b"bc"], client_reads)


@pytest.mark.parametrize(("elapsed_s", "used_s", "is_busy"), [(1, 0.3, True), (1, 0.2, False), (0.1, 0.1, False), (60, 50, False)])
def test_only_a_recent_load_makes_the_agent_busy(monkeypatch, elapsed_s, used_s, is_busy):
    monkeypatch.setattr(token_clock, "monotonic", iter([0, elapsed_s]).__next__)
    monkeypatch.setattr(token_clock, "process_time", iter([0, used_s]).__next__)
    assert TokenClock().is_busy() is is_busy


def test_the_saving_from_joined_tokens_does_not_end_the_joining(monkeypatch):
    loads = [0.2, 0.3, 0.2, 0.1, 0.2]
    monkeypatch.setattr(token_clock, "monotonic", count().__next__)
    monkeypatch.setattr(token_clock, "process_time", accumulate(loads, initial=0).__next__)
    clock = TokenClock()
    assert [clock.is_busy() for _ in loads] == [False, True, True, False, False]
