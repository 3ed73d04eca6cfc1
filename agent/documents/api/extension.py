"""The interface through which an application, such as chat or rooms, tells the store what its documents need.

The store imports no application. It receives a list of extensions when it is built, and every default below leaves a document plain.
"""

from collections.abc import Mapping
from types import MappingProxyType

from agent.documents.api.endpoints import DocumentEndpoint
from agent.documents.api.watches import Watcher
from agent.documents.crdt.entries import Entry
from agent.documents.hooks import StorageHooks
from agent.documents.queries import Rendered
from agent.documents.replica import Replica
from agent.runtime.api.call import Call


class Extension(StorageHooks[Replica]):
    """Tells the store how an application's documents are placed, watched, indexed and exported. Has no state, so any thread may call it."""

    watchers: Mapping[str, type[Watcher]] = MappingProxyType({})
    """By the handler of a route that can be watched."""

    # -- placement

    def may_spread(self, path: str, call: Call) -> bool:
        """Whether the request concerns documents that the `Layout` places. `path` is the route's."""
        return False

    def home_of(self, endpoint: DocumentEndpoint, call: Call, document_id: str) -> str:
        """The name whose partition handles such a request once documents are spread. Empty: the document's ID."""
        return ""

    # -- export

    def make_readable(self, document: Rendered, entries: list[Entry]) -> Rendered:
        """Decode an exported document's binary entries."""
        return document

    def arrange_export(self, documents: list[Rendered]) -> list[Rendered]:
        """Regroup one page of an export."""
        return documents
