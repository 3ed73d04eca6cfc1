"""A webhook's progress in one collection and partition. It is a replicated document, with one field for each replica that can send."""

from collections.abc import Callable, Container
from functools import cache
from itertools import count
from typing import Final

import msgspec
from msgspec import Struct

from agent.core.clocks.vector import merge
from agent.documents import id_scans
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry, EntryId, Kind
from agent.documents.keys import DocumentKey, range_below
from agent.documents.replica import Replica
from agent.documents.replication.core.partitions import partition_of
from agent.documents.stored_names import DocumentPrefix, InternalCollection

COLLECTION: Final = InternalCollection.WEBHOOKS
LAPSED_S: Final = 180.0
"""A replica that has not renewed its record for this long no longer has the webhook."""
FORGET_AFTER_S: Final = 86_400.0
_FEED: Final = (
    "SELECT revision, id, version, stored FROM $documents WHERE {scope} AND collection = ? AND revision > 0 AND revision > ? "
    "ORDER BY revision LIMIT ?"
)


class Progress(Struct, frozen=True):
    done: dict[str, int]
    """Each document has been delivered in a state with all its changes in this vector. It holds on all replicas.

    The union of two such vectors promises less: nobody may have sent the state that merges both sides.
    """
    revision: int
    """The replica's own change feed has nothing left to deliver up to here."""
    time: float
    epoch: int = 0
    """Rises when an operator has everything sent again. Progress from an earlier epoch does not count."""


@cache
def record_key(webhook: str, collection: str, partition: int) -> DocumentKey:
    """An ID in that partition, which no subject can own."""
    candidates = (f"{DocumentPrefix.INTERNAL}{number}" for number in count())
    prefix = next(candidate for candidate in candidates if partition_of(candidate) == partition)
    return DocumentKey(COLLECTION, f"{prefix}/{webhook}/{collection}")


def read(document: Document) -> dict[str, Progress]:
    """Each replica's latest record, by replica ID."""
    records = {}
    for name, field in document.root.children.items():
        latest = max(field.entries(Kind.REGISTER), key=Entry.order)
        records[name] = msgspec.json.decode(latest.value, type=Progress)
    epoch = epoch_of(records)
    for name, record in records.items():
        if record.epoch != epoch:
            records[name] = Progress({}, 0, record.time, epoch)
    return records


def epoch_of(records: dict[str, Progress]) -> int:
    return max((record.epoch for record in records.values()), default=0)


def delivered_by_webhook(replica: Replica, collection: str, configured: Container[str] | None = None) -> dict[str, dict[str, int]]:
    """Return the changes of this partition that each webhook has sent.

    With `configured`, any other webhook counts only while some replica renews its record.
    """
    prefix = record_key("", collection, replica.partition).id.partition("/")[0]
    names = [name for name in id_scans.between(replica, COLLECTION, *range_below(prefix)) if name.endswith(f"/{collection}")]
    now = replica.store.environment.wall_time()
    by_webhook = {}
    for name in names:
        webhook = name.removeprefix(f"{prefix}/").removesuffix(f"/{collection}")
        age_max_s = FORGET_AFTER_S if configured is None or webhook in configured else LAPSED_S
        records = read(replica.document(DocumentKey(COLLECTION, name))).values()
        if current := [record.done for record in records if record.time > now - age_max_s]:
            by_webhook[webhook] = merge(*current)
    return by_webhook


def delivered_entries(replica: Replica, collection: str) -> Callable[[EntryId], bool]:
    """Return a test of whether every webhook has sent an entry of this partition."""
    by_webhook = delivered_by_webhook(replica, collection).values()

    def is_delivered(entry_id: EntryId) -> bool:
        origin, sequence, _ = entry_id
        return all(sequence <= done.get(origin, 0) for done in by_webhook)

    return is_delivered


def write(editor: Editor, replica: str, progress: Progress) -> None:
    records = read(editor.document)
    if progress.epoch < epoch_of(records):
        return
    for other, earlier in records.items():
        if earlier.time < progress.time - FORGET_AFTER_S:
            editor.remove((other,))
    editor.set((replica,), progress)


def read_feed(replica: Replica, collection: str, after: int, limit: int) -> list[tuple[int, str, bytes, float]]:
    """The next changed documents: revision, ID, version, and the time of the change if that is stored."""
    return replica.query(_FEED, collection, after, limit)
