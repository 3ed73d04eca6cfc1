"""The msgpack payloads of WAL records."""

from typing import Final

from msgspec import DecodeError, Struct, ValidationError
from msgspec.msgpack import Decoder, Encoder

from agent.consensus.replica.log import Entry, HardState, SnapshotMeta

HEAD: Final = 1
BATCH: Final = 2
MARK: Final = 3
SNAPSHOT: Final = 4
"""The trailer of a snapshot file (`snapshot.py`)."""
FORMAT: Final = 1
"""Format version. Logs of any other version are refused."""


class EntryPosition(Struct, frozen=True, gc=False, array_like=True):
    """An entry's index and term."""

    index: int = 0
    term: int = 0


class Head(Struct, frozen=True, gc=False, array_like=True):
    """A segment's first record, which carries enough state for earlier segments to be deleted.

    `previous` is the preceding record's `crc`. `hard` and `last` are the hard state and last entry at that point.
    """

    format: int
    group: str
    me: int
    sequence: int
    previous: int
    hard: HardState
    last: EntryPosition


class Batch(Struct, frozen=True, gc=False, array_like=True):
    """A stored `Persist`. A `hard` of None means unchanged, and `entries` replace existing ones from their first index on."""

    hard: HardState | None
    entries: tuple[Entry, ...]


class SnapshotEnd(Struct, frozen=True, gc=False, array_like=True):
    """The trailer of a snapshot file, with its group and metadata."""

    format: int
    group: str
    meta: SnapshotMeta


_encode = Encoder().encode
_head = Decoder(Head)
_batch = Decoder(Batch)
_place = Decoder(EntryPosition)
_snapshot = Decoder(SnapshotEnd)

Record = Head | Batch | EntryPosition | SnapshotEnd
DECODERS: Final[dict[int, Decoder[Head] | Decoder[Batch] | Decoder[EntryPosition] | Decoder[SnapshotEnd]]] = {
    HEAD: _head,
    BATCH: _batch,
    MARK: _place,
    SNAPSHOT: _snapshot,
}


def encode(record: Record) -> bytes:
    """A record's payload."""
    return _encode(record)


def decode(kind: int, payload: bytes) -> Record:
    """Decode a payload. Raises ValueError if it is not a record of this kind."""
    decoder = DECODERS.get(kind)
    if decoder is None:
        raise ValueError(f"kind {kind}")
    try:
        return decoder.decode(payload)
    except (DecodeError, ValidationError, UnicodeDecodeError, RecursionError) as error:
        raise ValueError(str(error)) from error
