"""The snapshot file format: raw state machine bytes, so offsets match, followed by a trailer.

    file    = bytes trailer size:64 mark:64
    trailer = a record (`frame.py`) of kind SNAPSHOT, at the next multiple of 8

The file is written under a temporary name, synced and renamed, and the directory is synced. An incomplete file under its final name
is therefore corrupt.
"""

import hashlib
from typing import Final

from msgspec import Struct

from agent.consensus.replica.log import SnapshotMeta
from agent.consensus.wal.core import frame, records
from agent.consensus.wal.core.disk import Disk, snapshot_place
from agent.consensus.wal.core.records import FORMAT, SNAPSHOT, SnapshotEnd

MARK: Final = b"PFSNAP\x01\n"
FOOTER_BYTES: Final = 16
PIECE_BYTES: Final = 1 << 20
TRAILER_BYTES_MAX: Final = 16 << 20


class Verdict(Struct, frozen=True):
    """The result of checking a snapshot file. If it is unusable, `meta` is None and `why` gives the reason."""

    name: str
    meta: SnapshotMeta | None
    group: str = ""
    why: str = ""


def trailer(group: str, meta: SnapshotMeta) -> bytes:
    """Return the bytes that follow the snapshot data in the file."""
    start = meta.size + -meta.size % frame.ALIGNMENT
    record, _ = frame.encode(SNAPSHOT, records.encode(SnapshotEnd(FORMAT, group, meta)), start, 0, 0, 0)
    return bytes(start - meta.size) + record + meta.size.to_bytes(8, "little") + MARK


def read_trailer(disk: Disk, name: str) -> Verdict:
    """Read and validate the trailer without reading the snapshot data."""
    size = disk.size(name)
    foot = disk.read(name, max(size - FOOTER_BYTES, 0), FOOTER_BYTES)
    if len(foot) < FOOTER_BYTES or foot[8:] != MARK:
        return Verdict(name, None, why="the end of the file is not that of a snapshot")
    length = int.from_bytes(foot[:8], "little")
    start = length + -length % frame.ALIGNMENT
    if not 0 < size - FOOTER_BYTES - start <= TRAILER_BYTES_MAX:
        return Verdict(name, None, why=f"{size} bytes do not fit a snapshot of {length}")
    read = _decode_at(disk.read(name, start, size - FOOTER_BYTES - start), start)
    if read is None:
        return Verdict(name, None, why="the trailer's checksum is wrong")
    try:
        end = records.decode(SNAPSHOT, read)
    except ValueError as error:
        return Verdict(name, None, why=f"the trailer cannot be read: {error}")
    assert isinstance(end, SnapshotEnd)
    meta = end.meta
    if end.format != FORMAT or meta.size != length or snapshot_place(name) != (meta.index, meta.term):
        return Verdict(name, None, end.group, f"the trailer is of format {end.format}, index {meta.index}, term {meta.term}")
    return Verdict(name, meta, end.group)


def verify(disk: Disk, name: str) -> Verdict:
    """Like `read_trailer`, but also read the whole file to verify its digest."""
    verdict = read_trailer(disk, name)
    if verdict.meta is None:
        return verdict
    if not verdict.meta.size:
        return verdict
    digest = hashlib.sha256()
    for offset in range(0, verdict.meta.size, PIECE_BYTES):
        digest.update(disk.read(name, offset, min(PIECE_BYTES, verdict.meta.size - offset)))
    if digest.digest() != verdict.meta.digest:
        return Verdict(name, None, verdict.group, f"the digest is {digest.hexdigest()[:16]}…, not {verdict.meta.digest.hex()[:16]}…")
    return verdict


def _decode_at(data: bytes, offset: int) -> bytes | None:
    """Decode a record that was read on its own from file offset `offset`."""
    # `decode` seeds the CRC with salt XOR offset, so pass the real offset as the salt.
    read = frame.decode(data, 0, offset)
    return None if read is None or read.end != len(data) else read.payload
