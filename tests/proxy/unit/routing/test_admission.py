"""The evidence on which the default concurrency limit refuses calls. `tests/proxy/sim/routing` shows the effect on applications."""

from itertools import product

import pytest

from agent.proxy.routing.admission import ADMITTED, APPLICATION_STALLED, CONFIGURED_LIMIT, QUEUE_TOO_LONG, VERDICTS, refusal_of
from agent.proxy.routing.concurrency import EVIDENCE, ConcurrencyLimit
from agent.proxy.routing.config import Concurrency
from agent.proxy.routing.stall import SLOW_RESULTS_MIN, Baseline, StallDetector, operation_of

ORDER = b"/orders/4711?fields=b"


def healthy_application():
    application = StallDetector()
    for target in (b"/checkout", b"/menu"):
        application.answered(0.0, 0.01, 1, target)
    return application


def stall(application, targets=(b"/checkout", b"/menu"), waiting=100):
    for target in SLOW_RESULTS_MIN * targets:
        application.answered(1.0, 2.0, waiting, target)
    return application


def after_healthy_traffic(waiting=1, count=100, application=None, inbound=False, config=None):
    limit = ConcurrencyLimit(config or Concurrency())
    limit.attach(application or stall(healthy_application()), inbound=inbound)
    limit.answered(0.0, 0.01, waiting, b"/prices")
    for number in range(count):
        limit.answered(0.0, 0.01, waiting, b"/orders/%d?fields=a" % number)
    return limit


def time_out(limit, count=EVIDENCE, waiting=8, target=ORDER, now=1.0):
    for _ in range(count):
        limit.lost(now, 2.0, waiting, target)


def verdict(limit, waiting, target=ORDER, now=1.0):
    limit.tick(now)
    limit.admit(now, waiting, 5, target)
    return limit.verdict(waiting, 5, target)


# -- stuck operations


def test_timeouts_halve_the_requests_that_may_wait_once():
    limit = after_healthy_traffic()
    time_out(limit, EVIDENCE - 1)
    assert not limit.enforced
    time_out(limit, 1)
    assert (verdict(limit, 3), verdict(limit, 4)) == (ADMITTED, APPLICATION_STALLED)
    time_out(limit, waiting=4)
    assert limit.limit == 4


def test_only_the_stuck_operation_is_limited():
    limit = after_healthy_traffic()
    time_out(limit)
    time_out(limit, 1, target=b"/prices")
    assert verdict(limit, 100, b"/prices") == ADMITTED
    limit.answered(1.0, 0.01, 4, b"/prices")
    assert verdict(limit, 4) == APPLICATION_STALLED


@pytest.mark.parametrize("latency_s", [0.01, 30.0])
def test_a_success_of_the_operation_lifts_the_limit(latency_s):
    limit = after_healthy_traffic()
    time_out(limit)
    limit.answered(2.0, latency_s, 4, b"/orders/1?fields=a")
    assert not limit.enforced


def test_the_limit_outlasts_the_stall_but_not_the_timeouts():
    application = stall(healthy_application())
    limit = after_healthy_traffic(application=application)
    time_out(limit)
    application.answered(2.0, 0.01, 1, b"/menu")
    time_out(limit, waiting=4, now=50.0)
    assert (verdict(limit, 4, now=100.0), verdict(limit, 4, now=110.0)) == (APPLICATION_STALLED, ADMITTED)


def test_one_failing_caller_does_not_limit_the_others():
    limit = after_healthy_traffic()
    for _ in range(10):
        time_out(limit, EVIDENCE - 1)
        assert not limit.enforced
        limit.answered(1.0, 0.01, 8, b"/orders/1?fields=a")


@pytest.mark.parametrize("target", [b"/events", b"/orders/1/events?fields=a", b"/orders/1?fields=a&wait=60"])
def test_abandoned_long_polls_are_left_alone(target):
    limit = after_healthy_traffic()
    time_out(limit, 10 * EVIDENCE, waiting=50, target=target)
    assert not limit.enforced


