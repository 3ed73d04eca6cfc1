"""Makes export and erasure cover the LangGraph items of users whose IDs are numbers, or get escaped like `VXNlcjo0Mg==`."""

from agent.documents.interface.jobs import Replica
from agent.documents.interface.routes import Extension
from agent.documents.interface.scans import id_scans
from agent.documents.keys import DocumentKey, range_below
from agent.documents.stored_names import InternalCollection
from agent.roleplay.chat.personas import ids
from pilotfish.adapters.graph_ids import escape, is_item_of


class GraphItemExtension(Extension):
    """The application chooses the store's collection, so only the shape of an ID identifies an item."""

    def owns(self, subject: str, key: DocumentKey) -> bool:
        return is_item_of(subject, key.id)

    def documents_of(self, replica: Replica, subject: str) -> list[DocumentKey]:
        label = escape(subject)
        if label == subject or replica.partition not in (None, ids.home_partition(label)):
            return []
        keys = []
        for collection in replica.clocks.keys() - {InternalCollection.ERASURES}:
            names = id_scans.between(replica, collection, *range_below(label))
            keys += [DocumentKey(collection, name) for name in names if is_item_of(subject, name)]
        return keys
