"""Autoscaler state across decisions and leader changes."""

from math import pi, sin

import pytest

from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import decode
from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan
from agent.fleet.coordinator.rollouts.model import Phase, Rollout, RolloutEvent
from agent.fleet.coordinator.scaling.autoscaler import Autoscaler
from agent.fleet.coordinator.scaling.core.engine import Decision
from agent.fleet.coordinator.scaling.core.policy import Ahead, Pool, Target
from agent.fleet.coordinator.scaling.observations import Observations
from agent.fleet.coordinator.scaling.policy import ScalingPolicy, ScalingStatus
from agent.fleet.coordinator.scaling.rollouts import floors

CPU = (Target(metric="cpu", value=0.5),)
DAY = 1_440
NOTHING = ScalingStatus(at=0, current=0, replicas=0)


def agent(name: str, cpu: float, requests: float, state: str = "alive") -> AgentRecord:
    beside = {"service": "web", "metrics": {"cpu": cpu, "requests": requests}}
    return AgentRecord(name, state=state, report=decode({"replica": beside, "state": {"ready": True}}))  # type: ignore[arg-type]


def test_new_leader_keeps_replicas_that_have_not_reported() -> None:
    autoscaler = Autoscaler("web", ScalingPolicy(max_replicas=20, metrics=CPU), ScalingStatus(at=1.0, current=10, replicas=10), 0.0)
    heard = Observations([agent(f"web-{number}", 0.5, 50) for number in range(3)])
    assert autoscaler.decide(5.0, 5.0, heard, 10).replicas == 10
    quiet = Observations([agent(f"web-{number}", 0.1, 10) for number in range(10)])
    assert autoscaler.decide(10.0, 10.0, quiet, 10).replicas == 10, "the last leader's word counts for the window"
    assert autoscaler.decide(300.0, 300.0, quiet, 10).replicas == 2


def test_suspect_or_draining_agents_do_not_trigger_scaling() -> None:
    autoscaler = Autoscaler("web", ScalingPolicy(max_replicas=20, metrics=CPU), NOTHING, 0.0)
    leaving = agent("web-9", 0.0, 0)
    leaving.draining = True
    observations = Observations([*(agent(f"web-{number}", 0.5, 50) for number in range(4)), agent("web-8", 0.0, 0, "suspect"), leaving])
    decision = autoscaler.decide(0.0, 0.0, observations, None)
    assert (decision.before, decision.replicas) == (5, 5)


@pytest.mark.parametrize("wished", [None, 4], ids=["counted", "as Kubernetes has it"])
def test_silent_replicas_do_not_cause_scale_down(wished: int | None) -> None:
    policy = ScalingPolicy(min_replicas=0, max_replicas=20, metrics=CPU, idle=60.0)
    autoscaler = Autoscaler("web", policy, ScalingStatus(at=1.0, current=4, replicas=4), 0.0)

    def decided(now: float, heard: float, state: str) -> tuple[int, int]:
        others = [agent(f"web-{number}", 0.5, 50, state) for number in (2, 3)]
        decision = autoscaler.decide(
            now, now, Observations([agent("web-0", heard, 100 * heard), agent("web-1", heard, 100 * heard), *others]), wished
        )
        autoscaler.update_status(decision, now, None)
        return decision.before, decision.replicas

    assert decided(0.0, 0.5, "alive") == (4, 4)
    assert decided(300.0, 0.5, "dead") == (4, 4)
    assert decided(600.0, 0.1, "dead") == (4, 4)
    assert decided(900.0, 0.0, "dead") == (4, 4), "those that are silent may have all requests"
    after_leaving = decided(1200.0, 0.1, "left")[1]
    assert after_leaving == (4 if wished else 2), "pods that Kubernetes still wants may run without an agent"


def test_agents_known_only_by_name_do_not_cause_scale_down() -> None:
    """The old leader failed together with their zone."""
    autoscaler = Autoscaler("web", ScalingPolicy(max_replicas=20, metrics=CPU), ScalingStatus(at=1.0, current=4, replicas=4), 0.0)
    lost = [AgentRecord(f"web-{number}", state="dead") for number in (2, 3, 4)]
    for now in (0.0, 300.0):
        decision = autoscaler.decide(now, now, Observations([agent("web-0", 0.5, 50), agent("web-1", 0.5, 50), *lost]), None)
        assert (decision.before, decision.replicas) == (4, 4)


def test_requests_keep_and_wake_a_service_whose_load_is_forecast_by_another_metric() -> None:
    """A sample between two short requests sees none in flight."""
    policy = ScalingPolicy(min_replicas=0, max_replicas=20, metrics=CPU, idle=60.0, forecast=Ahead(metric="in_flight"))
    autoscaler = Autoscaler("web", policy, NOTHING, 0.0)
    beside = {"service": "web", "metrics": {"cpu": 0.5, "in_flight": 0.0, "requests": 20.0}}
    busy = AgentRecord("web-0", state="alive", report=decode({"replica": beside, "state": {"ready": True}}))
    assert [autoscaler.decide(now, now, Observations([busy]), 1).replicas for now in (0.0, 100.0)] == [1, 1]
    beside["metrics"] = {"cpu": 0.0, "in_flight": 0.0, "requests": 0.0}
    busy.report = decode({"replica": beside, "state": {"ready": True}})
    assert [autoscaler.decide(now, now, Observations([busy]), 1).replicas for now in (110.0, 200.0)] == [1, 0]
    callers = [AgentRecord("shop", state="alive", report=decode({"services": {"web": {"requests_per_s": rate}}})) for rate in (0.0, 5.0)]
    assert [autoscaler.decide(300.0, 300.0, Observations([caller]), 0).replicas for caller in callers] == [0, 1]
    autoscaler.woken = True
    assert autoscaler.decide(310.0, 310.0, Observations([callers[0]]), 0).replicas == 1