def test_long_polls_that_were_once_busy_are_left_alone():
    limit = after_healthy_traffic(waiting=25)
    time_out(limit, 10 * EVIDENCE, waiting=50)
    assert not limit.enforced


@pytest.mark.parametrize("slow", [(), (b"/checkout",), (b"/events", b"/export")], ids=["none", "one", "only those that were never prompt"])
def test_timeouts_that_do_not_stall_other_routes_are_left_alone(slow):
    limit = after_healthy_traffic(application=stall(healthy_application(), slow))
    time_out(limit, 10 * EVIDENCE, waiting=50)
    assert not limit.enforced


@pytest.mark.parametrize(("latency_s", "is_enforced"), [(2.0, True), (0.01, False)])
def test_slow_errors_count_like_timeouts(latency_s, is_enforced):
    limit = after_healthy_traffic()
    for _ in range(EVIDENCE):
        limit.failed(1.0, latency_s, 8, ORDER)
    assert limit.enforced == is_enforced


def test_the_route_that_holds_the_workers_need_not_have_been_prompt():
    limit = after_healthy_traffic(application=stall(healthy_application(), (b"/checkout", b"/generate")))
    time_out(limit)
    assert limit.enforced


def test_an_application_without_a_queue_of_its_own_has_not_stalled():
    limit = after_healthy_traffic(application=stall(healthy_application(), waiting=52))
    time_out(limit, 10 * EVIDENCE, waiting=50)
    assert not limit.enforced


def test_a_stall_ends_with_a_prompt_response_or_with_time():
    application = stall(healthy_application())
    assert (application.is_stalled(2.0, 8), application.is_stalled(100.0, 8)) == (True, False)
    application.answered(2.0, 0.01, 1, b"/menu")
    assert not application.is_stalled(2.0, 8)


@pytest.mark.parametrize(
    ("rounds", "expected"),
    [
        ("prompt prompt", 30),
        ("prompt prompt prompt", 52),
        ("prompt prompt prompt prompt", 53),
        ("prompt prompt queued", 30),
        ("prompt idle prompt prompt", 30),
        ("idle prompt prompt prompt", 53),
    ],
)
def test_long_polls_that_were_harmless_for_three_rounds_are_not_blamed_for_a_later_stall(rounds, expected):
    application = healthy_application()
    limit = after_healthy_traffic(application=application)
    for waiting, state in enumerate(rounds.split(), start=50):
        for _ in range(EVIDENCE):
            if state != "idle":
                application.answered(1.0, 0.01, 100 if state == "queued" else 1, b"/menu")
            time_out(limit, 1, waiting=waiting)
    stall(application)
    time_out(limit, waiting=60)
    assert limit.limit == expected


def test_inbound_requests_are_evidence_of_a_stall_and_are_not_refused_for_it():
    application = healthy_application()
    limit = after_healthy_traffic(application=application, inbound=True)
    time_out(limit, target=b"/menu")
    time_out(limit, 10 * EVIDENCE)
    assert (application.is_stalled(1.0, 4), limit.enforced) == (True, False)


@pytest.mark.parametrize(("responses", "is_enforced"), [(4, False), (19, False), (20, True)])
def test_an_upstream_without_a_history_is_left_alone(responses, is_enforced):
    limit = after_healthy_traffic(count=responses - 1)
    time_out(limit, 10 * EVIDENCE)
    assert limit.enforced == is_enforced


def test_ids_and_query_values_do_not_distinguish_operations():
    assert operation_of(b"/users/17/cart?page=2") == operation_of(b"/users/9f3a-77/cart?page=last")
    assert operation_of(b"/users/17/cart") != operation_of(b"/users/17/events")


# -- queues


def answer(limit, latency_s, start, seconds):
    """200 successes a second, with demand to spare."""
    for number in range(int(200 * seconds)):
        limit.answered(start + number / 200, latency_s, 160, ORDER)
        verdict(limit, 1000, now=start + number / 200)


