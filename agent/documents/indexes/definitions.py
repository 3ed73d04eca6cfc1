"""Computes a document's index terms for the fields that its collection declares."""

from collections.abc import Mapping, Sequence
from typing import Final

from agent.documents.config import DocumentsConfig
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Change, Entry, EntryId, FieldPath
from agent.documents.crdt.index_keys import encode_key
from agent.documents.crdt.render import MISSING, Resolvers, value_at
from agent.documents.keys import DocumentKey
from agent.documents.storage.batches import Term, name_hash
from agent.documents.stored_names import IndexName

"""Always `Replica`, which depends on this module."""

_NULL: Final = encode_key(None)


def _key_of(value: object) -> bytes:
    return encode_key(value) if isinstance(value, (int, float, str)) else _NULL


class CollectionIndex[ReplicaT]:
    """All indexes of one collection. An extension may add terms in a subclass."""

    version = ""
    """A change makes every replica index the collection again."""

    def __init__(self, collection: str, declared: Sequence[tuple[str, ...]], resolvers: Resolvers, resolver_names: object = None) -> None:
        self.collection = collection
        self.declared = declared
        self.signature = f"{name_hash(sorted(declared), resolver_names):x}" if declared else ""
        self.signature += self.version
        self._resolvers = resolvers
        self._names = {fields: name_hash(IndexName.FIELDS, collection, fields) for fields in declared}

    def name(self, fields: tuple[str, ...]) -> int:
        return self._names[fields]

    def covers(self, document_id: str) -> bool:
        return bool(self.declared)

    def terms(self, document_id: str, document: Document) -> list[Term]:
        terms = []
        for fields, name in self._names.items():
            terms += [Term(name, key) for key in self.keys(fields, document)]
        return terms

    def on_update(
        self, replica: ReplicaT, key: DocumentKey, document: Document, added: list[Entry], removed: list[EntryId], change: Change | None
    ) -> None:
        """Maintain further rows after a change, or with None a snapshot. The document may be partial."""
        return

    def on_removal(self, replica: ReplicaT, key: DocumentKey, document: Document, change: Change | None) -> None:
        """Drop further rows after a change, or with None a snapshot, has removed entries. A covered document has its new terms."""
        return

    def repair(self, replica: ReplicaT, key: DocumentKey) -> None:
        """Called when the collection is indexed again, before the document's terms are replaced."""
        return

    def keys(self, fields: tuple[str, ...], document: Document) -> list[bytes]:
        """The first array among the fields gives a key for each member. Absent fields, objects, logs and further arrays count as null."""
        keys = [b""] if document.exists else []
        has_array = False
        for field in fields:
            value = self._value(document, tuple(field.split(".")))
            if isinstance(value, list) and value and not has_array:
                parts = set(map(_key_of, value))
                has_array = True
            else:
                parts = {_key_of(value)}
            keys = [key + part for key in keys for part in parts]
        return sorted(keys)

    def _value(self, document: Document, path: FieldPath) -> object:
        """Must not depend on which events are loaded."""
        for log in document.event_counts:
            if log[: len(path)] == path[: len(log)]:
                return MISSING
        return value_at(document, path, self._resolvers)


def indexes_of[ReplicaT](
    config: DocumentsConfig, resolvers: Mapping[str, Resolvers], built_in: Mapping[str, type[CollectionIndex[ReplicaT]]]
) -> dict[str, CollectionIndex[ReplicaT]]:
    declared = [name for name, policy in config.collections.items() if policy.indexes]
    indexes = {}
    for name in (*built_in, *declared):
        kind = built_in.get(name, CollectionIndex[ReplicaT])
        policy = config.policy(name)
        indexes[name] = kind(name, policy.index_fields, resolvers.get(name, {}), policy.resolvers)
    return indexes
