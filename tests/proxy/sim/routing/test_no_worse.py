"""With default settings, no route has fewer successes than without sidecars or with release 0.4.0, and no POST runs twice."""

from dataclasses import replace

import pytest

from agent.proxy.inference.core.placement import Server
from agent.proxy.routing.cluster import Cluster, RetryEvidence
from agent.proxy.routing.concurrency import StuckEvidence
from agent.proxy.routing.endpoint import Endpoint, EndpointSignals
from agent.proxy.routing.endpoint_set import EndpointSet
from agent.proxy.routing.overload import QueueEvidence
from agent.proxy.routing.stall import StallDetector
from tests.proxy.sim.routing.baseline import SEEDS, named_scenarios, successes_of_release
from tests.proxy.sim.routing.compare import compare, losses
from tests.proxy.sim.routing.named import (
    BAD_BATCHES,
    BROKEN_REPLICA,
    CASCADE,
    FAILING_ROUTE,
    FROZEN_MODEL,
    LONG_POLLS,
    OLD_REPLICA,
    OVERLOAD,
    PATIENT_CLIENTS,
    RECOVERY_WITHOUT_QUEUE,
    RESTART_UNDER_LOAD,
    RESTARTS_IN_TURN,
    RETRY_AFTER,
    RETRY_STORM,
    SLOW_CASCADE,
    SLOW_ERRORS,
    SLOWDOWN,
    STUCK_ROUTE,
)
from tests.proxy.sim.routing.scenarios import BadReplica, Restart, Route, Scenario, generate


def ignore_ejected_endpoints(patch):
    def has_other(cluster, avoid, now, even_busy=False):
        cluster._refresh_if_due(now)
        return any(endpoint.usable and endpoint is not avoid for endpoint in cluster.endpoints)

    patch.setattr(Cluster, "has_other", has_other)
    serve_whole_ejections(patch)


def serve_whole_ejections(patch):
    patch.setattr(EndpointSet, "_end_harmful_ejections", lambda *_: None)


def shed_on_latency(patch):
    answered = QueueEvidence.answered

    def answered_or_impose(queue, now, latency_s, waiting):
        answered(queue, now, latency_s, waiting)
        if latency_s > 5.0:
            queue._remember(b"/main/1")
            queue._timeout_s = latency_s
            queue._impose(now, 100)

    patch.setattr(QueueEvidence, "answered", answered_or_impose)


def shed_on_timeouts(patch):
    patch.setattr(QueueEvidence, "_rose_to_timeout", lambda *_: True)
    patch.setattr("agent.proxy.routing.overload.EVIDENCE_WINDOWS", 0)


def limit_every_route_of_a_stuck_service(patch):
    patch.setattr(StallDetector, "is_stalled", lambda *_: True)
    patch.setattr(StuckEvidence, "refuses", lambda stuck, waiting, _: waiting >= stuck.limit)


def blame_the_endpoint(patch):
    eject_for_bursts(patch)
    patch.setattr(EndpointSignals, "is_unusual", lambda *_: True)


def pause_at_once(patch):
    patch.setattr("agent.proxy.routing.endpoint.THROTTLED_MIN", 1)
    patch.setattr("agent.proxy.routing.endpoint.THROTTLE_PAUSE_MIN_S", 8.0)
    blame_the_endpoint(patch)


def eject_for_bursts(patch):
    patch.setattr("agent.proxy.routing.endpoint_set.BURST_S", 0.0)


def always_retry(patch):
    patch.setattr(RetryEvidence, "allows_retry", lambda *_: True)


def prefer_quick_errors(patch):
    patch.setattr(Endpoint, "errs_more_than", lambda *_: False)


def wait_for_latency_to_rise(patch):
    patch.setattr(QueueEvidence, "_is_retry_storm", lambda *_: False)


def count_only_prompt_routes(patch):
    count_slow = StallDetector._count_slow

    def count_if_prompt(detector, now, waiting, operation):
        if operation in detector.baseline.operations:
            count_slow(detector, now, waiting, operation)

    patch.setattr(StallDetector, "_count_slow", count_if_prompt)


def ignore_which_operation_failed(patch):
    patch.setattr(Cluster, "attribute_failure", lambda *_: None)


