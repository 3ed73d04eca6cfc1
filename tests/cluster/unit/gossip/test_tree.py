"""The broadcast tree reaches every member exactly once, for any names."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from agent.cluster.gossip.invalidation import children


def told(names: list[str], origin: str, fanout: int) -> list[str]:
    """Walk the tree from the origin and return the notified members in order."""
    heard = [origin]
    for name in heard:
        below = children(name, origin, [other for other in names if other != name], fanout)
        assert below is not None and len(below) <= fanout
        heard.extend(below)
        assert len(heard) <= len(names)
    return heard


@given(st.sets(st.text(max_size=4), min_size=1, max_size=60), st.integers(1, 5), st.randoms())
def test_every_member_is_notified_once(members: set[str], fanout: int, chance: Random) -> None:
    names = sorted(members)
    assert sorted(told(names, chance.choice(names), fanout)) == names


def test_nearest_members_are_notified_first() -> None:
    assert told(list("abcdefg"), "c", 2) == ["c", "d", "e", "f", "g", "a", "b"]


def test_without_its_origin_there_is_no_tree() -> None:
    assert children("a", "gone", ["b", "c"], 4) is None
    assert children("a", "a", [], 4) == []
