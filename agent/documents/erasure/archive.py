"""Keeps the partitions' copies of an old erasure record in one compressed row. All calls block.

The archive is local to a database server, and loses nothing. A partition reads its copy from there, sends it in snapshots, and stores it as
a document again when it changes. Other replicas therefore cannot tell, whatever their version. Partition 0 keeps its documents, from which
the erasures are listed. Each owner writes a row for its own partitions, in the table of index terms.
"""

import zlib
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import groupby
from typing import Final

from msgspec import DecodeError, Raw, Struct
from msgspec.msgpack import Decoder, encode
from msgspec.structs import replace

from agent.core.clocks.vector import Vector, descends
from agent.documents.damage import DAMAGE
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES, decode_entry, decode_version
from agent.documents.storage.batches import name_hash
from agent.documents.storage.database import Row
from agent.documents.stored_names import IndexName

Query = Callable[..., list[Row]]
OnDamage = Callable[[DocumentKey, Exception], None]
NAME: Final = name_hash(IndexName.ARCHIVED_ERASURES)
PAGE_ROWS: Final = 128
DELETE_ROWS: Final = 2000
_TIME_BYTES: Final = 8
_OF_SUBJECT: Final = "FROM @partition_terms WHERE document = ? AND name + 0 = ?"
_PAGE: Final = "SELECT key, document, data FROM @partition_terms WHERE name = ? AND (key, document) > (?, ?) ORDER BY key, document LIMIT ?"


class Copy(Struct, frozen=True, array_like=True):
    """One partition's record. Field order is the storage format."""

    partition: int
    revision: int
    version: dict[str, int]
    entries: list[Raw]


class _Packed(Struct, frozen=True, array_like=True):
    """A row's data, in two compressed parts. Field order is the storage format."""

    versions: bytes
    """By partition. A snapshot reads these of every row, and the much larger copies only if the peer lacks them."""
    copies: bytes


_decode_packed = Decoder(_Packed).decode
_decode_versions = Decoder(dict[int, Raw]).decode
_decode_copies = Decoder(list[Copy]).decode


def _pack(copies: list[Copy]) -> bytes:
    versions = encode({copy.partition: copy.version for copy in copies})
    return encode(_Packed(zlib.compress(versions), zlib.compress(encode(copies))))


def unpack(data: bytes) -> list[Copy]:
    return _decode_copies(zlib.decompress(_decode_packed(data).copies))


def _has_unseen_copy(data: bytes, partition: int, seen: Vector) -> bool:
    versions = _decode_versions(zlib.decompress(_decode_packed(data).versions))
    return partition in versions and not descends(seen, decode_version(versions[partition]))


def add(
    query: Query,
    execute: Callable[..., None],
    subject: str,
    copies: list[Copy],
    changed_at: float,
    owned: Collection[int],
) -> None:
    """Store copies in one row, which absorbs the subject's rows that hold only `owned` partitions."""
    drop_damaged(query, execute, subject)
    absorbed: list[Copy] = []
    for time, data in query(f"SELECT key, data {_OF_SUBJECT}", subject, NAME):
        earlier = unpack(data)
        if all(copy.partition in owned for copy in earlier):
            execute(f"DELETE {_OF_SUBJECT} AND data = ?", subject, NAME, data)
            absorbed += earlier
            changed_at = max(changed_at, int.from_bytes(time) / 1000)
    absorbed.sort(key=lambda copy: (copy.partition, copy.revision))
    newest = {copy.partition: copy for copy in absorbed + copies}
    insert(execute, [row_of(subject, list(newest.values()), changed_at)])


def row_of(subject: str, copies: list[Copy], changed_at: float) -> Row:
    return round(changed_at * 1000).to_bytes(_TIME_BYTES), subject, _pack(copies)


def insert(execute: Callable[..., None], rows: Iterable[Row]) -> None:
    for time, subject, data in rows:
        execute("INSERT INTO @partition_terms VALUES (-1, '', ?, ?, ?, ?)", subject, NAME, time, data)


def delete_some(query: Query, execute: Callable[..., None]) -> bool:
    """Delete the oldest rows. Returns whether there were any."""
    times = query("SELECT key FROM @partition_terms WHERE name = ? ORDER BY key LIMIT ?", NAME, DELETE_ROWS)
    if times:
        execute("DELETE FROM @partition_terms WHERE name = ? AND key <= ?", NAME, *times[-1])
    return bool(times)


def may_concern(row: Row, lineage: str, since: float) -> bool:
    """Whether a row names a store, or has changed since a time. Raises one of `DAMAGE`."""
    time, _, data = row
    packed = _decode_packed(data)
    zlib.decompress(packed.versions)
    return lineage.encode() in zlib.decompress(packed.copies) or int.from_bytes(time) / 1000 >= since


