"""The client's version tracking for monotonic reads."""

import pytest

from agent.cache.objects.core import version as versions
from agent.cache.objects.core.version import Version
from pilotfish.versions import SEEN_MAX, Seen, rank


@pytest.mark.parametrize("origin", ["web-7", "a@b", "ä+=%"])
def test_version_order_matches_the_agent(origin: str) -> None:
    made = [
        Version((("eu", 5), ("us", 9)), origin),
        Version((("eu", 9),), origin + "x"),
        Version((("", 1),), origin),
    ]
    assert [rank(versions.text(version)) for version in made] == [version.rank for version in made]
    assert rank("nonsense") == rank("") == (0, b"")


def test_newest_versions_of_recent_objects_are_kept() -> None:
    seen = Seen()
    seen.note("n", b"k", "eu=5@a")
    seen.note("n", b"k", "eu=4@b")
    assert seen.of("n", b"k") == "eu=5@a" and seen.of("m", b"k") == ""
    for number in range(SEEN_MAX - 1):
        seen.note("n", b"%d" % number, "eu=1@a")
    seen.note("n", b"k", "eu=6@a")
    seen.note("n", b"another", "eu=1@a")
    assert seen.of("n", b"k") == "eu=6@a" and seen.of("n", b"0") == ""
