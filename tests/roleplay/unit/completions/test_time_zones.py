"""Time zones do not depend on the operating system's database, which may lack names that browsers report."""

import tomllib
import zoneinfo
from pathlib import Path

import pytest

from agent.roleplay.chat import time_zones

PROJECT = Path(__file__).parents[4] / "pyproject.toml"


@pytest.fixture
def without_system_zones():
    zoneinfo.reset_tzpath([])
    zoneinfo.ZoneInfo.clear_cache()
    time_zones.find.cache_clear()
    yield
    zoneinfo.reset_tzpath()


@pytest.mark.parametrize("name", ["Asia/Calcutta", "Europe/Kiev", "Asia/Saigon"])
def test_an_older_name_is_known(without_system_zones, name):
    assert str(time_zones.find(name)) == name


@pytest.mark.parametrize("name", ["Europe", "Mars/Olympus", "Europe/Berlin/Mitte", "__init__/x", "a.b/c", "Europe/\0"])
def test_no_other_name_is_a_zone(without_system_zones, name):
    assert time_zones.find(name) is None


def test_the_agent_is_installed_with_its_own_zones():
    dependencies = tomllib.loads(PROJECT.read_text(encoding="utf-8"))["project"]["dependencies"]
    assert any(one.startswith("tzdata") for one in dependencies)
