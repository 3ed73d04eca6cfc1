"""The balancing benchmark's harness."""

from math import inf

import pytest

from loadtest.balancing.replay import replay
from loadtest.balancing.workload import Backend, Request
from loadtest.chat.replay import replay as chat_replay
from loadtest.chat.workload import conversations


def test_backend_queues_for_prefill_and_for_slots():
    backend = Backend(token_s=1.0, slots=2)
    assert [backend.serve(0.0, 200, 10) for _ in range(3)] == [(1, 11), (2, 12), (12, 22)]


@pytest.mark.slow
def test_replay_measures_every_request():
    times = replay(["ml_optimized"], [Request(number / 100, 2000, 5) for number in range(20)], [Backend(0.001, 4)] * 2, 1)["ml_optimized"]
    assert len(times) == 20 and all(0.005 < one < inf for one in times)


@pytest.mark.slow
def test_a_chat_replay_reports_every_request():
    requests = conversations("chat", 6, 6, 1)
    reused, times = chat_replay(["model_api"], requests, [1.0, 1.0], 3.0, True, 1)["model_api"]
    assert reused > 0 and len(times) == len(requests) and max(times) < float("inf")
