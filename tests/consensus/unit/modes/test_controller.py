"""The automatic mode: the epoch's protocol, and the path of each command."""

from itertools import count

import pytest
from msgspec.structs import replace

from agent.consensus.modes.core.controller import Controller, GroupStats, Rules
from agent.consensus.modes.core.epoch import BYZANTINE, FAST, ORDERED
from agent.consensus.modes.core.path_choice import PathChoice

RULES = Rules(rest_windows=5, byzantine_calm_windows=10)
CALM = GroupStats(5, 100.0, 0.0, 0.02, 0.0)
CLOCK = count(step=0.01)
LIES = replace(CALM, wrong=3)


def recommended(controller, mode, stats, windows):
    recommendations = [controller.evaluate(mode, stats) for _ in range(windows)]
    return [recommendation and recommendation.mode for recommendation in recommendations]


def test_an_ordered_epoch_ends_after_its_rest():
    assert recommended(Controller(RULES), ORDERED, CALM, 5) == [None] * 4 + [FAST]


def test_the_workload_does_not_end_a_fast_epoch():
    for stats in (replace(CALM, rtt_s=0.0005), replace(CALM, conflicts=0.5), replace(CALM, loss=0.2)):
        assert recommended(Controller(RULES), FAST, stats, 50) == [None] * 50


def test_invalid_messages_force_byzantine_mode_at_once_and_for_long():
    assert recommended(Controller(RULES), FAST, LIES, 1) == [BYZANTINE]
    controller = Controller(RULES)
    assert recommended(controller, BYZANTINE, CALM, 9) == [None] * 9
    assert recommended(controller, BYZANTINE, LIES, 1) == [None]
    assert recommended(controller, BYZANTINE, CALM, 10) == [None] * 9 + [FAST]


def test_three_voters_cannot_be_byzantine():
    assert recommended(Controller(RULES), FAST, GroupStats(3, wrong=9), 20) == [None] * 20


def test_pinned_mode_stays():
    controller = Controller(RULES)
    controller.entered(pinned=True)
    assert recommended(controller, ORDERED, LIES, 50) == [None] * 50
    controller.entered(pinned=False)
    assert recommended(controller, ORDERED, LIES, 1) == [BYZANTINE]


def fast_share(choice, fast_s, ordered_s, commands=1000):
    fast = 0
    for _ in range(commands):
        now = next(CLOCK)
        is_fast = choice.wants_fast(now)
        choice.sent(now, is_fast)
        choice.finished(is_fast, fast_s if is_fast else ordered_s)
        fast += is_fast
    return fast / commands


def test_commands_follow_the_faster_path_through_each_phase():
    choice = PathChoice()
    assert fast_share(choice, 0.0012, 0.001) < 0.07
    assert fast_share(choice, 0.04, 0.08) > 0.98
    assert fast_share(choice, 0.08, 0.08) < 0.08
    assert fast_share(choice, 0.04, 0.08) > 0.95
    fast_share(choice, 0.0012, 0.001, 2000)  # the rare probes take a while to forget the former latency
    assert fast_share(choice, 0.0012, 0.001) < 0.07


def test_an_ineligible_command_does_not_use_up_a_probe():
    choice = PathChoice()
    for _ in range(100):
        choice.sent(0.0, False)
    assert choice.wants_fast(0.0)


def measured_choice(fast_s, ordered_s):
    choice = PathChoice()
    choice.finished(is_fast=False, latency_s=ordered_s)
    choice.finished(is_fast=True, latency_s=fast_s)
    return choice


@pytest.mark.parametrize(("fast_s", "is_preferred"), [(0.749, True), (0.75, False)])
def test_fast_path_must_save_more_than_a_quarter_of_the_latency(fast_s, is_preferred):
    assert measured_choice(fast_s, ordered_s=1.0).wants_fast(0.0) == is_preferred


@pytest.mark.parametrize(("fast_s", "prefers_fast", "commands"), [(1.0, False, 16), (0.5, True, 128)])
def test_probe_waits_for_enough_commands_and_a_tenth_of_a_second(fast_s, prefers_fast, commands):
    choice = measured_choice(fast_s, ordered_s=1.0)

    def wants_probe(now):
        return choice.wants_fast(now) != prefers_fast

    choice.sent(0.0, is_fast=not prefers_fast)
    for _ in range(commands - 1):
        choice.sent(0.0, is_fast=prefers_fast)
    assert not wants_probe(60.0)

    choice.sent(0.0, is_fast=prefers_fast)
    assert not wants_probe(0.099)
    assert wants_probe(0.1)
