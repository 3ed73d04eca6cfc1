"""A small fleet under traffic: the leading coordinator is killed, a slice moved, agents leave. `python -m loadtest fleet` does more."""

import pytest

from loadtest.fleet import checks, faults
from loadtest.fleet.rig import SERVICES, Fleet
from loadtest.fleet.traffic import Clients
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("fleet")]


def test_nothing_fails_and_no_shard_is_served_twice() -> None:
    todo: list[faults.Fault] = [("killed", faults.leader_killed, False), ("moved", faults.moved, False), ("halved", faults.halved, False)]
    with Fleet(hold="60s") as fleet:
        fleet.grow(f"agent-{number}" for number in range(5))
        fleet.whole_again_s()
        with Clients(fleet.entrances, 6, 0.02) as clients:
            steps = list(faults.play(fleet, todo, print))
            seen = len(clients.log)
            wait_until(lambda: {one.service for one in clients.log[seen:]} == set(SERVICES), "traffic after it")
        answers = fleet.answers()
        assert not fleet.crashes
    assert [one for one in clients.log if one.status != 200] == []
    assert checks.twice(answers) == []
    assert all(row.requests for row in checks.rows(steps, clients.log))


def test_checker_detects_violations() -> None:
    answers: list[checks.Answer] = [
        ("/carts/1", 1.0, 2.0, "carts;slot=7;generation=3", "a"),
        ("/carts/1", 1.5, 2.5, "carts;slot=7;generation=4", "b"),
        ("/carts/1", 3.0, 3.1, "carts;slot=7;generation=3", "a"),
        ("/sessions/1", 1.0, 2.0, "", "a"),
        ("/sessions/1", 1.0, 2.0, "", "b"),
    ]
    assert checks.twice(answers) == ["/carts/1: b and a at the same time", "/carts/1: a with generation 3 after b with 4"]
    assert checks.twice(answers[:1] + answers[3:]) == []
