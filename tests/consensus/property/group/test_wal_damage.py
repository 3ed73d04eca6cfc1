"""Corruption of any durable byte is detected, and arbitrary bytes never parse as records."""

from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from agent.consensus.replica.log import Recovered
from agent.consensus.wal.core import frame, records, snapshot
from agent.consensus.wal.core.disk import segment_sequence
from agent.consensus.wal.core.errors import REASONS, WalCorrupt
from agent.consensus.wal.core.recover import recover
from agent.consensus.wal.core.segment import SegmentReader
from tests.consensus.property.group.wal_model import GROUP, RandomWriter
from tests.harness.budget import examples


class Image:
    """A read-only, in-memory directory."""

    def __init__(self, files: dict[str, bytes]) -> None:
        self.files = files

    def names(self) -> list[str]:
        return sorted(self.files)

    def size(self, name: str) -> int:
        return len(self.files[name])

    def read(self, name: str, offset: int, size: int) -> bytes:
        return self.files[name][offset : offset + size]

    def run(self, op: object) -> None:
        raise AssertionError("recovery writes nothing")


def lived(seed: int, moves: int = 40) -> tuple[dict[str, bytes], Recovered]:
    life = RandomWriter(Random(seed))
    life.adopt(life.open(None))
    life.live(moves)
    return {name: life.disk.read(name) for name in life.disk.names()}, life.surely.expected()


@settings(max_examples=examples(300))
@example(seed=101, where=0.96875, change=1)
@example(seed=87, where=0.990984410896031, change=1)
@given(seed=st.integers(0, 400), where=st.floats(0, 1, exclude_max=True), change=st.integers(1, 255))
def test_any_corrupted_byte_is_detected(seed: int, where: float, change: int) -> None:
    files, before = lived(seed)
    at = int(where * sum(map(len, files.values())))
    for name in sorted(files):
        if at < len(files[name]):
            break
        at -= len(files[name])
    changed = bytearray(files[name])
    changed[at] ^= change
    image = Image({**files, name: bytes(changed)})
    try:
        found = recover(image, GROUP)
    except WalCorrupt as error:
        if error.reason not in REASONS:
            raise
        return
    assert found is not None
    if segment_sequence(name) is None:
        if name != max(file for file in files if segment_sequence(file) is None):
            assert found.recovered == before, "the newest snapshot is whole"
            return
        # Recovery uses the previous snapshot and a longer log with the same end. The commit index is learned again.
        hard, was = found.recovered.hard, before.hard
        assert found.bad_snapshots and (hard.term, hard.vote, hard.extra) == (was.term, was.vote, was.extra) and hard.commit <= was.commit
        assert found.recovered.entries[-1:] == before.entries[-1:] or found.recovered.entries[-1].index == before.snapshot.index
        return
    # In the preallocated zeros.
    assert found.recovered == before and at >= found.end


@pytest.mark.parametrize("seed", range(6))
def test_every_byte_of_the_last_segment_is_checked(seed: int) -> None:
    files, before = lived(seed, 14)
    name = max(name for name in files if segment_sequence(name) is not None)
    whole = recover(Image(files), GROUP)
    assert whole is not None and whole.recovered == before
    refused = 0
    for at in range(whole.end):
        changed = bytearray(files[name])
        changed[at] ^= 1 << (at % 8)
        with pytest.raises(WalCorrupt):
            recover(Image({**files, name: bytes(changed)}), GROUP)
        refused += 1
    assert refused > 100


@settings(max_examples=examples(200))
@given(seed=st.integers(0, 400), cut=st.integers(0, 4000))
def test_truncated_segment_is_a_torn_tail_or_rejected(seed: int, cut: int) -> None:
    """Without the preallocated zeros, truncation looks like a torn write, but only in the last file."""
    files, _ = lived(seed)
    segments = [name for name in sorted(files) if segment_sequence(name) is not None]
    for name in segments:
        shorter = files[name][: max(len(files[name]) - cut, 0)]
        try:
            found = recover(Image({**files, name: shorter}), GROUP)
        except WalCorrupt:
            continue
        whole = recover(Image(files), GROUP)
        assert found is not None and whole is not None
        if name != segments[-1]:
            assert found.recovered == whole.recovered, "only zeros were cut off"


