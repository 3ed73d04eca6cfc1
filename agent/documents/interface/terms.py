"""The statements with which an application keeps an index of its own in the table of terms. All calls block."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Final, Protocol, TypeVar

from agent.documents.crdt.entries import EntryId
from agent.documents.damage import readable_version
from agent.documents.engine import backfill
from agent.documents.id_scans import Rows
from agent.documents.indexes.definitions import CollectionIndex
from agent.documents.keys import DocumentKey
from agent.documents.replica import Replica
from agent.documents.storage.batches import Term, name_hash
from agent.documents.storage.database import Row

BATCH_VALUES: Final = 256
_RANGE: Final = (
    "SELECT key, document, data FROM $terms WHERE name = ? AND {scope} AND key <= ? AND (key, document) > (?, ?) "
    "ORDER BY key, document LIMIT ?"
)
_FIRST: Final = "SELECT * FROM (SELECT {0}, key, document FROM $terms WHERE name = ? AND {{scope}} ORDER BY key {1} LIMIT ?) AS first{0}"
_COUNT_ENTRIES: Final = (
    "SELECT count(*) FROM $entries WHERE {scope} AND collection = ? AND document = ? AND origin = ? AND sequence BETWEEN ? AND ? "
    "AND (sequence > ? OR item >= ?) AND (sequence < ? OR item <= ?)"
)
_ENTRIES_AFTER: Final = (
    "SELECT data FROM $entries WHERE {scope} AND collection = ? AND document = ? AND (origin, sequence, item) > (?, ?, ?) "
    "ORDER BY origin, sequence, item LIMIT ?"
)

_ENTRIES_BETWEEN: Final = (
    "SELECT origin, sequence, item, data FROM $entries WHERE {scope} AND collection = ? AND document = ? "
    "AND (origin, sequence, item) > (?, ?, ?) AND origin < ? ORDER BY origin, sequence, item LIMIT ?"
)
_ENTRY_IDS: Final = (
    "SELECT origin, sequence, item FROM $entries WHERE {scope} AND collection = ? AND document = ? AND origin = ? "
    "AND sequence BETWEEN ? AND ?"
)


def _batches[T](values: list[T]) -> list[list[T]]:
    return [values[start : start + BATCH_VALUES] for start in range(0, len(values), BATCH_VALUES)]


def _placeholders(values: Sequence[object]) -> str:
    return ", ".join("?" * len(values))


def read(rows: Rows, names: list[int], keys: list[bytes]) -> list[Row]:
    """The name, key and data of the terms that have one of these names and one of these keys."""
    found: list[Row] = []
    for some in _batches(names):
        condition = f"name IN ({_placeholders(some)}) AND key IN ({_placeholders(keys)})"
        found += rows.query(f"SELECT name, key, data FROM $terms WHERE {condition} AND {{scope}}", *some, *keys)
    return found


def pages_with_prefix(rows: Rows, name: int, prefix: bytes, page_rows: int) -> Iterator[list[Row]]:
    """The key, document and data of a name's terms whose keys start with the prefix, in order. No page is empty."""
    after = (prefix, "")
    while page := rows.query(_RANGE, name, prefix + b"\xff" * 32, *after, page_rows):
        yield page
        if len(page) < page_rows:
            return
        after = page[-1][:2]


def page_of_names(rows: Rows, names: list[int], after: tuple[int, bytes] | None, limit: int) -> tuple[list[Row], tuple[int, bytes] | None]:
    """The name, key and data of some terms of ascending names, and the `after` of the next page if there is one. It skips empty keys."""
    select = "SELECT name, key, data FROM $terms WHERE {scope} AND %s AND key > ? ORDER BY name, key LIMIT ?"
    name, key = after or (names[0], b"")
    some = [name] if key else names[bisect_left(names, name) :][:BATCH_VALUES]
    page = rows.query(select % f"name IN ({_placeholders(some)})", *some, key, limit)
    if len(page) == limit:
        return page, (page[-1][0], bytes(page[-1][1]))
    following = bisect_right(names, some[-1])
    return page, (names[following], b"") if following < len(names) else None


def data_of(rows: Rows, key: DocumentKey, name: int) -> list[bytes]:
    """Of one document's terms with this name."""
    select = "SELECT data FROM $terms WHERE document = ? AND collection = ? AND name + 0 = ? AND {scope}"
    return [data for (data,) in rows.query(select, key.id, key.collection, name)]


