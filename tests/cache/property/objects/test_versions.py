"""Object versions: write histories, ordering laws and arbitrary bytes."""

import contextlib
import functools
import itertools
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from agent.cache.objects.core import version as versions
from agent.cache.objects.core.version import REGIONS_MAX, Version, VersionError
from tests.harness.objects.versions import AFTER, BEFORE, CONCURRENT, SAME, compare, descends, join, wins

NAMES = st.text(st.characters(exclude_categories=("Cs",)), max_size=8)
ORIGINS = NAMES.filter(bool)
STAMPS = st.integers(1, (1 << 64) - 1)
ANY = st.builds(lambda stamps, origin: Version(stamps.items(), origin), st.dictionaries(NAMES, STAMPS, min_size=1, max_size=5), ORIGINS)

REGIONS = ("eu", "us", "ap")


@st.composite
def histories(draw: st.DrawFn) -> list[tuple[Version, frozenset[int]]]:
    """Versions from agents in three regions, each with its true causal history, itself included.

    A write follows nothing, one earlier version, or the join of two. Clocks are arbitrary, but an agent's timestamps for a key increase.
    """
    made: list[tuple[Version, frozenset[int]]] = []
    last: dict[str, int] = {}
    for number in range(draw(st.integers(2, 9))):
        region = draw(st.sampled_from(REGIONS))
        origin = region + draw(st.sampled_from("12"))
        stamp = max(draw(st.integers(1, 12)), last.get(origin, 0) + 1)
        seen = draw(st.lists(st.sampled_from(made), max_size=2)) if made else []
        if seen:
            write = versions.succeed(join(seen[0][0], seen[-1][0]), region, stamp, origin)
        else:
            write = versions.first(region, stamp, origin)
        last[origin] = write.newest
        made.append((write, frozenset({number}).union(*(truth for _, truth in seen))))
        if draw(st.booleans()):
            other, truth = draw(st.sampled_from(made))
            made.append((join(other, write), truth | made[-1][1]))
    return made


@given(st.lists(ANY, min_size=3, max_size=3))
def test_causality_is_a_partial_order(three: list[Version]) -> None:
    a, b, c = three
    assert compare(a, a) == SAME
    mirrored = {BEFORE: AFTER, AFTER: BEFORE, SAME: SAME, CONCURRENT: CONCURRENT}
    assert compare(b, a) == mirrored[compare(a, b)]
    if descends(a, b) and descends(b, c):
        assert descends(a, c)


@given(st.lists(ANY, min_size=3, max_size=3))
def test_rank_is_a_total_order(three: list[Version]) -> None:
    a, b, c = three
    assert wins(a, b) + wins(b, a) == (a.rank != b.rank)
    assert versions.covers(a, b) == (not wins(b, a))
    if wins(a, b) and wins(b, c):
        assert wins(a, c)


@given(histories())
def test_rank_respects_causality(made: list[tuple[Version, frozenset[int]]]) -> None:
    for (a, seen_by_a), (b, seen_by_b) in itertools.permutations(made, 2):
        if seen_by_a >= seen_by_b:
            assert versions.covers(a, b) and descends(a, b)


@given(histories(), st.randoms(use_true_random=False))
def test_same_writes_converge(made: list[tuple[Version, frozenset[int]]], random: Random) -> None:
    heard = [version for version, _ in made]
    one = functools.reduce(join, heard)
    random.shuffle(heard)
    assert functools.reduce(join, heard, heard[-1]) == one
    assert all(descends(one, version) and versions.covers(one, version) for version in heard)


@given(ANY, ANY)
def test_join_covers_both_and_keeps_the_winner(a: Version, b: Version) -> None:
    joined = join(a, b)
    assert joined == join(joined, a) == join(joined, b)
    assert descends(joined, a) and descends(joined, b)
    assert joined.newest == max(a.newest, b.newest)
    if a.rank != b.rank:
        assert joined.origin == (a if wins(a, b) else b).origin


@given(ANY, st.sampled_from(REGIONS), st.integers(1, 1 << 63))
def test_a_write_ranks_above_all_that_its_writer_has_seen(seen: Version, region: str, stamp: int) -> None:
    if seen.newest == (1 << 64) - 1:
        with pytest.raises(VersionError):
            versions.succeed(seen, region, stamp, "writer")
        return
    write = versions.succeed(seen, region, stamp, "writer")
    assert compare(write, seen) == AFTER and wins(write, seen)


@given(ANY, st.binary(max_size=4), st.binary(max_size=4))
def test_version_round_trips_as_bytes_and_text(version: Version, before: bytes, after: bytes) -> None:
    data = versions.encode(version)
    assert versions.decode(before + data + after, len(before)) == (version, len(before) + len(data))
    written = versions.text(version)
    assert versions.parse(written) == version
    assert written.isascii() and written.isprintable() and not set(written) & set(' ",\\')


@given(ANY, ANY)
def test_first_eight_bytes_sort_by_timestamp(a: Version, b: Version) -> None:
    assert (versions.encode(a)[:8] < versions.encode(b)[:8]) == (a.newest < b.newest)


@given(st.binary(max_size=64))
@example(b"")
@example(b"\0" * 10)
def test_arbitrary_bytes_decode_or_raise_version_error(octets: bytes) -> None:
    try:
        version, end = versions.decode(octets)
    except VersionError:
        return
    assert versions.encode(version) == octets[:end]


@given(ANY, st.data())
def test_corrupted_version_differs_or_is_rejected(version: Version, data: st.DataObject) -> None:
    payload = bytearray(versions.encode(version))
    payload[data.draw(st.integers(0, len(payload) - 1))] ^= data.draw(st.integers(1, 255))
    with contextlib.suppress(VersionError):
        assert versions.decode(bytes(payload))[0] != version


@given(st.text(max_size=40))
@example("eu=1")
@example("eu=1@")
@example("eu=0x1@a")
@example("eu=1+eu=2@a")
@example("us=1+eu=2@a")
@example("%ff=1@a")
@example("eu=" + "f" * 5000 + "@a")
def test_any_text_is_a_version_or_a_version_error(written: str) -> None:
    with contextlib.suppress(VersionError):
        assert versions.text(versions.parse(written)) == written


@pytest.mark.parametrize(
    ("stamps", "origin"),
    [
        ((), "a"),
        ((("eu", 0),), "a"),
        ((("eu", 1 << 64),), "a"),
        ((("eu", 1),), ""),
        ((("eu", 1),), "a" * 65),
        ((("e" * 65, 1),), "a"),
        ((("eu", 1), ("eu", 2)), "a"),
        ((("\ud800", 1),), "a"),
        ((("eu", 1),), "\ud800"),
        (tuple((f"r{n}", 1) for n in range(REGIONS_MAX + 1)), "a"),
    ],
)
def test_unencodable_version_is_rejected(stamps: tuple[tuple[str, int], ...], origin: str) -> None:
    with pytest.raises(VersionError):
        Version(stamps, origin)
