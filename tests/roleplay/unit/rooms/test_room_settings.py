"""The settings of rooms."""

import msgspec
import pytest

from agent.roleplay.rooms.config import RoomsConfig
from tests.roleplay.unit.rooms.updates import KIB, MIB


def test_the_defaults_are_those_in_the_manual():
    config = msgspec.convert({"browser": {}}, RoomsConfig)
    assert (config.size_max, config.idle) == (16 * MIB, 30)
    assert (config.browser.requests_per_second, config.browser.body_bytes_max) == (20, 128 * KIB)


@pytest.mark.parametrize("section", [{"max_size": 1}, {"browser": {"origin": []}}])
def test_a_misspelled_setting_is_refused(section):
    with pytest.raises(msgspec.ValidationError, match="unknown field"):
        msgspec.convert(section, RoomsConfig)
