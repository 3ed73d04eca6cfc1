"""Finds documents by their IDs, subjects or revisions. All calls block, on the storage thread or on a scanner's."""

from typing import Final, Protocol

from agent.documents.keys import FIRST_PUBLIC
from agent.documents.storage.database import Row

_LOWEST: Final = chr(1)
"""Appended to an ID, it gives the next possible one."""
_NEXT: Final = "SELECT id FROM $documents WHERE {scope} AND collection = ? AND id >= %s ORDER BY id LIMIT 1"
_SLASH: Final = "POSITION(substr(name, SKIPPED + 1), '/')"
_SEGMENT: Final = f"substr(name, 1, SKIPPED + {_SLASH} - 1)"
_FOLLOWING: Final = f"CASE WHEN {_SLASH} > 0 THEN {_SEGMENT} || '0' ELSE name || ? END"  # "0" follows "/"
_HAS_PREFIX: Final = "substr(name, 1, SKIPPED) = ?"
_SEGMENTS: Final = (
    f"WITH RECURSIVE firsts (name) AS (SELECT ({_NEXT % '?'}) UNION SELECT ({_NEXT % _FOLLOWING}) FROM firsts WHERE {_HAS_PREFIX}) "
    f"SELECT id FROM (SELECT {_SEGMENT} AS segment FROM firsts WHERE {_HAS_PREFIX} AND {_SLASH} > 0) AS segments CROSS JOIN "
)
"""A skip scan: it visits each segment's first document, and none of its others."""
_BELOW: Final = "$documents WHERE {scope} AND collection = ? AND id >= segment || ? AND id < segment || ?"
_BY_ENGINE: Final = {
    "sqlite": _SEGMENTS.replace("POSITION", "instr") + _BELOW,
    # OFFSET fixes the join order. Without current statistics, the planner would compare every document with every segment.
    "postgres": _SEGMENTS.replace("POSITION", "strpos") + f"LATERAL (SELECT id FROM {_BELOW} ORDER BY id OFFSET 0) AS below",
}
_CHANGED: Final = (
    "SELECT revision, id FROM $documents WHERE {scope} AND collection = ? AND revision > 0 AND revision > ? "
    "AND id || '' >= ? AND id LIKE ? ORDER BY revision LIMIT ?"
)


class Rows(Protocol):
    """A replica, or a scanner's reader."""

    def query(self, statement: str, *parameters: object) -> list[Row]: ...


def between(source: Rows, collection: str, first: str, end: str) -> list[str]:
    """The IDs from `first` and before `end`."""
    rows = source.query("SELECT id FROM $documents WHERE {scope} AND collection = ? AND id >= ? AND id < ?", collection, first, end)
    return [name for (name,) in rows]


def has_stored(source: Rows, collection: str, name: str) -> bool:
    """Whether the document has a row, which a deleted one keeps."""
    return bool(between(source, collection, name, name + _LOWEST))


def following(source: Rows, collection: str, after: str, limit: int) -> list[str]:
    """The next IDs in their order."""
    rows = source.query(
        "SELECT id FROM $documents WHERE {scope} AND collection = ? AND id > ? ORDER BY id LIMIT ?", collection, after, limit
    )
    return [name for (name,) in rows]


def below_each_segment(source: Rows, engine: str, collection: str, first: str, end: str, *, prefix: str = "") -> list[str]:
    """The IDs whose rest, after `prefix` and any one segment, is from `first` and before `end`. Without a prefix, only unspread ones."""
    statement = _BY_ENGINE[engine].replace("SKIPPED", str(len(prefix)))
    rows = source.query(statement, collection, prefix or FIRST_PUBLIC, collection, _LOWEST, prefix, prefix, collection, first, end)
    return [name for (name,) in rows]


def with_marker(source: Rows, subject: str) -> list[str]:
    """The IDs of the documents that have a marker with this internal subject."""
    return [name for (name,) in source.query("SELECT document FROM $entries WHERE {scope} AND subject = ?", subject)]


def changed(source: Rows, collection: str, after: int, limit: int, *, first: str = "", containing: str = "") -> list[tuple[int, str]]:
    """The revisions and IDs of the next documents that have changed. `containing` must not be users' text."""
    return source.query(_CHANGED, collection, after, first, f"%{containing}%", limit)


def changed_after(source: Rows, collection: str, revision: int) -> list[str]:
    select = "SELECT id FROM $documents WHERE {scope} AND collection = ? AND revision > 0 AND revision > ?"
    return [name for (name,) in source.query(select, collection, revision)]


def count_changed(source: Rows, collection: str, after: int) -> int:
    select = "SELECT count(*) FROM $documents WHERE {scope} AND collection = ? AND revision > 0 AND revision > ?"
    ((count,),) = source.query(select, collection, after)
    return int(count)
