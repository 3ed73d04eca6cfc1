"""The evidence on which the default concurrency limit refuses calls. `tests/sim/routing` shows the effect on applications."""

import pytest

from agent.core.routing.admission import ADMITTED, APPLICATION_STALLED, QUEUE_TOO_LONG
from agent.core.routing.concurrency import ConcurrencyLimit
from agent.core.routing.config import Concurrency
from agent.core.routing.stall import SLOW_RESULTS_MIN, StallDetector, operation_of
from agent.core.routing.stuck import EVIDENCE, HARMLESS_ROUNDS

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
    assert (verdict(limit, 4, now=100.0), verdict(limit, 4, now=111.0)) == (APPLICATION_STALLED, ADMITTED)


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


def test_long_polls_are_not_blamed_for_a_later_stall():
    application = healthy_application()
    limit = after_healthy_traffic(application=application)
    for _ in range(HARMLESS_ROUNDS * EVIDENCE):
        time_out(limit, 1, waiting=50)
        application.answered(1.0, 0.01, 1, b"/menu")
    stall(application)
    time_out(limit, 10 * EVIDENCE, waiting=50)
    assert not limit.enforced


def test_inbound_requests_are_evidence_of_a_stall_and_are_not_refused_for_it():
    application = healthy_application()
    limit = after_healthy_traffic(application=application, inbound=True)
    time_out(limit, target=b"/menu")
    time_out(limit, 10 * EVIDENCE)
    assert (application.is_stalled(1.0, 4), limit.enforced) == (True, False)


def test_an_upstream_without_a_history_is_left_alone():
    limit = after_healthy_traffic(count=3)
    time_out(limit, 10 * EVIDENCE)
    assert not limit.enforced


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
    assert (limit.enforced, after_collapse(config=config).enforced) == (False, False)