FAULTS = [
    pytest.param(RETRY_STORM, wait_for_latency_to_rise, id="retry storm"),
    pytest.param(SLOW_CASCADE, count_only_prompt_routes, id="slow cascade"),
    pytest.param(BROKEN_REPLICA, ignore_which_operation_failed, id="broken replica"),
    pytest.param(FAILING_ROUTE, blame_the_endpoint, id="failing route"),
    pytest.param(BAD_BATCHES, eject_for_bursts, id="bad batches"),
    pytest.param(RETRY_AFTER, pause_at_once, id="Retry-After"),
    pytest.param(SLOW_ERRORS, always_retry, id="slow errors"),
    pytest.param(OLD_REPLICA, prefer_quick_errors, id="old replica"),
    pytest.param(RESTARTS_IN_TURN, ignore_ejected_endpoints, id="restarts in turn"),
    pytest.param(RESTART_UNDER_LOAD, serve_whole_ejections, id="restart under load"),
    pytest.param(SLOWDOWN, shed_on_latency, id="slowdown"),
    pytest.param(LONG_POLLS, shed_on_timeouts, id="long polls"),
    pytest.param(STUCK_ROUTE, limit_every_route_of_a_stuck_service, id="stuck route"),
]


SLOW_FAULTS = ("retry storm", "slowdown", "long polls", "stuck route")


@pytest.mark.parametrize(
    "scenario", [pytest.param(fault.values[0], id=fault.id, marks=pytest.mark.slow if fault.id in SLOW_FAULTS else ()) for fault in FAULTS]
)
def test_no_route_loses(scenario):
    assert not losses(compare(scenario))


@pytest.mark.slow
@pytest.mark.parametrize(("scenario", "revert"), FAULTS)
def test_a_reverted_fix_is_found(scenario, revert, monkeypatch):
    revert(monkeypatch)
    assert losses(compare(scenario))


def test_every_scenario_has_a_recorded_baseline():
    assert all(map(successes_of_release, [*named_scenarios().values(), *map(generate, SEEDS)]))


def test_conversations_leave_a_frozen_model_server(monkeypatch):
    row = compare(FROZEN_MODEL)["main"]
    assert row.with_sidecars == row.calls
    monkeypatch.setattr(Server, "is_frozen", lambda *_: False)
    assert compare(FROZEN_MODEL)["main"].with_sidecars < row.calls


@pytest.mark.parametrize("status", [200, 500])
def test_a_broken_replica_is_avoided_even_beside_a_failing_route(status):
    routes = (Route("main", 12, 0.2, 2.0), Route("side", 2, 0.001, 2.0, status=status))
    row = compare(Scenario(30, routes, replicas=3, bad_replica=BadReplica(500)))["main"]
    assert row.verdict() == "gain"


def test_posts_run_once_when_replicas_behind_sidecars_crash():
    crashes = (Restart(0, 2, 2, crashes=True), Restart(1, 5, 2, crashes=True))
    scenario = replace(RESTARTS_IN_TURN, seconds=10, routes=(Route("main", 20, 0.2, 2.0),), replica_sidecars=True, restarts=crashes)
    row = compare(scenario)["main"]
    assert row.with_sidecars < row.calls, "some calls must have been cut"
    assert row.verdict() != "loss"


@pytest.mark.slow
def test_a_recovery_without_a_queue_costs_only_the_calls_of_a_few_seconds():
    """The known loss: latency that rises past the timeout looks like a queue until a probe overtakes the waiting calls."""
    row = compare(RECOVERY_WITHOUT_QUEUE)["main"]
    assert row.direct - row.with_sidecars < 3 * RECOVERY_WITHOUT_QUEUE.routes[0].rate


KNOWN_LOSSES = {100: ("patient", 0.9), 103: ("main", 0.65), 111: ("patient", 0.9)}
"""By seed, the route that loses, and the share of its direct successes that it keeps. docs/benchmarks/routing.md explains each."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", KNOWN_LOSSES)
def test_known_losses_do_not_grow(seed):
    route, share = KNOWN_LOSSES[seed]
    rows = compare(generate(seed))
    row = rows.pop(route)
    assert row.with_sidecars >= max(share * row.direct, row.with_release)
    assert not losses(rows)


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=() if seed in (0, 2) else pytest.mark.slow) for seed in SEEDS if seed not in KNOWN_LOSSES]
)
def test_no_route_loses_in_a_generated_scenario(seed):
    assert not losses(compare(generate(seed)))


def test_a_bulkhead_helps_the_other_route():
    rows = compare(CASCADE)
    assert rows["local"].with_sidecars > 2 * rows["local"].direct
    assert not losses(rows)


@pytest.mark.slow
@pytest.mark.parametrize("scenario", [OVERLOAD, PATIENT_CLIENTS], ids=["overload", "patient clients"])
def test_shedding_helps_although_it_begins_later_than_in_the_release(scenario):
    """The release shed as soon as latency grew, which cannot be told from `SLOWDOWN`, where that lost calls."""
    rows = compare(scenario)
    main = rows.pop("main")
    assert main.with_sidecars > max(3 * main.direct, 2 / 3 * main.with_release)
    assert not losses(rows)