def copies_of_documents(query: Query, partitions: Iterable[int], subject: str) -> tuple[list[Copy], float]:
    """Read the partitions' records that are still documents, and the time of their last change. Raises one of `DAMAGE`."""
    records = records_of(partitions)
    select = f"SELECT part, revision, version, stored FROM @partition_documents WHERE {records} AND id = ? ORDER BY part"
    rows = query(select, subject)
    copies = {part: Copy(part, revision, decode_version(version), []) for part, revision, version, _ in rows}
    for part, data in query(f"SELECT part, data FROM @partition_entries WHERE {records} AND document = ?", subject):
        decode_entry(data)
        if part not in copies:
            raise DecodeError("an entry has no document")
        copies[part].entries.append(Raw(data))
    return list(copies.values()), max((stored for *_, stored in rows), default=0.0)


def records_of(partitions: Iterable[int]) -> str:
    """Return the SQL condition for these partitions' records."""
    return f"part IN ({', '.join(map(str, partitions))}) AND collection = '{ERASURES}'"


def drop_damaged(query: Query, execute: Callable[..., None], subject: str) -> None:
    """Delete a subject's rows that cannot be decoded."""
    for (data,) in query(f"SELECT data {_OF_SUBJECT}", subject, NAME):
        try:
            check(data)
        except DAMAGE:
            execute(f"DELETE {_OF_SUBJECT} AND data = ?", subject, NAME, data)


def check(data: bytes) -> None:
    """Raise one of `DAMAGE` unless both parts of a row match their checksums."""
    packed = _decode_packed(data)
    zlib.decompress(packed.versions)
    zlib.decompress(packed.copies)


def find(query: Query, partition: int, subject: str) -> Copy | None:
    """The partition's copy. It is outdated if the partition also has a document."""
    return _newest((data for (data,) in query(f"SELECT data {_OF_SUBJECT}", subject, NAME)), partition)


def _newest(rows: Iterable[bytes], partition: int) -> Copy | None:
    copies = (copy for data in rows for copy in unpack(data) if copy.partition == partition)
    return max(copies, key=lambda copy: copy.revision, default=None)


def latest(query: Query, count: int) -> list[tuple[str, float]]:
    """The subjects whose records changed last, each with that time."""
    rows = query("SELECT document, key FROM @partition_terms WHERE name = ? ORDER BY key DESC LIMIT ?", NAME, count)
    return [(subject, int.from_bytes(time) / 1000) for subject, time in rows]


def row_pages(query: Query) -> Iterator[list[Row]]:
    """Read the whole archive. Each row has a time, a subject and the data."""
    after: Row = b"", ""
    while rows := query(_PAGE, NAME, *after, PAGE_ROWS):
        after = rows[-1][:2]
        yield rows


def pages(
    query: Query,
    partition: int,
    seen: Vector | None = None,
    on_damage: OnDamage = lambda key, error: None,
) -> Iterator[dict[str, Copy]]:
    """By subject, the partition's records that are only in the archive, except those that `seen` covers.

    Each appears once, and a page may be empty. Damaged ones are left out.
    """
    listed: set[str] = set()
    for rows in row_pages(query) if partition else ():
        unseen = set()
        for _, subject, data in rows:
            try:
                if not seen or _has_unseen_copy(data, partition, seen):
                    unseen.add(subject)
            except DAMAGE as error:
                on_damage(DocumentKey(ERASURES, subject), error)
        subjects = sorted(unseen - listed)
        listed.update(subjects)
        yield current_copies(query, partition, subjects, on_damage) if subjects else {}


def current_copies(query: Query, partition: int, subjects: list[str], on_damage: OnDamage) -> dict[str, Copy]:
    """Return those of the subjects' records that the partition has only in the archive."""
    among = ", ".join("?" * len(subjects))
    documents = query(
        f"SELECT id FROM @partition_documents WHERE part = ? AND collection = ? AND id IN ({among})", partition, ERASURES, *subjects
    )
    rows = query(f"SELECT document, data FROM @partition_terms WHERE document IN ({among}) AND name + 0 = ?", *subjects, NAME)
    current = {}
    for subject, group in groupby(sorted(rows), lambda row: row[0]):
        try:
            copy = _newest((data for _, data in group), partition)
        except DAMAGE as error:
            on_damage(DocumentKey(ERASURES, subject), error)
            continue
        if copy is not None and (subject,) not in documents:
            own_entries = [entry.copy() for entry in copy.entries]  # a view would keep all partitions' copies in memory
            current[subject] = replace(copy, entries=own_entries)
    return current
