"""The agent's own log."""

import json
import os
import sys
import threading

import pytest

from agent.runtime.log import Logger


def test_blocked_log_reader_does_not_block_the_agent(monkeypatch: pytest.MonkeyPatch) -> None:
    """A full pipe to the supervisor must not stall traffic."""
    reads, writes = os.pipe()
    with os.fdopen(reads, "rb", buffering=0) as reader, os.fdopen(writes, "w") as stderr:
        monkeypatch.setattr(sys, "stderr", stderr)
        log = Logger()

        def say() -> None:
            for number in range(200):
                log.info(f"event {number}", text="a" * 5000)

        speaker = threading.Thread(target=say, daemon=True)
        speaker.start()
        speaker.join(20)
        assert not speaker.is_alive()
        assert log.dropped > 0
        data = reader.read(1 << 20)
        log.info("heard again")
        data += reader.read(1 << 20)
        events = [json.loads(line)["event"] for line in data.splitlines()]  # none is torn
        assert events == [*(f"event {number}" for number in range(len(events) - 1)), "heard again"]
        assert len(events) + log.dropped == 201
