"""Copies from before a purge are rejected."""

from hypothesis import given
from hypothesis import strategies as st

from agent.cache.http.purge_watermarks import PurgeWatermarks

URL = b"u:web.test/a"
NAMES = [b"s:web", b"h:web.test", URL, b"t:blue"]


def test_purge_covers_earlier_requests():
    for raise_floor in (
        lambda floors: floors.raise_to(URL, 100),
        lambda floors: floors.raise_to(b"t:blue", 100),
        lambda floors: floors.raise_prefix(b"u:web.test/", 100),
        lambda floors: floors.raise_all(100),
    ):
        floors = PurgeWatermarks()
        raise_floor(floors)
        assert floors.invalidates(99, NAMES, URL)
        assert floors.invalidates(100, NAMES, URL)
        assert not floors.invalidates(101, NAMES, URL)
    floors.raise_prefix(b"u:web.test/b", 200)
    floors.raise_to(b"u:web.test/ab", 200)
    assert not floors.invalidates(101, NAMES, URL)


def test_older_purge_does_not_lower_the_watermark():
    floors = PurgeWatermarks()
    floors.raise_to(URL, 100)
    floors.raise_to(URL, 50)
    assert floors.invalidates(90, NAMES, URL)


@given(st.lists(st.tuples(st.integers(0, 9), st.integers(1, 100)), max_size=40), st.integers(0, 9), st.integers(1, 101))
def test_a_full_table_forgets_no_purge(purges, name, asked):
    small = PurgeWatermarks(4)
    for number, at in purges:
        small.raise_to(b"u:%d" % number, at)
    assert len(small) <= 5
    if any(number == name and asked <= at for number, at in purges):
        assert small.invalidates(asked, [b"u:%d" % name], b"u:%d" % name)
