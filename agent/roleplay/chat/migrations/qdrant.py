"""Removes the points that earlier releases copied to Qdrant from a persona's shared document of memories."""

from qdrant_client import models

from agent.documents.keys import DocumentKey
from agent.roleplay.chat.memories.qdrant import QdrantIndex
from agent.roleplay.chat.migrations.shared_memories import is_shared_document


class MigratingQdrantIndex(QdrantIndex):
    def _delete_outdated(self, collection: str, changed: list[DocumentKey], replacements: list[models.PointStruct]) -> None:
        super()._delete_outdated(collection, changed, replacements)
        for key in filter(is_shared_document, changed):
            self._delete_owned(collection, key.id)
