"""The on-disk record format and its integrity checks.

    record   = magic:16 check:16 word:32 previous:32 synced:32 crc:32 payload padding
    word     = kind:4 whitened:1 length:27

All integers little-endian. A record begins at a multiple of 8, and its padding (2 to 9 bytes, none of them zero) ends at one.

- `crc` is the CRC-32 of the first 16 bytes and the payload, seeded with the segment's salt and the record's offset, so misplaced or
  leftover records are invalid.
- `previous` is the preceding record's `crc`, forming a chain across segments.
- `check` covers only the length, so it can be trusted before reading the payload.
- `synced` is the segment's durable size at the time of writing. A bad record below a good record's `synced` is corruption; one above
  it may be a torn write (`segment.py`).
- Sector writes are atomic and nothing is overwritten, so an all-zero sector must mean unwritten. A payload with that many zeros is
  XORed with a fixed pattern (`whitened`).
"""

import zlib
from hashlib import shake_128
from typing import Final

from msgspec import Struct

SECTOR_BYTES: Final = 512
"""The unit of atomic disk writes. Larger sectors are multiples of it."""
MAGIC: Final = b"\xf1\x5e"
HEADER_BYTES: Final = 20
ALIGNMENT: Final = 8
PAYLOAD_BYTES_MAX: Final = 2**27 - 1
"""The maximum of the `length` field, 128 MiB. A batch of entries is a few MiB at most."""
KINDS_MAX: Final = 15
PADDINGS: Final = tuple(bytes((0xA5,)) * count for count in range(10))
WHITENED: Final = 1 << 27
ZEROS: Final = bytes(SECTOR_BYTES // 2 - 1)
"""A sector with at most one nonzero byte contains a run of zeros this long."""

_kept_pattern = b""


class Frame(Struct, frozen=True, gc=False):
    """A decoded record. `end` is the offset of the next one."""

    kind: int
    payload: bytes
    end: int
    previous: int
    synced: int
    crc: int


def frame_bytes(length: int) -> int:
    """Return the record size, including padding, for a payload of `length` bytes."""
    unpadded = HEADER_BYTES + length + 2
    return unpadded + -unpadded % ALIGNMENT


def encode(kind: int, payload: bytes, offset: int, previous: int, synced: int, salt: int) -> tuple[bytes, int]:
    """The record for this offset, and its `crc`. Raises ValueError for a payload above `PAYLOAD_BYTES_MAX`."""
    length = len(payload)
    if length > PAYLOAD_BYTES_MAX:
        raise ValueError(f"a record of {length} bytes, above {PAYLOAD_BYTES_MAX}")
    word = kind << 28 | length
    if ZEROS in payload:
        word |= WHITENED
        payload = whiten(payload)
    seed = salt ^ offset
    word_bytes = word.to_bytes(4, "little")
    head = b"".join(
        (
            MAGIC,
            (zlib.crc32(word_bytes, seed) & 0xFFFF).to_bytes(2, "little"),
            word_bytes,
            previous.to_bytes(4, "little"),
            synced.to_bytes(4, "little"),
        )
    )
    crc = zlib.crc32(payload, zlib.crc32(head, seed))
    padding = PADDINGS[frame_bytes(length) - HEADER_BYTES - length]
    return b"".join((head, crc.to_bytes(4, "little"), payload, padding)), crc


def whiten(payload: bytes) -> bytes:
    """XOR the payload with a pattern that has no runs of zeros. The operation is its own inverse."""
    length = len(payload)
    return (int.from_bytes(payload, "little") ^ int.from_bytes(_pattern(length), "little")).to_bytes(length, "little")


def _pattern(length: int) -> bytes:
    global _kept_pattern
    if len(_kept_pattern) < length:
        _kept_pattern = shake_128(b"pilotfish wal").digest(max(length, 1 << 16))
    return _kept_pattern[:length]


def length_at(data: bytes, offset: int, salt: int) -> int | None:
    """Return the size of the record at `offset`, including header and padding, or None if no record starts there."""
    if data[offset : offset + 2] != MAGIC or offset + 8 > len(data):
        return None
    word = data[offset + 4 : offset + 8]
    if zlib.crc32(word, salt ^ offset) & 0xFFFF != int.from_bytes(data[offset + 2 : offset + 4], "little"):
        return None
    return frame_bytes(int.from_bytes(word, "little") & (WHITENED - 1))


def decode(data: bytes, offset: int, salt: int) -> Frame | None:
    """Decode the record at `offset`. Return None if it is absent, incomplete or corrupt."""
    size = length_at(data, offset, salt)
    if size is None or offset + size > len(data):
        return None
    word = int.from_bytes(data[offset + 4 : offset + 8], "little")
    start = offset + HEADER_BYTES
    length = word & (WHITENED - 1)
    payload = data[start : start + length]
    crc = zlib.crc32(payload, zlib.crc32(data[offset : offset + 16], salt ^ offset))
    padding = data[start + length : offset + size]
    if crc != int.from_bytes(data[offset + 16 : start], "little") or padding != PADDINGS[len(padding)]:
        return None
    return Frame(
        kind=word >> 28,
        payload=whiten(payload) if word & WHITENED else payload,
        end=offset + size,
        previous=int.from_bytes(data[offset + 8 : offset + 12], "little"),
        synced=int.from_bytes(data[offset + 12 : offset + 16], "little"),
        crc=crc,
    )


def is_torn(data: bytes, offset: int, salt: int) -> bool:
    """Whether data that `decode` rejected could be a record torn by a crash.

    In a torn record, each sector is either intact or zeroed, or the file ends early, or zeros follow a prefix of at least 8 bytes.
    """
    first = data[offset : sector_end(offset)]
    if not first.strip(b"\0"):
        return True
    size = length_at(data, offset, salt)
    if size is None:
        # The first 8 bytes share a sector, so they are intact or all zero unless the file ends within them.
        return len(data) - offset < ALIGNMENT
    end = offset + size
    if end > len(data) or data[end - 2 : end] == b"\0\0":
        return True
    while offset < end:
        boundary = min(sector_end(offset), end)
        if not data[offset:boundary].strip(b"\0"):
            return True
        offset = boundary
    return False


def sector_end(offset: int) -> int:
    """Return the end of the sector that contains `offset`."""
    return offset - offset % SECTOR_BYTES + SECTOR_BYTES


def find_later(data: bytes, offset: int, salt: int) -> tuple[int, Frame] | None:
    """Return (position, record) for the first later valid record that proves `offset` was durable."""
    position = data.find(MAGIC, offset)
    while position >= 0:
        if position % ALIGNMENT == 0:
            frame = decode(data, position, salt)
            if frame is not None and offset < frame.synced <= position:
                return position, frame
        position = data.find(MAGIC, position + 1)
    return None
