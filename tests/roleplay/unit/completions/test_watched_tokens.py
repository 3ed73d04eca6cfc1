"""A busy owner makes writers gather their later tokens."""

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.json import encode

from agent.roleplay.chat.replies import token_batches
from tests.harness.chat_clients.virtual_time import in_virtual_time


@pytest.mark.parametrize(
    ("is_busy", "text", "is_streaming", "waits"),
    [(True, "a", True, True), (False, "a", True, False), (True, "", True, False), (True, "a", False, False)],
    ids=["busy", "idle", "before the first token", "stopped"],
)
@in_virtual_time
async def test_watchers_get_tokens_before_their_writer_waits(monkeypatch, is_busy, text, is_streaming, waits):
    forwarder = Mock()
    replies = Mock()
    replies.get.return_value.is_leaving_cell = False
    clock = Mock(is_busy=lambda: is_busy, wait_for_tick=AsyncMock(side_effect=replies.write.assert_called_once))
    monkeypatch.setattr(token_batches, "TokenClock", lambda: clock)
    monkeypatch.setattr(token_batches, "is_plain_addition", lambda *_: is_streaming)
    token_batches.serve_batches(forwarder, replies)
    _, write = forwarder.handle.call_args.args
    item = {"persona": "mira", "conversation": "ann/inn", "id": "r", "alternative": "r", "tokens": {"offset": 0, "text": text}}
    assert await write(encode({"replies": [item]}), "peer") == [is_streaming]
    assert clock.wait_for_tick.called is waits
