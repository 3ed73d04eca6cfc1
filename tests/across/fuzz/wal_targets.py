"""Fuzz targets for WAL files: arbitrary bytes recover to a repeatable state or raise `WalCorrupt`."""

from collections.abc import Callable
from random import Random
from typing import Final

from agent.consensus.replica.log import HardState
from agent.consensus.wal.core import frame, records
from agent.consensus.wal.core.disk import segment_name
from agent.consensus.wal.core.errors import REASONS, WalCorrupt
from agent.consensus.wal.core.log import WalConfig
from agent.consensus.wal.core.opening import open_log
from agent.consensus.wal.core.records import FORMAT, HEAD, EntryPosition, Head
from agent.consensus.wal.core.recover import recover
from tests.simulators.disk import SimDisk
from tests.simulators.folder import SimFolder

GROUP: Final = "blue"
FIRST: Final = frame.encode(HEAD, records.encode(Head(FORMAT, GROUP, 5, 1, 0, HardState(), EntryPosition())), 0, 0, 0, 0)


def wal_segment(data: bytes) -> None:
    """Recovery gives the same state again after the directory is repaired."""
    disk = SimDisk(Random(1))
    disk.write(segment_name(1), 0, data)
    disk.fsync(segment_name(1))
    disk.fsync_folder()
    folder = SimFolder(disk)
    try:
        found = recover(folder, GROUP)
    except WalCorrupt as error:
        assert error.reason in REASONS, error.reason  # noqa: PT017 (a refusal is an answer here)
        return
    assert found is not None
    opened = open_log(folder, GROUP, lambda: 6, WalConfig(fill_bytes=512))
    assert (opened.me, opened.recovered) == (found.me, found.recovered)
    disk.crash()
    again = recover(folder, GROUP)
    assert again is not None and again.recovered == found.recovered and again.cut_bytes == 0


def wal_records(data: bytes) -> None:
    """Wrap payloads (kind byte, two-byte length) in records with valid checksums."""
    raw, crc = FIRST
    salt = crc
    while data:
        kind, length, payload = data[0] & frame.KINDS_MAX, int.from_bytes(data[1:3], "big"), data[3:]
        data = payload[length:]
        record, crc = frame.encode(kind, payload[:length], len(raw), crc, 0, salt)
        raw += record
    wal_segment(raw)


WAL_TARGETS: Final[dict[str, Callable[[bytes], None]]] = {"wal_segment": wal_segment, "wal_records": wal_records}
