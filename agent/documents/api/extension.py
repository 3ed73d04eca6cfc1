"""The interface through which an application, such as chat or rooms, tells the store what its documents need.

The store imports no application. It receives a list of extensions when it is built, and every default below leaves a document plain.
"""

from collections.abc import Mapping, Sequence
from types import MappingProxyType

from agent.documents.api.requests import Layout
from agent.documents.api.watches import Watcher
from agent.documents.crdt.entries import Entry
from agent.documents.hooks import StorageHooks
from agent.documents.queries import Rendered
from agent.documents.replica import Replica


class Extension(StorageHooks[Replica]):
    """Tells the store how an application's documents are placed, watched, indexed and exported. Has no state, so any thread may call it."""

    watchers: Mapping[str, type[Watcher]] = MappingProxyType({})
    """By the handler of a route that can be watched."""
    layouts: Mapping[str, Layout] = MappingProxyType({})
    """By collection."""

    # -- export

    def make_readable(self, document: Rendered, entries: list[Entry]) -> Rendered:
        """Decode an exported document's binary entries."""
        return document

    def arrange_export(self, documents: list[Rendered]) -> list[Rendered]:
        """Regroup one page of an export."""
        return documents


def layouts_of(extensions: Sequence[Extension]) -> dict[str, Layout]:
    return {collection: layout for extension in extensions for collection, layout in extension.layouts.items()}
