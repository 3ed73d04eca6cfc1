"""What the document store must know of rooms, also on an agent that serves none: how they are deleted, exported and erased."""

from msgspec.structs import replace

from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry
from agent.documents.interface.jobs import Replica
from agent.documents.interface.routes import Extension
from agent.documents.interface.service import Rendered
from agent.documents.keys import DocumentKey
from agent.documents.yjs.encoding import MalformedError
from agent.documents.yjs.versions import SUFFIX as VERSIONS_SUFFIX
from agent.roleplay.rooms.storage.entries import COLLECTION, mark_erased, stored_updates
from agent.roleplay.rooms.storage.versions import documents_of_versions


class RoomExtension(Extension):
    collections = frozenset({COLLECTION})

    def owns(self, subject: str, key: DocumentKey) -> bool:
        """A room `USER/…` is that user's. One with just a number for a name may be anybody's."""
        name, _, _ = key.id.partition(VERSIONS_SUFFIX)
        return key.collection == COLLECTION and name.startswith(f"{subject}/")

    def dependents(self, replica: Replica, key: DocumentKey) -> list[DocumentKey]:
        is_room = key.collection == COLLECTION and VERSIONS_SUFFIX not in key.id
        return documents_of_versions(replica, key) if is_room else []

    def on_erased(self, editor: Editor, key: DocumentKey, entries: list[Entry], time: float) -> None:
        if VERSIONS_SUFFIX not in key.id:
            mark_erased(editor, entries, time)

    def make_readable(self, document: Rendered, entries: list[Entry]) -> Rendered:
        """Add the field `content` beside the updates, which stay in the export in any case."""
        from agent.documents.yjs.content import decode, to_json  # a client never needs it

        updates = [stored.update() for stored in stored_updates(entries)]
        if not updates:
            return document
        try:
            content = to_json(decode(updates), lambda: None)
        except MalformedError, RecursionError, UnicodeError:
            return document
        assert document.value is not None
        return replace(document, value=b'{"content":%b,%b' % (content, document.value[1:]))
