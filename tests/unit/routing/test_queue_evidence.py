"""By default, nothing is refused until latency has risen to the clients' timeout and every call is lost."""

from math import inf

import pytest

from agent.core.routing.config import Concurrency
from agent.core.routing.overload import QueueEvidence

TIMEOUT_S = 2.0
WAITING = 500


@pytest.mark.parametrize(("lost_of_ten", "is_limited"), [(1, False), (9, False), (10, True)])
def test_a_slow_service_is_limited_only_if_it_loses_every_call(lost_of_ten, is_limited):
    evidence = QueueEvidence(Concurrency())
    for number in range(1000):
        now = number / 100
        if number >= 100 and number % 10 < lost_of_ten:
            evidence.lost(now, TIMEOUT_S, WAITING, b"/chat")
        else:
            evidence.answered(now, 0.9 * TIMEOUT_S, WAITING)
    assert (evidence.limit < inf) == is_limited
