"""The mode adviser recommends the cheapest choice once it is stable, and never the Byzantine mode."""

import pytest

from agent.consensus.modes.core.adviser import AGREE_WINDOWS, REST_WINDOWS, Adviser, choose, parse
from agent.consensus.modes.core.controller import GroupStats
from agent.consensus.modes.core.epoch import BYZANTINE, FAST, ORDERED, Tuning
from agent.core.models.forest import Forest, ModelError

FAST_AND_SHORT = Forest(5, (0, 1), (3, 4), (0.5, 5.5), (-1, -3), (-2, -4), (0.0, -0.5, -0.3, 0.0))
"""Fast takes e^-0.5 of the time, a timeout up to 244 ms e^-0.3."""
NEAR = GroupStats(3, rtt_s=0.001)


def test_the_cheapest_choice_among_those_allowed() -> None:
    assert choose(FAST_AND_SHORT, NEAR, (ORDERED, FAST))[:2] == (FAST, 150)
    assert choose(FAST_AND_SHORT, NEAR, (ORDERED,))[:2] == (ORDERED, 150)


def test_advice_waits_for_cooldown_and_stability() -> None:
    adviser = Adviser(FAST_AND_SHORT, 1000)
    windows = [adviser.evaluate(ORDERED, Tuning(), NEAR, may_switch=False) for _ in range(REST_WINDOWS)]
    assert windows[:-1] == [None] * (REST_WINDOWS - 1)
    assert windows[-1] is not None and (windows[-1].mode, windows[-1].tuning) == (ORDERED, Tuning(0, 150))
    adviser.entered()
    assert all(adviser.evaluate(ORDERED, Tuning(0, 150), NEAR, may_switch=False) is None for _ in range(2 * REST_WINDOWS)), (
        "it is so already"
    )
    assert AGREE_WINDOWS < REST_WINDOWS


def test_no_advice_in_byzantine_mode_or_without_stats() -> None:
    adviser = Adviser(FAST_AND_SHORT, 1000)
    assert all(adviser.evaluate(BYZANTINE, Tuning(), NEAR, may_switch=True) is None for _ in range(2 * REST_WINDOWS))
    assert all(adviser.evaluate(ORDERED, Tuning(), GroupStats(3), may_switch=True) is None for _ in range(2 * REST_WINDOWS))


@pytest.mark.parametrize("octets", [b"", b"{}", b"[3,[-1],[],[],[],[],[0.5]]", b"[5,[7],[],[],[],[],[0.5]]"])
def test_invalid_model_is_rejected(octets: bytes) -> None:
    with pytest.raises(ModelError):
        parse(octets)
