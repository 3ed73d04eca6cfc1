"""Strips removed and overwritten values from the applied changes in the log. All calls block."""

from collections.abc import Iterator
from itertools import batched
from typing import Final

from msgspec.msgpack import encode
from msgspec.structs import replace

from agent.documents.crdt.entries import Change, Kind
from agent.documents.damage import DAMAGE
from agent.documents.erasure.ownership import extension_documents
from agent.documents.keys import range_below
from agent.documents.replica import ERASURES, SEVERAL_SUBJECTS, Replica, decode_change
from agent.documents.replication.core.partitions import partition_of
from agent.documents.storage.database import Row

GROUP_DOCUMENTS: Final = 32
GROUP_CHANGES: Final = 16
CHANGE_COST: Final = 8
FIND_COST: Final = 8
FIND_ROWS: Final = 1000
BYTES_PER_COST: Final = 1024
GROUP_BYTES: Final = 256 * 1024
_FIND: Final = "SELECT revision, length(data) FROM $changes WHERE {scope} AND "
_FIND_BY_DOCUMENT: Final = {"sqlite": _FIND.replace("{scope}", "+({scope})"), "postgres": _FIND}
"""The `+` makes SQLite use the index of documents. Otherwise it expects few rows in a partition, and reads its whole log."""
_FIND_IN_RANGE: Final = (
    "SELECT revision, length(data) FROM (SELECT * FROM $changes WHERE {scope} AND revision >= ? AND revision < ? LIMIT ?) AS c WHERE "
)
"""The inner limit keeps the engine from using the index of the condition."""
MENTIONS: Final = {"sqlite": "instr(data, ?) > 0", "postgres": "position(? IN data) > 0"}
"""By engine, the condition that a row's data contains some bytes."""
_ENTRIES_OF_CHANGE: Final = "FROM $entries WHERE {scope} AND collection = %s AND document = %s AND origin = %s AND sequence = %s"
_LIVE_COUNT: Final = "SELECT count(*) " + _ENTRIES_OF_CHANGE % ("c.collection", "c.document", "c.origin", "c.sequence")
_LIVE_ITEMS: Final = "SELECT item " + _ENTRIES_OF_CHANGE % ("?", "?", "?", "?")


def scrub_subject(replica: Replica, subject: str) -> Iterator[int]:
    """Yields the cost of each piece of work, as `removal` counts it."""
    done: set[int] = set()
    by_document = _FIND_BY_DOCUMENT[replica.database.engine]

    def scrub(select: str, condition: str, *parameters: object) -> Iterator[int]:
        for found in _find(replica, select, condition, parameters):
            yield FIND_COST + len(found) // GROUP_CHANGES
            yield from _scrub_changes(replica, [(position, size) for position, size in found if position not in done])
            done.update(position for position, _ in found)

    yield from scrub(_FIND, "subject = ?", subject)
    yield from scrub(_FIND, f"subject = ? AND {MENTIONS[replica.database.engine]}", SEVERAL_SUBJECTS, encode(subject))
    if replica.partition == partition_of(subject):
        yield from scrub(by_document, "(document = ? OR (document >= ? AND document < ?))", subject, *range_below(subject))
    names = [key.id for key in extension_documents(replica, subject)]
    yield len(names) // GROUP_CHANGES
    for group in batched(names, GROUP_DOCUMENTS, strict=False):
        yield from scrub(by_document, f"document IN ({', '.join('?' * len(group))})", *group)


def _find(replica: Replica, select: str, condition: str, parameters: tuple[object, ...]) -> Iterator[list[Row]]:
    """The positions and sizes of the changes that meet a condition. No index orders them, so if they are many, it walks the log."""
    found = replica.query(f"{select}{condition} LIMIT ?", *parameters, FIND_ROWS)
    if len(found) < FIND_ROWS:
        yield found
        return
    ((first,),) = replica.query("SELECT min(revision) FROM $changes WHERE {scope}")
    for start in range(first, replica.log_end + 1, FIND_ROWS):
        yield replica.query(_FIND_IN_RANGE + condition, start, start + FIND_ROWS, FIND_ROWS, *parameters)


def scrub_document(replica: Replica, name: str) -> None:
    select = _FIND_BY_DOCUMENT[replica.database.engine] + "document = ?"
    for _ in _scrub_changes(replica, replica.query(select, name)):
        pass


def _scrub_changes(replica: Replica, found: list[Row]) -> Iterator[int]:
    for positions in _groups(found):
        among = ", ".join("?" * len(positions))
        select = f"SELECT revision, data, ({_LIVE_COUNT}) FROM $changes AS c WHERE {{scope}} AND revision IN ({among})"
        cost = 0
        for position, data, live_count in replica.query(select, *positions):
            try:
                _scrub_change(replica, position, decode_change(data), live_count)
            except DAMAGE:
                replica.execute("DELETE FROM $changes WHERE {scope} AND revision = ?", position)
            cost += CHANGE_COST + len(data) // BYTES_PER_COST
        yield cost


def _groups(found: list[Row]) -> Iterator[list[int]]:
    """The different log positions, in groups of a bounded size."""
    group: list[int] = []
    group_bytes = 0
    for position, size in dict.fromkeys(found):
        group.append(position)
        group_bytes += size
        if len(group) == GROUP_CHANGES or group_bytes > GROUP_BYTES:
            yield group
            group = []
            group_bytes = 0
    if group:
        yield group


def _scrub_change(replica: Replica, position: int, change: Change, live_count: int) -> None:
    """Rewrite an applied change without the entries that its document no longer holds."""
    is_applied = change.sequence <= replica.clock(change.collection).seen.get(change.origin, 0)
    if change.collection == ERASURES or live_count >= len(change.adds) or not is_applied:
        return
    rows = []
    if live_count:
        rows = replica.query(_LIVE_ITEMS, change.collection, change.document, change.origin, change.sequence)
    live = {(change.origin, change.sequence, item) for (item,) in rows}
    adds = [entry for entry in change.adds if entry.id in live or entry.kind == Kind.TOMBSTONE]
    if len(adds) < len(change.adds):
        replica.rewrite_change(position, encode(replace(change, adds=adds, effects=[])))