def after_collapse(latency_s=1.9, config=None):
    """Successes that take this long, and then 2 s of calls that time out after 2 s."""
    limit = after_healthy_traffic(application=healthy_application(), config=config)
    answer(limit, latency_s, start=0.0, seconds=1)
    for number in range(100):
        time_out(limit, 1, waiting=1000, now=1.0 + number / 50)
    return limit


def test_latency_that_rises_until_all_calls_time_out_limits_those_calls():
    limit = after_collapse()
    assert limit.limit == pytest.approx(200 * 0.4 * 2.0)
    assert (verdict(limit, 1000, now=3.0), verdict(limit, 1000, b"/prices", now=3.0)) == (QUEUE_TOO_LONG, ADMITTED)


def test_a_few_calls_pass_the_limit_to_notice_a_recovery():
    limit = after_collapse()
    verdicts = [limit.admit(3.0 + number / 1000, 1000, 5, ORDER) for number in range(1000)]
    assert verdicts.count(ADMITTED) == pytest.approx(0.2 * 200, abs=2)


def test_an_abrupt_stop_is_no_queue():
    assert not after_collapse(latency_s=0.01).enforced


@pytest.mark.parametrize(("latency_s", "is_enforced"), [(0.8, True), (1.9, False), (0.01, False)], ids=["queue", "still slow", "recovered"])
def test_the_limit_stays_only_while_latency_follows_it(latency_s, is_enforced):
    limit = after_collapse()
    answer(limit, latency_s, start=3.0, seconds=10)
    assert limit.enforced == is_enforced


def test_the_limit_stays_while_a_long_queue_drains():
    limit = after_collapse()
    for number, latency_s in enumerate((1.9, 1.5, 1.2)):
        answer(limit, latency_s, start=2.0 + 2.0 * number, seconds=2)
    answer(limit, 0.8, start=8.0, seconds=1)
    assert limit.enforced


def test_the_limit_ends_with_the_excess_demand():
    limit = after_collapse()
    limit.tick(9.0)
    assert not limit.enforced


def test_a_disabled_limit_ignores_all_evidence():
    config = Concurrency(enabled=False)
    limit = after_healthy_traffic(config=config)
    time_out(limit)
    assert not limit.has_succeeded(operation_of(ORDER))
    assert (limit.enforced, after_collapse(config=config).enforced) == (False, False)


# -- thresholds


@pytest.mark.parametrize(("priority", "slots"), [(0, 205), (5, 205), (6, 185), (9, 123)])
def test_a_long_queue_sheds_low_priorities_first(priority, slots):
    limit = ConcurrencyLimit(Concurrency())
    for number in range(64):
        limit.answered(number / 128, 3.0, 1000, ORDER)
    for number in range(20):
        limit.lost(1 + number / 8, 4.0, 1000, ORDER)
    assert [limit.verdict(waiting, priority, ORDER) for waiting in (slots - 1, slots)] == [ADMITTED, QUEUE_TOO_LONG]
    assert [limit.has_slot(waiting) for waiting in (204, 205)] == [True, False]


@pytest.mark.parametrize(
    ("settings", "is_configured", "is_enforced"),
    [
        ({}, False, False),
        ({"enforce": "always"}, True, True),
        ({"limit_max": 200}, True, True),
        ({"enforce": "overload", "limit_max": 200}, True, False),
        ({"tolerance": 3.0}, True, False),
        ({"enforce": "always", "enabled": False}, False, False),
    ],
)
def test_only_settings_impose_a_limit_without_evidence(settings, is_configured, is_enforced):
    limit = ConcurrencyLimit(Concurrency(**settings))
    assert (limit.gradient is not None, limit.enforced) == (is_configured, is_enforced)


@pytest.mark.parametrize(("settings", "kept"), [({}, 4), ({"queue_timeout": 1.0}, 4096), ({"limit_max": 300}, 300)])
def test_a_reload_keeps_the_evidence_only_with_the_same_settings(settings, kept):
    old = after_healthy_traffic()
    time_out(old)
    new = ConcurrencyLimit(Concurrency(**settings))
    new.inherit(old)
    assert new.limit == kept