def first_of_each(rows: Rows, names: list[int], limit: int, *, descending: bool) -> list[Row]:
    """The index into `names`, key and document of each name's first terms."""
    selects = [_FIRST.format(index, "DESC" if descending else "ASC") for index in range(len(names))]
    parameters = [value for name in names for value in (name, limit)]
    return rows.query(" UNION ALL ".join(selects), *parameters)


def count(rows: Rows, name: int) -> int:
    return int(rows.query("SELECT count(*) FROM $terms WHERE name = ? AND {scope}", name)[0][0])


def exchange(replica: Replica, key: DocumentKey, dropped_names: Iterable[int], added: Iterable[Term]) -> None:
    """Change some of a document's terms, in a write batch. The dropped names must be that document's alone."""
    for names in _batches(list(dropped_names)):
        replica.execute(f"DELETE FROM $terms WHERE name IN ({_placeholders(names)}) AND {{scope}}", *names)
    for some in _batches(list(added)):
        values = [value for term in some for value in (replica.partition, *key, *term)]
        replica.execute("INSERT INTO $terms VALUES " + ", ".join(["(?, ?, ?, ?, ?, ?)"] * len(some)), *values)


def remove(replica: Replica, key: DocumentKey, name: int, keys: list[bytes]) -> None:
    """Remove a document's terms with this name and one of these keys, in a write batch."""
    for some in _batches(keys):
        condition = f"name = ? AND key IN ({_placeholders(some)}) AND document = ?"
        replica.execute(f"DELETE FROM $terms WHERE {condition} AND {{scope}}", name, *some, key.id)


# -- the indexed documents


def ids_with_prefixes(rows: Rows, collection: str, prefixes: list[str]) -> list[str]:
    """The IDs that start with one of the prefixes, including those of deleted documents."""
    select = "SELECT id FROM $documents WHERE {scope} AND collection = ? AND id >= ? AND id < ?"
    parameters = [value for prefix in prefixes for value in (collection, prefix, prefix + "\U0010ffff")]
    return [name for (name,) in rows.query(" UNION ALL ".join([select] * len(prefixes)), *parameters)]


def versions(rows: Rows, collection: str, document_ids: list[str]) -> dict[str, dict[str, int]]:
    """`Replica.version` of those that are stored, by ID, without loading them."""
    found: list[Row] = []
    for some in _batches(document_ids):
        statement = f"SELECT id, version FROM $documents WHERE {{scope}} AND collection = ? AND id IN ({_placeholders(some)})"
        found += rows.query(statement, collection, *some)
    return {document_id: readable_version(version) or {} for document_id, version in found}


def entries_after(rows: Rows, key: DocumentKey, after: EntryId, limit: int) -> list[bytes]:
    """A document's encoded entries, in the order of their IDs."""
    return [data for (data,) in rows.query(_ENTRIES_AFTER, *key, *after, limit)]


def entries_beyond(rows: Rows, key: DocumentKey, last_entries: list[EntryId], limit: int) -> list[bytes]:
    """A document's encoded entries, except those up to the last one given for their origin. Both lists are in the order of the IDs."""
    ends = [origin for origin, _, _ in last_entries] + ["\U0010ffff"]
    selects = [f"SELECT * FROM ({_ENTRIES_BETWEEN}) AS range{index}" for index in range(len(ends))]
    parameters = [value for after, end in zip([("", 0, 0), *last_entries], ends, strict=True) for value in (*key, *after, end, limit)]
    return [data for *_, data in sorted(rows.query(" UNION ALL ".join(selects), *parameters))[:limit]]


def existing_entries(rows: Rows, key: DocumentKey, entry_ids: list[EntryId]) -> set[EntryId]:
    """Those that the document still has, and maybe others between them."""
    found: set[EntryId] = set()
    for origin, same_origin in groupby(sorted(entry_ids), itemgetter(0)):
        sequences = [sequence for _, sequence, _ in same_origin]
        found.update(map(tuple, rows.query(_ENTRY_IDS, *key, origin, sequences[0], sequences[-1])))
    return found


def count_entries(rows: Rows, key: DocumentKey, first: EntryId, last: EntryId) -> int:
    """Both ends are included, and must have the same origin."""
    origin, first_sequence, first_item = first
    _, last_sequence, last_item = last
    bounds = (first_sequence, last_sequence, first_sequence, first_item, last_sequence, last_item)
    return int(rows.query(_COUNT_ENTRIES, *key, origin, *bounds)[0][0])
