"""The choice of a new user's cell."""

import asyncio
from unittest.mock import Mock

import pytest

from agent.roleplay.cells.directory.census import Census, Count
from agent.runtime.api.errors import ApiError

ROUND_TRIPS_S = {"us-2": 0.09, "us-1": 0.01, "eu-2": 0.02, "eu-1": 0.03}
CAPACITY = 10


def choose(region="", full=(), failing=(), down=(), closed=()):
    """As `eu-1` does."""

    async def count(name, *_):
        return Count(CAPACITY if name in full else CAPACITY - 1, 0, "", name in failing)

    cell = Mock(call=count, now=lambda: 1000.0, is_connected=lambda name: name not in down)
    cell.name = "eu-1"
    cell.links.round_trip_s = ROUND_TRIPS_S.get
    cell.config.members = {name: Mock(region=name[:2], capacity=0 if name in closed else CAPACITY) for name in ROUND_TRIPS_S}
    return asyncio.run(Census(cell, int).choose(region))


@pytest.mark.parametrize(
    ("situation", "chosen"),
    [
        ({}, "eu-1"),
        ({"failing": ["eu-1"]}, "eu-1"),
        ({"full": ["eu-1"]}, "eu-2"),
        ({"closed": ["eu-1"]}, "eu-2"),
        ({"full": ["eu-1"], "down": ["eu-2"]}, "eu-1"),
        ({"full": ["eu-1", "us-1"], "failing": ["eu-2"]}, "eu-1"),
        ({"full": ROUND_TRIPS_S}, "eu-1"),
        ({"closed": ROUND_TRIPS_S}, "eu-1"),
        ({"region": "us", "full": ["us-1", "us-2"]}, "us-1"),
        ({"region": "us", "full": ["us-2"], "failing": ["us-1"]}, "us-2"),
    ],
)
def test_the_nearest_working_cell_with_room_in_the_region_is_chosen(situation, chosen):
    assert choose(**situation) == chosen


@pytest.mark.parametrize(("region", "status"), [("us", 503), ("moon", 400)])
def test_a_user_is_never_placed_outside_the_requested_region(region, status):
    with pytest.raises(ApiError) as refused:
        choose(region, down=["us-1"], closed=["us-2"])
    assert refused.value.status == status
