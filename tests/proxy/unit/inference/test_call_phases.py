"""The phases of a model call."""

import pytest

from agent.proxy.inference.core.call_phases import Phase, advance


def test_a_relayed_response_cannot_be_replaced():
    with pytest.raises(RuntimeError, match="from RELAYING to ROUTING"):
        advance(Phase.RELAYING, Phase.ROUTING)


@pytest.mark.parametrize("phase", Phase)
def test_a_call_can_end_in_any_phase_and_stays_ended(phase):
    assert advance(advance(phase, Phase.ENDED), phase) is Phase.ENDED
