"""Mode selection rules: recommendations and hysteresis."""

from msgspec.structs import replace

from agent.core.modes.controller import Controller, GroupStats, ModeRecommendation, Rules
from agent.core.modes.epoch import BYZANTINE, FAST, ORDERED

RULES = Rules(agree_windows=3, rest_windows=5, byzantine_calm_windows=10)
FAR = GroupStats(5, 100.0, 0.0, 0.02, 0.0)
"""20 ms between voters, nothing conflicts."""


def windows(
    controller: Controller, mode: int, stats: GroupStats, count: int, hierarchical: bool = False
) -> list[ModeRecommendation | None]:
    return [controller.evaluate(mode, hierarchical, stats) for _ in range(count)]


def first(wishes: list[ModeRecommendation | None]) -> tuple[int, int]:
    """The number of windows until the first recommendation, and the recommendation."""
    at = next(i for i, recommendation in enumerate(wishes, 1) if recommendation is not None)
    recommendation = wishes[at - 1]
    assert recommendation is not None
    return at, recommendation.mode


def test_distant_conflict_free_group_goes_fast_after_cooldown() -> None:
    assert first(windows(Controller(RULES), ORDERED, FAR, 9)) == (5, FAST)


def test_low_latency_conflicts_or_loss_choose_ordered() -> None:
    for stats in (replace(FAR, rtt_s=0.0005), replace(FAR, conflicts=0.5), replace(FAR, loss=0.2)):
        assert not any(windows(Controller(RULES), ORDERED, stats, 50))
        assert first(windows(Controller(RULES), FAST, stats, 9)) == (5, ORDERED)


def test_between_the_thresholds_nothing_changes() -> None:
    for stats in (replace(FAR, conflicts=0.05), replace(FAR, rtt_s=0.004), replace(FAR, loss=0.03)):
        assert not any(windows(Controller(RULES), ORDERED, stats, 50))
        assert not any(windows(Controller(RULES), FAST, stats, 50))


def test_differing_window_resets_the_count() -> None:
    controller = Controller(RULES)
    windows(controller, ORDERED, replace(FAR, conflicts=0.5), 10)
    assert windows(controller, ORDERED, FAR, 2) == [None, None]
    assert controller.evaluate(ORDERED, False, replace(FAR, conflicts=0.5)) is None
    assert windows(controller, ORDERED, FAR, 2) == [None, None]
    assert controller.evaluate(ORDERED, False, FAR) is not None


def test_invalid_messages_force_byzantine_mode_at_once_and_for_long() -> None:
    lies = replace(FAR, wrong=3)
    assert first(windows(Controller(RULES), ORDERED, lies, 1)) == (1, BYZANTINE)
    controller = Controller(RULES)
    controller.entered(pinned=False)
    assert controller.evaluate(BYZANTINE, False, lies) is None
    found = windows(controller, BYZANTINE, FAR, 20)
    assert first(found) == (12, FAST)


def test_three_voters_cannot_be_byzantine() -> None:
    assert not any(windows(Controller(RULES), ORDERED, GroupStats(3, wrong=9), 20))


def test_pinned_mode_stays() -> None:
    controller = Controller(RULES)
    controller.entered(pinned=True)
    assert not any(windows(controller, ORDERED, replace(FAR, wrong=9), 50))
    controller.entered(pinned=False)
    assert any(windows(controller, ORDERED, FAR, 50))


def test_mostly_local_commands_choose_layered() -> None:
    world = GroupStats(6, 100.0, 0.5, 0.08, 0.0, regions=3, cross_region=0.1)
    wishes = [recommendation for recommendation in windows(Controller(RULES), ORDERED, world, 9) if recommendation]
    assert wishes[0].hierarchical and wishes[0].mode == ORDERED
    assert not any(windows(Controller(RULES), ORDERED, replace(world, cross_region=0.5), 20))
    assert not any(windows(Controller(RULES), ORDERED, replace(world, cross_region=0.5), 20, hierarchical=True))
    leaves = [
        recommendation
        for recommendation in windows(Controller(RULES), ORDERED, replace(world, cross_region=0.8), 9, hierarchical=True)
        if recommendation
    ]
    assert not leaves[0].hierarchical
