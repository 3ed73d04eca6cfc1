"""Copies from before a purge are rejected."""

from hypothesis import given
from hypothesis import strategies as st

from agent.core.peer_cache.purge_watermarks import PurgeWatermarks

URL = b"u:web.test/a"
NAMES = [b"s:web", b"h:web.test", URL, b"t:blue"]


def test_purge_covers_earlier_requests():
    for raise_floor in (
        lambda floors: floors.raise_to(URL, 10.0),
        lambda floors: floors.raise_to(b"t:blue", 10.0),
        lambda floors: floors.raise_prefix(b"u:web.test/", 10.0),
        lambda floors: floors.raise_all(10.0),
    ):
        floors = PurgeWatermarks()
        raise_floor(floors)
        assert floors.invalidates(9.9, NAMES, URL)
        assert floors.invalidates(10.0, NAMES, URL)
        assert not floors.invalidates(10.1, NAMES, URL)
    floors.raise_prefix(b"u:web.test/b", 20.0)
    floors.raise_to(b"u:web.test/ab", 20.0)
    assert not floors.invalidates(10.1, NAMES, URL)


def test_older_purge_does_not_lower_the_watermark():
    floors = PurgeWatermarks()
    floors.raise_to(URL, 10.0)
    floors.raise_to(URL, 5.0)
    assert floors.invalidates(9.0, NAMES, URL)


@given(st.lists(st.tuples(st.integers(0, 9), st.floats(1.0, 100.0)), max_size=40), st.integers(0, 9), st.floats(0.5, 101.0))
def test_a_full_table_forgets_no_purge(purges, name, asked):
    small = PurgeWatermarks(4)
    for number, at in purges:
        small.raise_to(b"u:%d" % number, at)
    assert len(small) <= 5
    if any(number == name and asked <= at for number, at in purges):
        assert small.invalidates(asked, [b"u:%d" % name], b"u:%d" % name)
