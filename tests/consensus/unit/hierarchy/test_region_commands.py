"""Admin commands that add and remove regions."""

import pytest

from agent.consensus.hierarchy.admin_commands import RegionCommandError, added, removed
from agent.consensus.replica.log import Members, Peer


def members(**regions: int) -> Members:
    peers = tuple(sorted((Peer(member, region, "", region) for region, member in regions.items()), key=lambda peer: peer.id))
    return Members(voters=tuple(peer.id for peer in peers), peers=peers)


def test_region_is_added_and_a_recreated_one_replaces_itself() -> None:
    assert added(members(eu=1, us=2), "ap", 3) == members(eu=1, us=2, ap=3)
    assert added(members(eu=1, us=2, ap=3), "ap", 9) == members(eu=1, us=2, ap=9)
    with pytest.raises(RegionCommandError, match="a member already"):
        added(members(eu=1, us=2), "us", 2)


def test_any_region_but_the_last_can_be_removed() -> None:
    assert removed(members(eu=1, us=2, ap=3), "us") == members(eu=1, ap=3)
    with pytest.raises(RegionCommandError, match="not a member"):
        removed(members(eu=1, us=2), "ap")
    with pytest.raises(RegionCommandError, match="the only member"):
        removed(members(eu=1), "eu")
