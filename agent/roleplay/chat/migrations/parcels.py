"""Copies entries from the first layout to their spread documents. These functions run on the storage thread.

A copy keeps its stamp, so it merges with whatever has been written or deleted at the target since. The target records which entries it
has received, so a parcel that is repeated or delayed changes nothing.
"""

from collections.abc import Iterator
from functools import cache, partial
from typing import Final

from msgspec import Struct
from msgspec.json import Decoder, encode
from msgspec.structs import replace

from agent.core.clocks.hybrid import physical_ms
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Change, Entry, EntryId, Kind
from agent.documents.interface.changes import delivered_entries
from agent.documents.interface.jobs import Replica, Write
from agent.documents.interface.service import NotOwnerError
from agent.documents.interface.subjects import erasure_state
from agent.documents.keys import DocumentKey, persona_subject
from agent.documents.replication.core.partitions import REPLICA_ID_LENGTH
from agent.documents.replication.core.roster import KnownReplica
from agent.documents.stored_names import MarkerPath
from agent.roleplay.chat.conversations.conversation_model import as_announced
from agent.roleplay.chat.indexes import memory_model
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.layout import record_layout
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.personas.ownership import indexing_conversation, share_of_namesake
from agent.roleplay.chat.personas.routing import user_in

ROUND_ENTRIES: Final = 500
ROUND_BYTES: Final = 1024 * 1024
SAME_ERASURE_S: Final = 120.0
"""The partitions record one erasure at slightly different times."""
_decode_received = Decoder(list[EntryId]).decode


class Parcel(Struct, frozen=True, array_like=True):
    source: str
    target: str
    entries: list[Entry]
    """With their IDs at the source."""
    superseded: list[EntryId] = []
    """Further entries to drop there."""
    erasures: dict[str, float] = {}
    """When the source's partition last erased each subject concerned."""

    @property
    def partition(self) -> int:
        """That of its target."""
        return DocumentKey(COLLECTION, self.target).partition

    def owners_of(self, entry: Entry) -> set[str]:
        """The subjects whose erasure removes the entry."""
        conversation = ids.conversation_name(DocumentKey(COLLECTION, self.target))
        persona = ids.parse(self.target).persona
        return {entry.subject, persona, persona_subject(persona), user_in(conversation)} - {""}


def misplaced(key: DocumentKey, document: Document) -> Iterator[Parcel]:
    """What a document of the first layout holds that belongs elsewhere."""
    persona, section, name = ids.parse(key.id)
    if section == ids.CONVERSATIONS and name and document.entries:
        yield Parcel(key.id, ids.spread(key.id, name).id, list(document.entries.values()))
    elif section == ids.MEMORIES and name:
        for stored in memory_model.read(key, document)[:1]:
            if stored.memory.user:
                entries = [entry for entry in (stored.entry, stored.embedding) if entry is not None]
                superseded = [entry.id for entry in document.root.walk() if entry not in entries]
                yield Parcel(key.id, ids.spread(key.id, stored.memory.user).id, entries, superseded)
    elif key.id == persona:
        relationships = document.field((ids.RELATIONSHIPS,)).children
        for user, scores in relationships.items():
            shares = [_as_moved_share(entry) for entry in scores.walk()]
            yield Parcel(key.id, ids.relationship_key(persona, user).id, shares)


def _as_moved_share(entry: Entry) -> Entry:
    """A replica that has not learned of the move may still write at the source.

    Its share then either continues one that has moved and replaces it, or has started again with a later `since` and adds to it.
    """
    return replace(entry, key=f"{entry.key}@{entry.since}") if entry.kind == Kind.COUNTER else entry


def pack(replica: Replica, sources: list[DocumentKey], others: list[KnownReplica]) -> list[Parcel]:
    """A bounded part of what these documents hold that belongs elsewhere."""
    parcels: list[Parcel] = []
    count = size = 0
    for key in sources:
        for parcel in misplaced(key, replica.document(key)):
            taken = []
            for entry in sorted(parcel.entries, key=lambda entry: entry.id):
                taken.append(entry)
                count += 1
                size += entry.size()
                if ids.conversation_name(key) and (count >= ROUND_ENTRIES or size >= ROUND_BYTES):
                    break  # only a conversation can be moved in pieces
            parcels.append(replace(parcel, entries=taken))
            if count >= ROUND_ENTRIES or size >= ROUND_BYTES:
                return _labelled(replica, parcels, others)
    return _labelled(replica, parcels, others)


