"""Object records round-trip, and arbitrary bytes decode or raise RecordError."""

import contextlib
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.cache.objects.core import record as records
from agent.cache.objects.core.record import JSON, MSGPACK, NEGATIVE, TAGS_MAX, TIME_MS_MAX, TOMBSTONE, ZSTD, Record, RecordError
from agent.cache.objects.core.version import first

NAMES = st.text(st.characters(exclude_categories=("Cs",)), max_size=12)
VERSIONS = st.builds(first, NAMES, st.integers(1, (1 << 64) - 1), NAMES.filter(bool))


@st.composite
def any_record(draw: st.DrawFn) -> Record:
    flags = draw(st.sampled_from((0, JSON, MSGPACK, ZSTD, JSON | ZSTD, TOMBSTONE, NEGATIVE)))
    fresh = draw(st.integers(0, TIME_MS_MAX))
    return Record(
        draw(VERSIONS),
        b"" if flags & (TOMBSTONE | NEGATIVE) else draw(st.binary(max_size=64)),
        draw(st.integers(0, TIME_MS_MAX)),
        fresh,
        draw(st.integers(fresh, TIME_MS_MAX)),
        flags,
        tuple(draw(st.lists(st.binary(min_size=1, max_size=128), max_size=4))),
        draw(st.sampled_from(("", "generic", "user_profile"))),
        draw(NAMES),
        draw(st.integers(0, (1 << 32) - 1)),
    )


@given(any_record())
def test_record_round_trips(record: Record) -> None:
    data = records.encode(record)
    found = records.decode(data)
    for name in Record.__slots__:
        assert getattr(found, name) == getattr(record, name), name
    assert records.encode(found) == data
    assert records.version_of(data) == record.version


@given(any_record(), st.data())
def test_corrupted_record_decodes_or_is_rejected(record: Record, data: st.DataObject) -> None:
    payload = bytearray(records.encode(record))
    at = data.draw(st.integers(0, len(payload) - 1))
    if data.draw(st.booleans()):
        payload[at] ^= data.draw(st.integers(1, 255))
    else:
        del payload[at:]
    with contextlib.suppress(RecordError):
        assert records.encode(records.decode(bytes(payload))) == payload
    with contextlib.suppress(RecordError):
        records.version_of(bytes(payload))


@given(st.binary(max_size=200).map(lambda rest: b"\xd0\x01\x00\x00" + rest) | st.binary(max_size=64))
def test_arbitrary_bytes_decode_or_are_rejected(octets: bytes) -> None:
    with contextlib.suppress(RecordError):
        assert records.encode(records.decode(octets)) == octets


def test_unencodable_record_is_rejected() -> None:
    version = first("eu", 1, "a")
    for bad in (
        Record(version, b"", 0, 2, 1),
        Record(version, b"", TIME_MS_MAX + 1, 0, 0),
        Record(version, b"", 0, 0, 0, tags=(b"t",) * (TAGS_MAX + 1)),
        Record(version, b"", 0, 0, 0, tags=(b"",)),
        Record(version, b"", 0, 0, 0, affinity="x" * 256),
    ):
        with pytest.raises(RecordError):
            records.encode(bad)


def test_compression_is_used_only_when_smaller() -> None:
    version = first("eu", 1, "a")
    text = Record(version, b"a" * 1000, 0, 0, 0, JSON)
    small = records.packed(text, 100, zlib.compress)
    assert small.flags == JSON | ZSTD and len(small.payload) < 100
    assert records.unpacked(small, zlib.decompress) == text
    assert records.packed(text, 1000, zlib.compress) is text
    assert records.packed(text, 0, zlib.compress) is text
    noise = Record(version, bytes(range(256)), 0, 0, 0)
    assert records.packed(noise, 10, zlib.compress) is noise

    def fails(data: bytes) -> bytes:
        raise ValueError("no")

    with pytest.raises(RecordError):
        records.unpacked(small, fails)
