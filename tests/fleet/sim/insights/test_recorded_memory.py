"""Prediction and the evidence rule on recordings of real processes. The held-out half is left to the benchmark."""

import pytest

from loadtest.insights.memory.recording import load
from loadtest.insights.memory.replay import SOURCES, Past
from loadtest.insights.memory.scores import score


@pytest.fixture(scope="module")
def recordings():
    return [one for one in load() if one.half == "tuning"]


@pytest.mark.parametrize("source", SOURCES)
def test_leaks_are_predicted_and_healthy_replicas_stay_in_service(recordings, source):
    found = score(recordings, source)
    assert found.healthy_warned > 0
    assert found.healthy_acted_on == 0
    assert found.leaks_warned >= 0.85 * found.leaks > 0


def test_after_an_oom_kill_only_leaks_are_acted_on_beside_settled_siblings(recordings):
    found = score(recordings, "kubernetes", Past.KILL_AND_SETTLED_SIBLINGS)
    assert found.healthy_acted_on == 0
    assert found.leaks_acted_on == found.leaks
