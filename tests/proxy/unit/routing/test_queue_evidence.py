"""By default, nothing is refused until latency has risen to the clients' timeout and every call is lost."""

from math import inf

import pytest

from agent.proxy.routing.config import Concurrency
from agent.proxy.routing.overload import QueueEvidence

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

    def __init__(self, now=1000.0, **settings):
        self.evidence = QueueEvidence(Concurrency(**settings))
        self.now = now

    def serve(self, count, latency_s, rate=128, waiting=1000):
        for _ in range(count):
            self.now += 1 / rate
            self.evidence.answered(self.now, latency_s, waiting)
        return self.evidence.limit

    def lose(self, count=20, seconds=1.0, waiting=1000, timeout_s=4.0):
        self.evidence.lost(self.now, timeout_s, waiting, b"/chat")
        self.now += seconds
        for _ in range(count - 1):
            self.evidence.lost(self.now, timeout_s, waiting, b"/chat")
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


@pytest.mark.parametrize(
    ("rate", "seconds", "throughput"), [(256, 0.5, 256), (256, 3.5, 256), (256, 0.375, 128), (64, 2, 128), (200.5, 2, 200.5)]
)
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
        pytest.param([(7, 6.0), (20, 5.5)], inf, id="as slow much later"),
        pytest.param([(7, 10.0), (20, 9.0)], FIRST_LIMIT, id="a tenth faster"),
        pytest.param([(7, 12.0), (9, 12.0)], FIRST_LIMIT, id="the old queue is still there"),
        pytest.param([(7, 6.0), (8, 5.25)], FIRST_LIMIT, id="faster"),
        pytest.param([(7, 6.0), (7.5, 6.0)], FIRST_LIMIT, id="both met the old queue"),
        pytest.param([(7, 9.0), (9, 9.0)], FIRST_LIMIT, id="the old queue cannot have drained"),
        pytest.param([(9, 6.0)], FIRST_LIMIT, id="nothing to compare with"),
        pytest.param([(7, 4.4), (9, 4.4)], FIRST_LIMIT, id="not more patient"),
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


def test_a_new_limit_is_lifted_by_its_first_five_prompt_responses(limited):
    assert limited.serve(5, 0.1) == inf


def test_the_timeout_is_the_mean_wait_of_the_lost_calls():
    queue = Queue()
    queue.serve(64, 3.0)
    queue.lose(count=10, timeout_s=3.5)
    assert queue.lose(count=10, timeout_s=4.5) == FIRST_LIMIT


@pytest.mark.parametrize("waiting", [1, 100])
def test_a_loss_in_a_short_queue_starts_the_count_again(waiting):
    queue = Queue()
    queue.serve(64, 3.0)
    queue.lose(count=19)
    queue.lose(count=1, waiting=waiting)
    assert [queue.lose(count=19), queue.lose(count=1)] == [inf, FIRST_LIMIT]


def test_a_lifted_limit_needs_twenty_new_losses(limited):
    limited.now += 5
    limited.evidence.tick(limited.now)
    assert [limited.lose(count=19), limited.lose(count=1)] == [inf, FIRST_LIMIT]


def test_patient_clients_do_not_judge_a_limit_that_has_been_lifted(limited):
    limited.serve(1, 6.0)
    limited.now += 30
    limited.evidence.tick(limited.now)
    limited.lose(count=10)
    limited.serve(1, 6.0)
    assert limited.lose(count=10) == FIRST_LIMIT


def test_one_prompt_success_before_the_losses_shows_that_there_is_no_queue():
    queue = Queue()
    queue.serve(64, 3.0)
    queue.serve(1, 0.1)
    assert queue.lose() == inf


@pytest.mark.parametrize(("successes", "is_limited"), [(19, False), (20, True)])
def test_a_new_service_needs_twenty_successes(successes, is_limited):
    queue = Queue()
    queue.serve(successes, 1.0)
    assert (queue.lose(timeout_s=1.5) < inf) == is_limited


def test_runs_of_nine_successes_are_healthy_enough_for_a_retry_storm():
    queue = Queue()
    for _ in range(30):
        queue.lose(count=1, seconds=0)
        queue.serve(9, 0.1)
    assert queue.lose(seconds=9) == FIRST_LIMIT


def test_the_first_limit_follows_the_throughput_of_the_last_64_successes():
    queue = Queue(limit_min=1)
    queue.serve(9, 3.0, rate=1)
    queue.serve(62, 3.0, rate=124)
    assert queue.lose() == pytest.approx(63 / 1.5 * 1.6)


def test_a_service_with_less_than_one_response_a_second_keeps_a_proportional_limit():
    queue = Queue(limit_min=1)
    queue.serve(64, 30.0, rate=0.5)
    assert [queue.lose(timeout_s=40.0), queue.run(0.25, 30.0, seconds=40)] == pytest.approx([8, 4])


@pytest.mark.parametrize(("timeout_s", "limit"), [(0.5, 400), (0.0, 100)])
def test_a_batch_of_responses_does_not_overstate_the_throughput(timeout_s, limit):
    queue = Queue()
    queue.serve(64, 0.4, rate=inf)
    assert queue.lose(timeout_s=timeout_s) == pytest.approx(limit)


@pytest.fixture
def patient():
    """Its clients wait for five seconds, and it serves 40 calls a second."""
    queue = Queue(limit_min=1)
    queue.serve(64, 3.0)
    assert queue.lose(timeout_s=5.0, waiting=200) == 80
    return queue


@pytest.mark.parametrize(("count", "limit"), [(63, 80), (64, 256)])
def test_an_early_raise_needs_64_successes_and_a_tenth_of_the_round(patient, count, limit):
    patient.serve(count, 2.0, rate=inf)
    patient.evidence.tick(patient.now + 0.5)
    assert patient.evidence.limit == limit


def test_evenly_spaced_probes_all_pass(patient):
    assert all(patient.evidence.admits_probe(patient.now + number / 8) for number in range(8))


def test_a_round_that_is_a_tenth_faster_keeps_the_limit(patient):
    assert [patient.run(64, latency_s, seconds=5) for latency_s in (5.0, 4.5)] == [128, 128]


@pytest.mark.parametrize("start", [0.0, 1000.0])
def test_the_same_rules_hold_for_timeouts_of_milliseconds(start):
    queue = Queue(start)
    evidence = queue.evidence
    queue.serve(32, 0.001, rate=4096)
    assert queue.lose(seconds=1.0, timeout_s=0.125) == pytest.approx(4096 * 0.05)
    assert evidence.admits_probe(queue.now)
    evidence.lost(queue.now, 0.05, 1000, b"/search")
    assert not evidence.covers(b"/search")
    for seconds in (0.25, 1.0):
        evidence.answered(queue.now + seconds, 0.25, 1000)
    assert evidence.limit == inf
