"""Rollout step decisions and rolling restarts."""

from typing import Any

import pytest

from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import decode
from agent.fleet.coordinator.rollouts.core.counts import Window
from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan, StepObservation, bar, judge, problems
from agent.fleet.coordinator.rollouts.model import Restart, RestartPlan
from agent.fleet.coordinator.rollouts.restarts import Watch, advance, chosen

PLAN = RolloutPlan(to="new", step_for=60.0, step_max=600.0, requests_min=100)


@pytest.mark.parametrize(
    ("look", "move", "why"),
    [
        (StepObservation(new=Window(500), since_s=61), "next", "no worse"),
        (StepObservation(new=Window(500), since_s=59), "stay", "lasts 60 s"),
        (StepObservation(new=Window(99), since_s=61), "stay", "99 requests"),
        (StepObservation(new=Window(99), since_s=601), "pause", "no decision"),
        (StepObservation(new=Window(500), since_s=61, errors=2.0), "stay", "more requests are needed"),
        (StepObservation(new=Window(5), since_s=1, errors=7.0), "back", "fails more often"),
        (StepObservation(new=Window(5), since_s=1, slow=7.0), "back", "slow more often"),
        (StepObservation(new=Window(500), since_s=61, hindrance="2 agents are away"), "stay", "2 agents"),
    ],
)
def test_step_advances_on_enough_evidence(look: StepObservation, move: str, why: str) -> None:
    found, said = judge(PLAN, look)
    assert found == move and why in said


def test_regression_is_reported_with_numbers() -> None:
    sides = {"new": Window(200, 10, 50), "old": Window(1000, 1, 20), "slow_s": 0.05}
    assert "is slow more often (25.00% took over 50 ms; the old one 2.00%)" in judge(PLAN, StepObservation(slow=9.0, **sides))[1]
    whole = {"new_all": Window(20, 10), "old_all": Window(1000, 1)}  # errors count during the warm-up too
    assert "fails more often (50.00%; the old one 0.10%)" in judge(PLAN, StepObservation(errors=9.0, slow=8.0, **sides, **whole))[1]
    alone = StepObservation(errors=9.0, new_all=Window(20, 10), old_rates={"errors": 0.004})
    assert "fails more often (50.00%; the old one 0.40% at most)" in judge(PLAN, alone)[1]


def test_disabled_auto_rollback_waits_for_the_operator() -> None:
    plan = RolloutPlan(to="new", on_failure="pause")
    assert judge(plan, StepObservation(errors=bar(plan)))[0] == "pause"


@pytest.mark.parametrize(
    ("changed", "said"),
    [
        ({"steps": (0.5, 0.1, 1.0)}, "steps: found"),
        ({"steps": (0.1, 0.5)}, "steps: found"),
        ({"steps": ()}, "steps: found"),
        ({"tolerance": 0.5}, "tolerance: found 0.5"),
        ({"wrong_at_most": 0.0}, "wrong_at_most"),
        ({"sticky": "header:"}, "sticky: found 'header:'"),
        ({"step_max": 1.0}, "step_max"),
        ({"window": 0.0}, "window"),
        ({"warm_up": 120.0}, "warm_up: found 120 s"),
    ],
)
def test_conflicting_plans_name_the_field(changed: dict[str, Any], said: str) -> None:
    (found,) = problems(RolloutPlan(to="new", **changed))
    assert said in found
    assert not problems(PLAN)


def test_long_steps_need_no_other_bound() -> None:
    long = RolloutPlan(to="new", step_for=7200.0)
    assert not problems(long)
    assert (
        judge(long, StepObservation(new=Window(5), since_s=7300))[0] == "stay"
        and judge(long, StepObservation(new=Window(5), since_s=14_400))[0] == "pause"
    )


class Fleet:
    """Agents as a coordinator knows them."""

    def __init__(self, *names: str) -> None:
        self.now = 100.0
        self.agents = {name: AgentRecord(name, zone=name[0], instance=1, report=decode({"state": {"ready": True}})) for name in names}
        self.watch = Watch()

    def come_back(self, *names: str) -> None:
        for name in names:
            self.agents[name].instance += 1
            self.agents[name].state = "alive"

    def advance(self, restart: Restart, passed_s: float = 5.0) -> tuple[Restart, list[str]]:
        self.now += passed_s
        restart, told = advance(restart, self.agents, self.watch, self.now, self.now)
        for name in told:
            self.agents[name].state = "left"
        return restart, told


def test_restart_proceeds_in_batches_by_zone() -> None:
    fleet = Fleet("b1", "a1", "a2", "b2")
    plan = RestartPlan(at_once=0.5, settle=2.0)
    restart = Restart(plan=plan, instances=chosen(plan, fleet.agents))
    restart, told = fleet.advance(restart)
    assert told == ["a1", "a2"]
    restart, told = fleet.advance(restart)
    assert told == []
    fleet.come_back("a1", "a2")
    restart, told = fleet.advance(restart)
    assert told == [] and not restart.done  # they must stay up for a while
    restart, told = fleet.advance(restart)
    assert told == ["b1", "b2"] and set(restart.done) == {"a1", "a2"}
    fleet.come_back("b1", "b2")
    fleet.advance(restart)
    restart, told = fleet.advance(restart)
    restart, told = fleet.advance(restart)
    assert restart.phase == "done" and told == []


def test_agent_that_does_not_return_stops_the_restart() -> None:
    fleet = Fleet("a1", "a2", "a3")
    plan = RestartPlan(back_within=30.0)
    restart, told = fleet.advance(Restart(plan=plan, instances=chosen(plan, fleet.agents)))
    assert told == ["a1"]
    restart, told = fleet.advance(restart, 40.0)
    assert (restart.phase, restart.lost, told) == ("failed", ("a1",), []) and "a1 did not come back" in restart.reason


def test_restart_waits_for_missing_agents_but_not_departed_ones() -> None:
    fleet = Fleet("a1", "a2", "a3")
    restart = Restart(plan=RestartPlan(), instances=chosen(RestartPlan(), fleet.agents))
    fleet.agents["a2"].state = "dead"
    restart, told = fleet.advance(restart)
    assert told == [] and "1 agent not ready" in restart.reason
    fleet.agents["a2"].state = "left"
    restart, told = fleet.advance(restart)
    assert told == ["a1"] and "a2" not in restart.instances


def test_plan_without_agents_is_rejected() -> None:
    fleet = Fleet("a1")
    with pytest.raises(ValueError, match="found nobody"):
        chosen(RestartPlan(agents=("nobody",)), fleet.agents)
    with pytest.raises(ValueError, match="no live agent"):
        chosen(RestartPlan(zone="z"), fleet.agents)


def test_missed_restart_command_is_resent() -> None:
    fleet = Fleet("a", "b")
    restart, told = fleet.advance(Restart(plan=RestartPlan(settle=0.0), instances={"a": 1, "b": 1}))
    assert told == ["a"]
    fleet.agents["a"].state = "alive"  # the command was lost with the connection
    assert [fleet.advance(restart, passed_s)[1] for passed_s in (1.0, 1.0)] == [[], []]
    fleet.watch = Watch()  # a new leader
    assert fleet.advance(restart, 1.0)[1] == []
    restart, told = fleet.advance(restart, 5.0)
    assert told == ["a"]
    fleet.come_back("a")
    assert fleet.advance(restart)[1] == ["b"]