@pytest.mark.parametrize(
    ("settings", "kept"), [({"limit_max": 900}, 200), ({"limit_max": 150}, 150), ({"limit_min": 300}, 300), ({}, 4096)]
)
def test_a_reload_keeps_a_configured_limit_within_its_new_bounds(settings, kept):
    new = ConcurrencyLimit(Concurrency(**settings))
    new.inherit(ConcurrencyLimit(Concurrency(limit_max=200)))
    assert new.limit == kept


def test_each_refusal_has_its_own_reason():
    refusals = [refusal_of(verdict) for verdict in range(ADMITTED + 1, VERDICTS)]
    assert [refusal.flag for refusal in refusals] == ["UO", "CB", "LS", "LS", "LS"]
    assert len({refusal.evidence for refusal in refusals}) == len(refusals)


@pytest.mark.parametrize(("usual", "waiting", "expected"), [(0, 1, 4096), (0, 2, 1), (1, 9, 4), (3, 8, 6), (4, 8, 4096), (5, 8, 4096)])
def test_a_stuck_operation_keeps_twice_its_usual_concurrency(usual, waiting, expected):
    limit = after_healthy_traffic(waiting=usual)
    time_out(limit, waiting=waiting)
    assert limit.limit == expected


def test_a_second_operation_is_stuck_after_three_failures_and_keeps_the_limit():
    limit = after_healthy_traffic()
    time_out(limit)
    time_out(limit, 2, target=b"/prices")
    assert verdict(limit, 9, b"/prices") == ADMITTED
    time_out(limit, 1, target=b"/prices")
    limit.answered(1.0, 0.01, 1, ORDER)
    assert (verdict(limit, 9, b"/prices"), verdict(limit, 9)) == (APPLICATION_STALLED, ADMITTED)


def test_a_stall_needs_ten_slow_results_and_a_longer_queue_and_lasts_a_minute():
    application = healthy_application()
    for target in 5 * (b"/checkout", b"/menu"):
        assert not application.is_stalled(1000.0, 8)
        application.lost(1000.0, 2.0, 100, target)
    assert [application.is_stalled(1000.0, waiting) for waiting in (79, 80, 81)] == [True, False, False]
    assert [application.is_stalled(now, 8) for now in (1059.0, 1060.0, 1061.0)] == [True, False, False]


def test_the_usual_latency_is_a_mean_that_later_moves_slowly():
    baseline = Baseline(Concurrency(slack=0.25))
    assert not baseline.is_slow(100.0)
    for latency_s in (1.0, 5.0):
        baseline.record_prompt(latency_s, ORDER)
    assert [baseline.is_slow(latency_s) for latency_s in (6.0, 6.25, 6.3)] == [False, False, True]
    for latency_s in [3.0] * 100 + [4.0]:
        baseline.record_prompt(latency_s, ORDER)
    assert baseline.usual_s == pytest.approx(3.02)


def test_the_baseline_samples_a_bounded_number_of_operations():
    baseline = Baseline(Concurrency())
    targets = [b"/" + bytes(letters) for letters in product(b"abcd", repeat=5)]
    for target in targets:
        baseline.record_prompt(0.01, target)
    assert baseline.operations == [operation_of(target) for target in targets[15::16]]


def test_the_first_response_sets_the_baseline():
    baseline = Baseline(Concurrency())
    baseline.record_prompt(0.01, ORDER)
    assert baseline.is_slow(1.0)


@pytest.mark.parametrize(("settings", "baseline_s"), [({}, 0.25), ({"enforce": "always"}, 1.0)])
def test_the_reported_baseline_is_that_of_the_limit_in_use(settings, baseline_s):
    limit = ConcurrencyLimit(Concurrency(**settings))
    limit.attach(StallDetector(), inbound=False)
    assert limit.baseline_s() == 0
    for latency_s in (0.25, 1.75) * 5:
        limit.answered(1000.0, latency_s, 1, ORDER)
    limit.tick(1000.0)
    assert limit.baseline_s() == baseline_s


