"""A client can wait for longer than one request may last."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from pilotfish import ownership
from tests.harness.access import STATE, sdk
from tests.harness.agent import AgentProcess
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


def test_waiting_for_a_lock_outlasts_the_longest_request(monkeypatch):
    ended_waits = []

    def let_go(lease, original=ownership.let_go):
        ended_waits.append(lease)
        return original(lease)

    monkeypatch.setattr(ownership, "WAIT_S_MAX", 0.2)
    monkeypatch.setattr(ownership, "let_go", let_go)
    with AgentProcess(STATE) as agent, sdk(agent) as first, sdk(agent) as second, ThreadPoolExecutor() as pool:

        def take_turn():
            with second.lock("turn"):
                return second.kv.get("last").value

        with first.lock("turn"):
            ended_waits.clear()
            waiter = pool.submit(take_turn)
            wait_until(lambda: len(ended_waits) > 2 or waiter.done(), "several waits to end")
            first.kv.put("last", "first")
        assert waiter.result(60) == b"first"
