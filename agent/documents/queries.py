"""Reads that produce API responses. They run on the storage thread."""

from typing import Final

from msgspec import Raw, Struct
from msgspec.json import encode

from agent.core.crdt.document import Document
from agent.core.crdt.editor import EditError
from agent.core.crdt.render import Renderer
from agent.documents.cache import DocumentCache, DocumentKey
from agent.documents.erasure import subject_documents, subject_entries
from agent.documents.replica import Replica

PAGE_BYTES: Final = 4 * 1024 * 1024


class Rendered(Struct, frozen=True):
    collection: str
    id: str
    value: Raw | None
    """None if the document does not exist."""
    conflicts: Raw

    def size(self) -> int:
        return 512 + len(self.id) + len(self.value or b"") + len(self.conflicts)


class Page(Struct, frozen=True):
    documents: list[Rendered]
    cursor: str
    more: bool


def render(replica: Replica, key: DocumentKey, document: Document) -> Rendered:
    renderer = Renderer(replica.resolvers.get(key[0], {}))
    value = Raw(encode(renderer.value(document.root))) if document.exists else None
    return Rendered(*key, value, Raw(encode(renderer.conflicts)))


def revision_of(replica: Replica, cursor: str) -> int:
    """Revisions are local to a replica, so another replica's cursor restarts the feed."""
    issuer, _, revision = cursor.partition(".")
    if cursor and not (revision.isascii() and revision.isdigit() and len(revision) < 19):
        raise EditError("bad_request", "after: expected the cursor of an earlier response")
    return int(revision) if issuer == replica.id and int(revision) <= replica.revision else 0


class ChangeFeed:
    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._recent: DocumentCache[tuple[str, int, Rendered]] = DocumentCache(PAGE_BYTES // 4)

    def page(self, collection: str, cursor: str, limit: int, only: str = "", conflicts: bool = False) -> Page:
        """The current state of documents that changed after `cursor`, including deleted ones. `only` selects one document."""
        replica = self._replica
        after = revision_of(replica, cursor)
        select = "SELECT revision, id FROM documents WHERE collection = ?" + (" AND conflicts > 0" if conflicts else "")
        if only:
            rows = [row for row in replica.database.query(select + " AND id = ?", collection, only) if row[0] > after]
        else:
            rows = replica.database.query(select + " AND revision > ? ORDER BY revision LIMIT ?", collection, after, limit + 1)
        documents: list[Rendered] = []
        size = 0
        for revision, name in rows:
            if len(documents) == limit or size > PAGE_BYTES:
                return Page(documents, f"{replica.id}.{revision - 1}", True)
            documents.append(self._render((collection, name), revision))
            size += documents[-1].size()
        return Page(documents, f"{replica.id}.{replica.revision}", False)

    def _render(self, key: DocumentKey, revision: int) -> Rendered:
        """All watchers of a change share one rendering."""
        replica, recent = self._replica, self._recent.get(key)
        if recent is not None and recent[:2] == (replica.id, revision):
            return recent[2]
        rendered = render(replica, key, replica.document(key))
        self._recent.put(key, (replica.id, revision, rendered), rendered.size())
        return rendered


def export(replica: Replica, subject: str, cursor: str) -> Page:
    """The subject's part of each document."""
    documents: list[Rendered] = []
    size = 0
    after = tuple(cursor.split("/", 1))
    for key in subject_documents(replica, subject):
        if size > PAGE_BYTES:
            return Page(documents, cursor, True)
        if key > after and (entries := subject_entries(replica, key, subject)):
            documents.append(render(replica, key, Document(entries)))
            size += documents[-1].size()
            cursor = "/".join(key)
    return Page(documents, cursor, False)
