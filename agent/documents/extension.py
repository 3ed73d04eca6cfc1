"""The interface through which an application, such as chat or rooms, tells the store what its documents need.

The store imports no application. It receives a list of extensions when it is built, and every default below leaves a document plain.
"""

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING

from agent.core.crdt.document import Document
from agent.core.crdt.editor import Editor
from agent.core.crdt.entries import Entry
from agent.documents.cache import DocumentKey

if TYPE_CHECKING:
    from agent.documents.endpoints import DocumentEndpoint
    from agent.documents.indexes.definitions import CollectionIndex
    from agent.documents.queries import Rendered
    from agent.documents.replica import Replica
    from agent.documents.service import DocumentService
    from agent.documents.stats import ReplicaStatus
    from agent.documents.watches import Watcher
    from agent.runtime.api.call import Call
    from agent.runtime.api.declaration import Api


class Extension:
    """Has no state, so any thread may call it."""

    apis: "Sequence[Api[DocumentEndpoint]]" = ()
    """Further routes, which run at the owner of their partition."""
    watchers: "Mapping[str, type[Watcher]]" = MappingProxyType({})
    """By the handler of a route that can be watched."""
    indexes: "Mapping[str, type[CollectionIndex]]" = MappingProxyType({})
    """By collection, an index that exists without being configured."""

    # -- placement

    def may_spread(self, path: str, call: "Call") -> bool:
        """Whether the request concerns documents that the `Layout` places. `path` is the route's."""
        return False

    def home_of(self, handler: str, call: "Call", document_id: str) -> str:
        """The name whose partition handles such a request once documents are spread. Empty: the document's ID."""
        return ""

    def add_status(self, service: "DocumentService", status: "ReplicaStatus") -> None:
        return

    # -- change streams

    def can_push(self, key: DocumentKey, document: Document, added: list[Entry]) -> bool:
        """Whether watchers can show a change as it is. Otherwise they read the document again."""
        return True

    # -- export and erasure

    def owns(self, subject: str, key: DocumentKey) -> bool:
        """Whether the subject owns the whole document, although the stored ID does not start with its name."""
        return False

    def documents_of(self, replica: "Replica", subject: str) -> list[DocumentKey]:
        """The documents for which `owns` holds."""
        return []

    def on_erased(self, editor: Editor, key: DocumentKey, entries: list[Entry], time: float) -> None:
        """Add to the change that erases these entries."""
        return

    def make_readable(self, document: "Rendered", entries: list[Entry]) -> "Rendered":
        """Decode an exported document's binary entries."""
        return document

    def arrange_export(self, documents: "list[Rendered]") -> "list[Rendered]":
        """Regroup one page of an export."""
        return documents
