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


class Queue:
    """A service whose clients wait for four seconds."""

    def __init__(self):
        self.evidence = QueueEvidence(Concurrency())
        self.now = 1000.0

    def serve(self, count, latency_s, rate=128, waiting=1000):
        for _ in range(count):
            self.now += 1 / rate
            self.evidence.answered(self.now, latency_s, waiting)
        return self.evidence.limit

    def lose(self, count=20, seconds=1.0, waiting=1000):
        self.evidence.lost(self.now, 4.0, waiting, b"/chat")
        self.now += seconds
        for _ in range(count - 1):
            self.evidence.lost(self.now, 4.0, waiting, b"/chat")
        return self.evidence.limit

    def overload(self):
        self.serve(64, 3.0)
        return self.lose()

    def run(self, rate, latency_s, seconds=4):
        """Serve at this rate while demand exceeds the limit. Returns the next limit."""
        self.serve(int(rate * seconds), latency_s, rate)
        self.evidence.admits_probe(self.now)
        self.evidence.tick(self.now)
        return self.evidence.limit


FIRST_LIMIT = pytest.approx(128 * 1.6)


@pytest.fixture
def limited():
    queue = Queue()
    assert queue.overload() == FIRST_LIMIT
    return queue


@pytest.mark.parametrize(
    ("losses", "limit"),
    [({"count": 19}, inf), ({"seconds": 0.75}, inf), ({"waiting": 100}, inf), ({"waiting": 101}, 100), ({"waiting": 402}, 160.8)],
)
def test_the_limit_needs_lasting_losses_and_follows_the_rate_of_arrivals(losses, limit):
    queue = Queue()
    queue.serve(64, 3.0)
    assert queue.lose(**losses) == pytest.approx(limit)


@pytest.mark.parametrize(("count", "latency_s", "limit"), [(20, 2.1, FIRST_LIMIT), (19, 3.0, inf), (20, 2.0, inf)])
def test_the_last_twenty_successes_must_have_taken_over_half_the_timeout(count, latency_s, limit):
    queue = Queue()
    queue.serve(100, 0.1)
    queue.serve(count, latency_s)
    assert queue.lose() == limit


@pytest.mark.parametrize(
    ("successes", "silence_s", "waiting", "limit"),
    [(32, 6, 768, FIRST_LIMIT), (100, 9, 900, FIRST_LIMIT), (31, 6, 768, inf), (32, 5.75, 768, inf), (32, 6, 767, inf)],
)
def test_an_abrupt_stop_is_limited_only_if_retries_have_multiplied_the_calls(successes, silence_s, waiting, limit):
    queue = Queue()
    queue.serve(successes, 0.1)
    assert queue.lose(seconds=silence_s, waiting=waiting) == limit


def test_long_polls_that_often_time_out_are_no_retry_storm():
    queue = Queue()
    for _ in range(30):
        queue.lose(count=1, seconds=0)
        queue.serve(7, 0.1)
    assert queue.lose(seconds=9) == inf


@pytest.mark.parametrize(
    ("rate", "latency_s", "limit"), [(256, 2.0, 256 * 2.4), (256, 2.25, 256 * 1.6), (64, 2.25, 64 * 1.6), (2048, 1.5, 4096)]
)
@pytest.mark.parametrize("seconds", [4, 4.5])
def test_each_round_steers_the_wait_towards_half_the_timeout(limited, rate, latency_s, limit, seconds):
    assert limited.run(rate, latency_s, seconds) == pytest.approx(limit)


def test_a_prompt_round_never_lowers_the_limit(limited):
    assert limited.run(8, 1.5) == FIRST_LIMIT


@pytest.mark.parametrize(("rate", "seconds", "throughput"), [(256, 0.5, 256), (256, 3.5, 256), (256, 0.375, 128), (64, 2, 128)])
def test_a_higher_throughput_raises_the_limit_before_the_round_ends(limited, rate, seconds, throughput):
    assert limited.run(rate, 1.5, seconds) == pytest.approx(throughput * 1.6)


@pytest.mark.parametrize(("pause_s", "limit"), [(298, inf), (298.5, FIRST_LIMIT), (400, FIRST_LIMIT)])
def test_a_limit_that_did_not_help_is_not_tried_for_five_minutes(limited, pause_s, limit):
    assert [limited.run(128, latency_s) for latency_s in (4.0, 3.5, 3.25)] == [FIRST_LIMIT, FIRST_LIMIT, inf]
    limited.now += pause_s
    assert limited.overload() == limit


@pytest.mark.parametrize(("waiting", "prompt_s", "slow_s"), [(1000, 0.99, 1.0), (320, 0.6, 0.65), (1, 0.39, 0.41)])
def test_five_prompt_responses_in_a_row_lift_the_limit(limited, waiting, prompt_s, slow_s):
    for count, latency_s in [(4, prompt_s), (1, slow_s), (4, prompt_s)]:
        assert limited.serve(count, latency_s, waiting=waiting) == FIRST_LIMIT
    assert limited.serve(1, prompt_s, waiting=waiting) == inf


@pytest.mark.parametrize(("seconds", "limit"), [(4.75, FIRST_LIMIT), (5, inf), (6, inf)])
def test_a_limit_that_no_request_meets_is_lifted(limited, seconds, limit):
    limited.evidence.tick(limited.now + seconds)
    assert limited.evidence.limit == limit


def test_probes_pass_at_a_fifth_of_the_throughput(limited):
    assert sum(limited.evidence.admits_probe(limited.now + number / 1000) for number in range(1000)) == 25


@pytest.mark.parametrize(
    ("calls", "limit"),
    [
        pytest.param([(7, 6.0), (8, 5.5)], inf, id="as slow as before"),
        pytest.param([(7, 6.0), (8, 5.25)], FIRST_LIMIT, id="faster"),
        pytest.param([(7, 6.0), (7.5, 6.0)], FIRST_LIMIT, id="both met the old queue"),
        pytest.param([(7, 9.0), (9, 9.0)], FIRST_LIMIT, id="the old queue cannot have drained"),
        pytest.param([(9, 6.0)], FIRST_LIMIT, id="nothing to compare with"),
        pytest.param([(7, 4.25), (9, 4.25)], FIRST_LIMIT, id="not more patient"),
    ],
)
def test_patient_clients_show_whether_the_limit_shortens_a_queue(limited, calls, limit):
    for began_s, latency_s in calls:
        limited.evidence.answered(limited.now + began_s + latency_s, latency_s, 1000)
    assert limited.evidence.limit == limit


def test_a_patient_clients_success_does_not_hide_the_others_losses():
    queue = Queue()
    queue.serve(64, 3.0)
    queue.lose(count=10)
    queue.serve(1, 4.5)
    assert queue.lose(count=10) == FIRST_LIMIT


@pytest.mark.parametrize(("latency_s", "is_covered"), [(1.0, False), (2.0, False), (2.25, True)])
def test_the_limit_covers_only_operations_that_fail_slowly(limited, latency_s, is_covered):
    limited.evidence.lost(limited.now, latency_s, 1000, b"/search")
    assert [limited.evidence.covers(target) for target in (b"/chat", b"/search", b"/menu")] == [True, is_covered, False]


def test_very_many_failing_operations_stand_for_all(limited):
    for length in range(1, 65):
        assert not limited.evidence.covers(b"/menu")
        limited.evidence.lost(limited.now, 4.0, 1000, b"/" + b"x" * length)
    assert limited.evidence.covers(b"/menu")
