"""A client with many replies sends their later tokens on a common beat."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from pilotfish import token_batches
from pilotfish.token_batches import BEAT_S, CROWD, INTERVAL_S, TokenBatches
from tests.harness.chat_clients.virtual_time import in_virtual_time

START = 1000.01


@pytest.fixture
def clock(monkeypatch):
    """Time passes only while the batches sleep."""
    clock = SimpleNamespace(now=START)

    async def sleep(delay_s):
        await asyncio.sleep(0)
        clock.now += max(delay_s, 0.0)

    monkeypatch.setattr(token_batches, "time", SimpleNamespace(time=lambda: clock.now, monotonic=lambda: clock.now))
    monkeypatch.setattr(token_batches, "asyncio", SimpleNamespace(**{**vars(asyncio), "sleep": sleep}))
    return clock


async def after_three_rounds(clock, replies):
    sent_at = []

    async def post(body):
        sent_at.append(clock.now)
        return [True] * len(json.loads(body)["replies"])

    batches = TokenBatches(post)
    for offset in (1, 2, 3):
        assert all(await asyncio.gather(*(batches.offer({"offset": offset, "text": "a"}, id=str(reply)) for reply in range(replies))))
    return batches, sent_at


@in_virtual_time
async def test_a_few_replies_do_not_wait_for_the_beat(clock):
    batches, sent_at = await after_three_rounds(clock, CROWD - 1)
    assert sent_at == pytest.approx([START, START + INTERVAL_S, START + 2 * INTERVAL_S])
    assert await batches.offer({"offset": 0, "text": "First"}, id="new")


@in_virtual_time
async def test_a_crowd_keeps_the_beat_until_it_has_left(clock):
    batches, sent_at = await after_three_rounds(clock, CROWD)
    for offset in (4, 5):
        assert await batches.offer({"offset": offset, "text": "a"}, id="last")
    assert sent_at == pytest.approx([START, 1000 + BEAT_S, 1000 + 2 * BEAT_S, 1000 + 3 * BEAT_S, 1000 + 3 * BEAT_S + INTERVAL_S])


@pytest.mark.parametrize(
    ("tokens", "joins"),
    [
        ({"offset": 0, "text": "First"}, False),
        ({"offset": 0, "text": "", "parts": [{"type": "reasoning", "text": "Hm"}]}, False),
        ({"offset": 0, "text": "First", "parts_offset": 3}, False),
        ({"offset": 0, "text": "", "parts": [{"text": "m"}], "parts_offset": 3}, True),
    ],
)
@in_virtual_time
async def test_a_first_token_gets_a_request_of_its_own_in_a_crowd(clock, tokens, joins):
    batches, _ = await after_three_rounds(clock, CROWD)
    assert await batches.offer(tokens, id="new") == joins
