"""The cell of a new user, when the nearest ones are full or closed."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from agent.documents.cells.config import CellConfig, CellsConfig
from agent.roleplay.cells.directory.census import Census

REGIONS = {"eu-1": "eu", "eu-2": "eu", "us": "us"}
USERS_EACH = 2


@pytest.mark.parametrize(
    ("capacities", "chosen"),
    [((3, 3, 3), "eu-1"), ((2, 3, 3), "eu-2"), ((2, 2, 3), "eu-1"), ((0, 2, 3), "eu-2"), ((0, 0, 3), "us")],
)
def test_a_new_user_leaves_the_region_only_if_all_its_cells_are_closed(capacities, chosen, monkeypatch):
    members = {name: CellConfig(region=REGIONS[name], addresses=(), capacity=one) for name, one in zip(REGIONS, capacities, strict=True)}
    cell = Mock(config=CellsConfig(name="eu-1", members=members))
    cell.name = "eu-1"
    cell.links.round_trip_s.return_value = 0.01
    monkeypatch.setattr(Census, "_recent_users", AsyncMock(return_value=USERS_EACH))
    assert asyncio.run(Census(cell, lambda: 0).choose()) == chosen
