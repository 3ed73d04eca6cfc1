"""Brings the index rows of earlier releases up to date, as the index of `personas` is rebuilt."""

from typing import Final

from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Change, Entry, EntryId
from agent.documents.crdt.partial import Selection
from agent.documents.interface import terms
from agent.documents.interface.jobs import Replica
from agent.documents.interface.scans import id_scans
from agent.documents.keys import DocumentKey
from agent.documents.search import words
from agent.documents.stored_names import MarkerPath
from agent.documents.text_index.log_index import decode_manifest, manifest_name
from agent.roleplay.chat.indexes.persona_index import PersonaIndex, Removal
from agent.roleplay.chat.migrations.first_layout import is_vacated
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION

_HIDDEN_USERS: Final = "000"
"""Version 0.4 took the markers of users whose names start with this for expired tombstones, and removed them from the index."""


def drop_former(replica: Replica, key: DocumentKey) -> bool:
    """Remove a conversation's search index of an earlier `words.VERSION`. Returns whether there was one."""
    manifests = terms.read(replica, [manifest_name(key, version) for version in range(1, words.VERSION)], [b""])
    for name, _, data in manifests:
        terms.exchange(replica, key, [name, *(segment.name for segment in decode_manifest(data).segments)], ())
    return bool(manifests)


def restore_marker(replica: Replica, key: DocumentKey) -> None:
    """Put a conversation that version 0.4 may have hidden from its user back into the index of subjects."""
    if ids.conversation_name(key).startswith(_HIDDEN_USERS):
        replica.store.prefetch([key], Selection())
        for marker in replica.inspect(key, lambda document: document.markers(MarkerPath.CHAT_OWNER)):
            replica.index_subject(key, marker.id, marker.subject)


def hidden_conversations(replica: Replica, user: str) -> list[str]:
    """The IDs among which are those of the user's conversations whose markers have yet to be restored."""
    partition = ids.home_partition(user)
    if not user.startswith(_HIDDEN_USERS) or replica.partition != partition:
        return []
    state = replica.index_states().get(COLLECTION)
    if state is None or state.revision is None:
        return []
    return id_scans.between(replica, COLLECTION, *ids.range_below(ids.PREFIXES[partition].removesuffix("/")))


class MigratingIndex(PersonaIndex):
    """Also drops the search indexes of earlier releases, and ranks no conversation in its former place."""

    def on_update(
        self, replica: Replica, key: DocumentKey, document: Document, added: list[Entry], removed: list[EntryId], change: Change | None
    ) -> None:
        if not is_vacated(key):
            super().on_update(replica, key, document, added, removed, change)

    def drop_removed(self, replica: Replica, key: DocumentKey, removal: Removal, change: Change | None) -> None:
        drop_former(replica, key)
        super().drop_removed(replica, key, removal, change)

    def repair(self, replica: Replica, key: DocumentKey) -> None:
        had_index = bool(ids.conversation_name(key)) and drop_former(replica, key)
        if is_vacated(key):
            return
        if had_index:
            self.awaiting_rebuild.append(key)
        restore_marker(replica, key)
        super().repair(replica, key)