def test_loads_are_stored_by_the_hour_and_the_next_day_is_planned_from_them() -> None:
    pools = (Pool(name="fixed", price_hour=0.5),)
    autoscaler = Autoscaler("web", ScalingPolicy(max_replicas=100, metrics=CPU, pools=pools), NOTHING, 0.0)
    assert autoscaler.plan() == []
    for minute in range(5 * DAY + 30):
        autoscaler.engine.forecaster.learn(minute, 100 * (1 + sin(2 * pi * minute / DAY) / 2))
    hours = autoscaler.unstored()
    assert len(hours) == 48 and len(hours[119]) == 60 and len(hours[120]) == 30
    autoscaler.stored()
    assert list(autoscaler.unstored()) == [120], "an hour is stored whole, so what it has so far is kept"
    autoscaler.engine.replica_capacity = 10.0
    plan = autoscaler.plan()
    assert len(plan) == 24 and plan[0].at == 5 * DAY * 60
    noon = plan[6]
    assert noon.replicas is not None and noon.replicas[1] == 15 and noon.price_hour is not None and noon.price_hour[1] == 7.5
    assert all(hour.load[0] <= hour.load[1] <= hour.load[2] for hour in plan)


@pytest.mark.parametrize(("cpu", "expected"), [(0.4, 8), (0.5, 10), (0.6, 12), (0.9, 18)])
def test_replicas_are_weighted_by_capacity(cpu: float, expected: int) -> None:
    """Five of them carry as much as ten of the first pool."""
    pools = (Pool(name="fixed", price_hour=0.1), Pool(name="large", price_hour=0.15, capacity=2))
    autoscaler = Autoscaler("web", ScalingPolicy(max_replicas=40, metrics=CPU, pools=pools), NOTHING, 0.0)
    decision = autoscaler.decide(0.0, 0.0, Observations([agent(f"web-{number}", cpu, 100) for number in range(5)]), 10, 2.0)
    assert (decision.before, decision.replicas) == (10, expected)
    assert decision.mix is not None and decision.mix.replicas == {"fixed": 0, "large": expected // 2}


@pytest.mark.parametrize(
    ("phase", "share", "step", "old", "new"),
    [
        ("running", 0.0, 0, 0, 1),
        ("running", 0.1, 0, None, 5),
        ("running", 0.5, 1, None, 10),
        ("running", 1.0, 2, None, 10),
        ("paused", 0.1, 0, None, 1),
        ("done", 1.0, 2, None, 0),
        ("back", 0.0, 1, 0, 0),
    ],
)
def test_rollout_replica_demand(phase: Phase, share: float, step: int, old: int | None, new: int) -> None:
    plan = RolloutPlan(to="web-2", steps=(0.1, 0.5, 1.0))
    rollout = Rollout(service="web", plan=plan, phase=phase, step=step, history=(RolloutEvent(0.0, share, "", ""),))
    found = floors([rollout], {"web": 10}.__getitem__)
    assert [found[name].least if name in found else 0 for name in ("web", "web-2")] == [old, new]


def test_new_version_scales_up_first_and_old_keeps_its_replicas() -> None:
    policy = ScalingPolicy(min_replicas=0, max_replicas=20, metrics=CPU, idle=60.0)
    rollout = Rollout(service="web", plan=RolloutPlan(to="web-2", strategy="blue-green"), history=(RolloutEvent(0.0, 0.0, "begun", ""),))
    floor = floors([rollout], lambda _: 4)["web-2"]
    decision = Autoscaler("web-2", policy, NOTHING, 0.0).decide(100.0, 100.0, Observations(()), 0, floor=floor)
    assert decision.replicas == 4 and "will shift here" in decision.reasons[0]
    rollout = Rollout(service="web", plan=rollout.plan, phase="done", history=(RolloutEvent(0.0, 1.0, "done", ""),))
    idle = Observations([agent(f"web-{number}", 0.0, 0) for number in range(4)])
    autoscaler = Autoscaler("web", policy, NOTHING, 0.0)
    for floor, expected in ((floors([rollout], lambda _: 4)["web"], 4), (floors([], lambda _: 4).get("web"), 0)):
        more = {"floor": floor} if floor is not None else {}
        assert autoscaler.decide(1000.0, 1000.0, idle, 4, **more).replicas == expected


def test_webhook_receives_only_changes() -> None:
    autoscaler = Autoscaler("web", ScalingPolicy(max_replicas=20, metrics=CPU), NOTHING, 0.0)

    def told(before: int, replicas: int) -> bool:
        found = autoscaler.should_notify(Decision(before, replicas, replicas, None, None, ()), None)
        if found:
            autoscaler.pending_replicas = replicas
        return found

    assert [told(2, 2), told(2, 5), told(2, 5), told(3, 5), told(5, 5)] == [False, True, False, False, False]
    assert [told(8, 5), told(8, 5), told(5, 5)] == [True, False, False], "somebody else started three"
    assert [told(5, 9), told(5, 5), told(7, 5)] == [True, True, False], "the load went before they came"