def test_only_the_first_256_bytes_distinguish_operations():
    assert [operation_of(b"x" * length + b"a") == operation_of(b"x" * length + b"b") for length in (255, 256)] == [False, True]


def test_an_inbound_success_ends_a_stall():
    application = stall(healthy_application())
    after_healthy_traffic(application=application, inbound=True)
    assert not application.is_stalled(1.0, 4)


@pytest.mark.parametrize(("failures", "needed"), [({ORDER: 2}, 18), ({b"/prices": 1}, 20), ({ORDER: 5, b"/prices": 1}, 20)])
def test_only_the_success_of_a_failing_operation_starts_the_count_again(failures, needed):
    limit = after_healthy_traffic()
    for target, count in failures.items():
        time_out(limit, count, target=target)
    limit.answered(1.0, 0.01, 1, b"/prices")
    time_out(limit, needed - 1)
    assert not limit.enforced
    time_out(limit, 1)
    assert limit.enforced


@pytest.mark.parametrize(("last", "expected"), [(8, 4096), (9, 8)])
def test_calls_have_piled_up_only_a_whole_call_above_twice_the_usual_mean(last, expected):
    limit = after_healthy_traffic(waiting=3, count=18)
    limit.answered(0.0, 0.01, 23, ORDER)
    time_out(limit, EVIDENCE - 1, waiting=9)
    time_out(limit, 1, waiting=last)
    assert limit.limit == expected


def test_a_queue_limit_is_full_at_its_value_and_only_refusals_prolong_it():
    limit = ConcurrencyLimit(Concurrency())
    for number in range(64):
        limit.answered(number / 8, 3.0, 1000, ORDER)
    for number in range(20):
        limit.lost(8 + number / 8, 4.0, 1000, ORDER)
    assert [limit.verdict(waiting, 5, ORDER) for waiting in (99, 100)] == [ADMITTED, QUEUE_TOO_LONG]
    assert limit.admit(15.0, 99, 5, ORDER) == ADMITTED
    limit.tick(16.0)
    assert not limit.enforced


def test_a_stuck_operation_gets_no_probes_of_a_queue_limit():
    limit = after_healthy_traffic(application=stall(healthy_application(), waiting=2000))
    answer(limit, 1.9, start=0.0, seconds=1)
    for now in (1.0, 2.0):
        time_out(limit, waiting=1000, now=now)
    assert [limit.admit(3.0, waiting, 5, ORDER) for waiting in (500, 499, 499)] == [APPLICATION_STALLED, ADMITTED, QUEUE_TOO_LONG]


# -- configured limits


@pytest.mark.parametrize(("priority", "slots"), [(0, 200), (5, 200), (6, 180), (9, 120)])
def test_a_configured_limit_applies_to_all_requests_and_sheds_low_priorities_first(priority, slots):
    limit = ConcurrencyLimit(Concurrency(limit_max=200))
    verdicts = [limit.admit(1000.0, waiting, priority, b"/new") for waiting in (slots - 1, slots, slots + 1)]
    assert verdicts == [ADMITTED, CONFIGURED_LIMIT, CONFIGURED_LIMIT]
    assert [limit.has_slot(waiting) for waiting in (199, 200, 201)] == [True, False, False]


@pytest.mark.parametrize(
    ("waiting", "target", "expected"), [(1, b"/prices", ADMITTED), (500, b"/prices", CONFIGURED_LIMIT), (500, ORDER, APPLICATION_STALLED)]
)
def test_only_its_own_refusals_prolong_a_configured_overload(waiting, target, expected):
    limit = after_healthy_traffic(application=stall(healthy_application(), waiting=2000), config=Concurrency(enforce="overload"))
    limit.tick(0.0)
    for now in (1.0, 2.0, 3.0, 4.0):
        time_out(limit, waiting=500, now=now)
        limit.tick(now)
    assert limit.admit(8.0, waiting, 5, target) == expected
    limit.tick(10.0)
    assert limit.has_slot(500) == (expected != CONFIGURED_LIMIT)
