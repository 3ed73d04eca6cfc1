"""The leader's analysis of agents' counters."""

from typing import Any

from agent.fleet.control.core.lease import Timings
from agent.fleet.coordinator.fleet import Fleet
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import decode
from agent.fleet.coordinator.rollouts.analysis import CanaryAnalysis
from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan, judge
from agent.fleet.coordinator.rollouts.model import Rollout, RolloutEvent

BOUNDS_S = (0.01, 0.1)


def figures(requests: int, errors: int) -> dict[str, Any]:
    return {"requests": requests, "errors": errors, "latency": [requests, 0, 0], "endpoints_up": 1}


def test_new_leader_ignores_earlier_failures() -> None:
    """It knows its agents by name before they report."""
    fleet = Fleet(timings=Timings(), now=lambda: 0.0, name="head")
    record = fleet.agents["a"] = AgentRecord("a", instance=1)
    rollout = Rollout(
        service="web", plan=RolloutPlan(to="web-2"), step=4, slow_from=2, old_errors=0.001, history=(RolloutEvent(0.0, 1.0, "step", ""),)
    )
    watcher = CanaryAnalysis(rollout, BOUNDS_S)
    watcher.begin(rollout, 0.0)
    watcher.evaluate(rollout, fleet, 5.0)
    for turn in range(1, 20):
        record.report = decode({"services": {"web": figures(90_000, 10), "web-2": figures(1000 + 50 * turn, 500)}})
        look = watcher.evaluate(rollout, fleet, 5.0 + 5.0 * turn)
    assert look.new_all.requests == 50 * 18 and look.new_all.errors == 0 and look.errors < 0


def test_manually_promoted_version_is_judged_without_a_baseline() -> None:
    fleet = Fleet(timings=Timings(), now=lambda: 0.0, name="head")
    record = fleet.agents["a"] = AgentRecord("a", instance=1)
    plan = RolloutPlan(to="web-2", strategy="blue-green")
    rollout = Rollout(service="web", plan=plan, old_errors=0.01, old_slow=0.01, history=(RolloutEvent(0.0, 1.0, "step", ""),))
    watcher = CanaryAnalysis(rollout, BOUNDS_S)
    watcher.begin(rollout, 0.0)
    moves = []
    for turn in range(8):
        record.report = decode({"services": {"web": figures(3, 0), "web-2": figures(20 * turn, 20 * turn)}})
        moves.append(judge(plan, watcher.evaluate(rollout, fleet, 5.0 + 5.0 * turn))[0])
    assert "back" in moves
    # traffic resumes: the slow threshold is known, but the earlier baseline is not
    record.report = decode({"services": {**record.report.raw["services"], "web": figures(500, 0)}})
    watcher.evaluate(rollout, fleet, 50.0)
    assert watcher.slow_from >= 0 and watcher.evaluate(rollout, fleet, 55.0).new.slow == 0


def test_extra_latency_buckets_count_as_the_slowest():
    def threshold(latency):
        fleet = Fleet(timings=Timings(), now=lambda: 0.0, name="head")
        record = fleet.agents["a"] = AgentRecord("a", instance=1)
        record.report = decode({"services": {"web": {"requests": 1000, "latency": latency}}})
        rollout = Rollout(service="web", plan=RolloutPlan(to="web-2"))
        return CanaryAnalysis(rollout, BOUNDS_S).fix_slow(rollout, fleet)

    assert threshold([500, 0, 0, 500]) == threshold([500, 0, 500]) > 0
