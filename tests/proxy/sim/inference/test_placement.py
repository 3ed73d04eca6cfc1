"""Four agents in front of modelled servers, in virtual time."""

from random import Random

import pytest

from agent.proxy.inference.core.speeds import Signal, slowness
from loadtest.balancing.workload import percentile
from loadtest.chat.engine import FLEETS
from loadtest.chat.simulation import Simulation
from loadtest.chat.workload import Message, Request, conversations


def run(router, requests, fleet="equal", metrics=False):
    reused, times = Simulation(router, list(FLEETS[fleet]), metrics, 1).run(requests)
    return reused, percentile(times, 0.99)


@pytest.mark.parametrize(("workload", "reuse"), [("chat", 0.78), ("trimmed", 0.7), ("personas", 0.58)])
def test_independent_agents_reuse_the_cache(workload, reuse):
    requests = conversations(workload, 120, 6, 1)
    assert run("model_api", requests)[0] > reuse > 1.5 * run("least_request", requests)[0]


@pytest.mark.parametrize("metrics", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_slow_servers_do_not_set_the_tail(metrics):
    requests = conversations("chat", 150, 12, 1)
    assert run("model_api", requests, "unequal", metrics)[1] < 0.5 * run("least_request", requests, "unequal")[1]


def test_one_hot_conversation_does_not_overload_its_owner():
    history = (Message("user", "opening", 3_000), Message("assistant", "reply", 200), Message("user", "again", 50))
    assert run("model_api", [Request(number / 30, history, 150) for number in range(900)])[1] < 1.0


def test_servers_share_a_speed_unless_they_clearly_differ():
    random, signal = Random(1), Signal(0.1)
    for _ in range(30):
        for address, seconds in zip("abcdef", (1, 1, 1, 1, 3, 3), strict=True):
            signal.add(address, seconds * random.lognormvariate(0, 0.3))
    found = slowness([signal])
    assert found["a"] == found["b"] == found["c"] == found["d"] and found["e"] == found["f"]
    assert found["e"] / found["a"] == pytest.approx(3, rel=0.15)