def _erasable_by(parcel: Parcel, entry: Entry, users_only: set[str]) -> set[str]:
    """The subjects whose erasures cover the entry. Those in `users_only` have spared a persona with their name."""
    subjects = set(parcel.owners_of(entry))
    for user in subjects & users_only:
        share = share_of_namesake(user, DocumentKey(COLLECTION, parcel.target))
        if share is not None and not share.includes(user, entry.subject):
            subjects.remove(user)
    return subjects


def _labelled(replica: Replica, parcels: list[Parcel], others: list[KnownReplica]) -> list[Parcel]:
    """Add what the target must know about erasures and webhooks. Raises NotOwnerError if the move must be tried again."""
    if not parcels:
        return []
    is_delivered = delivered_entries(replica, COLLECTION)
    state_of = cache(partial(erasure_state, replica, others=others))
    labelled = []
    for parcel in parcels:
        subjects = (subject for entry in parcel.entries for subject in parcel.owners_of(entry))
        erasures = {subject: state_of(subject).requested_at for subject in subjects}
        if any(erasures.values()) and not replica.is_settled(DocumentKey(COLLECTION, parcel.source)):
            raise NotOwnerError  # another replica's removals may be waiting
        if not replica.erasing.keys().isdisjoint(erasures):
            raise NotOwnerError  # the erasure may have passed the target already
        users_only = {subject for subject in erasures if state_of(subject).user_only}
        entries = []
        superseded = list(parcel.superseded)
        for entry in parcel.entries:
            writer = entry.id[0][:REPLICA_ID_LENGTH]
            if any(writer in state_of(subject).waiting_for for subject in _erasable_by(parcel, entry, users_only)):
                superseded.append(entry.id)  # its writer will erase it at the source, and would not find the copy
            elif entry.kind == Kind.LOG and is_delivered(entry.id):
                entries.append(as_announced(entry))
            else:
                entries.append(entry)
        labelled.append(Parcel(parcel.source, parcel.target, entries, superseded, erasures))
    return labelled


def _copy(parcel: Parcel, erased_at: dict[str, float], users_only: set[str], editor: Editor) -> None:
    """Copy the entries that the target has not received, unless their owner has been erased since they were written."""
    markers = editor.document.markers(MarkerPath.MOVED_ENTRIES)
    received = [entry_id for marker in markers for entry_id in _decode_received(marker.value)]
    latest = {entry_id[0]: entry_id for entry_id in sorted(received)}  # by origin
    for entry in parcel.entries:
        origin = entry.id[0]
        if origin not in latest or entry.id > latest[origin]:
            latest[origin] = entry.id
            written_at = physical_ms(entry.stamp) / 1000
            if not any(written_at <= erased_at[subject] for subject in _erasable_by(parcel, entry, users_only) & erased_at.keys()):
                editor.copy(entry)
    editor.drop(markers)
    editor.mark(MarkerPath.MOVED_ENTRIES, encode(list(latest.values())))


def install(replica: Replica, parcel: Parcel) -> Change:
    """Write the entries that the target lacks, except those that an erasure has overtaken on their way."""
    missed = {}
    users_only = set()
    for subject, at_source in parcel.erasures.items():
        here = erasure_state(replica, subject)
        if here.requested_at > at_source + SAME_ERASURE_S:
            missed[subject] = max(here.requested_at, here.done_at)
        if here.user_only:
            users_only.add(subject)
    key = DocumentKey(COLLECTION, parcel.target)
    edit = indexing_conversation(key, partial(_copy, parcel, missed, users_only), marks_story=False)
    return replica.write(key, Write(edit, unlimited=True, guard=record_layout))


def drop(replica: Replica, parcels: list[Parcel]) -> Change:
    """Remove the installed entries from their sources."""
    by_source: dict[str, list[EntryId]] = {}
    for parcel in parcels:
        dropped = by_source.setdefault(parcel.source, [])
        dropped.extend(parcel.superseded)
        dropped.extend(entry.id for entry in parcel.entries)

    def remove(entry_ids: list[EntryId], editor: Editor) -> None:
        editor.document.entries_below(())  # needs all events
        entries = editor.document.entries
        editor.drop([entries[entry_id] for entry_id in entry_ids if entry_id in entries])

    record_layout(replica)
    changes = []
    for source, moved in by_source.items():
        key = DocumentKey(COLLECTION, source)
        changes.append(replica.write(key, Write(partial(remove, moved))))
    return changes[-1]
