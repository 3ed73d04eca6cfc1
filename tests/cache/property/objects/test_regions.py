"""The cross-region stream: readers detect every entry missed through trimming or loss."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from agent.cache.objects.core import region_stream
from agent.cache.objects.core.invalidation import Invalidation
from agent.cache.objects.core.region_stream import StreamCursor
from agent.cache.objects.core.version import VersionError, first

ACTS = st.lists(st.sampled_from(["add", "add", "read", "trim", "wipe", "restart", "forget"]), max_size=40)


@given(ACTS, st.integers(1, 4))
def test_missed_entries_are_reported_as_a_gap(acts: list[str], count: int) -> None:
    stream: list[region_stream.Entry] = []
    reader, number = StreamCursor(), 0
    unread: set[bytes] = set()
    """Added, neither read nor announced as a gap."""

    def add() -> bytes:
        nonlocal number
        number += 1
        stream.append((b"%d-0" % number, ()))
        return stream[-1][0]

    for act in [*acts, *["read"] * 60]:
        if act == "add":
            unread.add(add())
        elif act == "trim":
            del stream[:-2]
        elif act == "wipe":
            stream.clear()
        elif act == "restart":
            reader = StreamCursor(reader.place)
        elif act == "forget":
            reader = StreamCursor()
        else:
            begin = 0
            if reader.place:
                begin = next((at for at, (name, _) in enumerate(stream) if int(name[:-2]) >= int(reader.place[:-2])), len(stream))
            answer = stream[begin : begin + count + 1]
            gap, new = reader.take(answer)
            if gap:
                first_new = int(answer[0][0][:-2]) if answer else number + 1
                unread -= {name for name in unread if int(name[:-2]) < first_new}
            for name, _ in new:
                unread.discard(name)
            if not reader.place:
                reader.place = add()
    assert not unread


@given(st.text(st.characters(exclude_categories=("Cs",)), max_size=8), st.binary(max_size=20))
def test_entry_round_trips(region: str, key: bytes) -> None:
    heard_of, word = region_stream.decode_entry(region_stream.fields(region, Invalidation("n", key, first(region, 7, "a"))))
    assert word is not None
    assert (heard_of, word.namespace, word.key, word.version) == (region, "n", key, first(region, 7, "a"))
    assert region_stream.decode_entry(region_stream.fields(region, None)) == (region, None)


@given(st.lists(st.sampled_from([b"r", b"k", b"h", b"v", b"object", b"objects", b"\xff"]) | st.binary(max_size=16), max_size=9))
@example([b"r"])
@example([b"r", b"\xff"])
@example([b"r", b"eu", b"k", b"object"])
def test_any_fields_are_an_entry_or_a_version_error(given_fields: list[bytes]) -> None:
    try:
        region, _ = region_stream.decode_entry(given_fields)
    except VersionError:
        return
    assert isinstance(region, str)


def test_reader_without_a_position_has_a_gap() -> None:
    reader = StreamCursor()
    assert reader.start == b"-" and reader.take([(b"1-0", ())]) == (True, [(b"1-0", ())])
    assert reader.start == b"1-0" and reader.take([(b"1-0", ()), (b"2-0", ())]) == (False, [(b"2-0", ())])
    assert reader.take([(b"5-0", ())]) == (True, [(b"5-0", ())]) and reader.gaps == 2
    with pytest.raises(VersionError):
        region_stream.decode_entry([])