@given(st.binary(max_size=3000), st.integers(0, 2**32 - 1))
def test_arbitrary_bytes_are_not_a_record(data: bytes, salt: int) -> None:
    for offset in range(0, len(data), 8):
        assert frame.decode(data, offset, salt) is None
    frame.find_later(data, 0, salt)
    if data:
        frame.is_torn(data, 0, salt)
    with pytest.raises(WalCorrupt):
        SegmentReader("x", data, last=True)


@given(st.integers(-1, 16), st.binary(max_size=200))
def test_invalid_payload_raises_the_expected_error(kind: int, payload: bytes) -> None:
    try:
        record = records.decode(kind, payload)
    except ValueError:
        return
    assert records.encode(record)


@given(st.binary(max_size=300), st.binary(max_size=60))
def test_arbitrary_snapshot_file_is_read_or_rejected(before: bytes, foot: bytes) -> None:
    for data in (before, before + snapshot.MARK, before + len(before).to_bytes(8, "little") + snapshot.MARK, before + foot):
        name = f"{1:016x}-{1:016x}.snap"
        assert snapshot.verify(Image({name: data}), name).meta is None


@given(
    payload=st.one_of(
        st.binary(max_size=2000),
        st.integers(0, 3000).map(bytes),
        st.binary(min_size=1, max_size=40).map(lambda data: data + bytes(700) + data),
    ),
    slot=st.integers(0, 300),
    salt=st.integers(0, 2**32 - 1),
    previous=st.integers(0, 2**32 - 1),
)
def test_record_is_position_bound_and_has_no_zero_sector(payload: bytes, slot: int, salt: int, previous: int) -> None:
    offset = slot * 8
    raw, crc = frame.encode(2, payload, offset, previous, 0, salt)
    assert len(raw) == frame.frame_bytes(len(payload)) and len(raw) % 8 == 0
    data = bytes(offset) + raw
    read = frame.decode(data, offset, salt)
    assert read is not None and (read.payload, read.crc, read.previous, read.end) == (payload, crc, previous, len(data))
    assert frame.decode(bytes(8) + data, offset + 8, salt) is None
    assert frame.decode(data, offset, salt ^ 1) is None
    at = offset
    while at < len(data):
        border = min(frame.sector_end(at), len(data))
        assert sum(octet != 0 for octet in data[at:border]) > 1
        at = border


@given(payload=st.binary(min_size=1, max_size=3000), slot=st.integers(0, 200), kept=st.sets(st.integers(0, 12)), end=st.integers(8, 4000))
def test_crashed_write_is_torn_or_intact_never_corrupt(payload: bytes, slot: int, kept: set[int], end: int) -> None:
    """Any subset of sectors, or a prefix of at least 8 bytes, except one that lacks only the last byte."""
    offset = slot * 8
    data, _ = frame.encode(2, payload, offset, 1, 0, 9)
    whole = bytes(offset) + data
    sectors = bytearray(whole)
    for number in range(offset // 512, len(whole) // 512 + 1):
        if number - offset // 512 not in kept:
            sectors[max(number * 512, offset) : (number + 1) * 512] = bytes(len(sectors[max(number * 512, offset) : (number + 1) * 512]))
    part = whole[: offset + (end if end < len(data) - 1 else len(data))]
    for left in (bytes(sectors), part, part + bytes(5000)):
        at_end = not left[offset:].strip(b"\0")
        assert at_end or frame.decode(left, offset, 9) is not None or frame.is_torn(left, offset, 9)
