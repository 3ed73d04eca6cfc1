"""Splits the document `NAME/memories`, in which version 0.2, and any store of format 1, kept a persona's memories."""

from functools import partial
from typing import Final

from agent.documents.interface.jobs import Replica, Write
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.indexes import memory_model
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.layout import record_layout

STEP_MEMORIES: Final = 250


def is_shared_document(key: DocumentKey) -> bool:
    return key == memory_model.section_key(ids.parse(key.id).persona)


def split_some(replica: Replica, shared: DocumentKey) -> list[DocumentKey]:
    """Give some memories their own documents, and return those. A copy keeps its stamp, so a later write or deletion wins everywhere."""
    persona = ids.parse(shared.id).persona
    batch = memory_model.read(shared, replica.document(shared))[:STEP_MEMORIES]
    moving = {memory_model.own_key(persona, stored.memory.id): stored for stored in batch}
    if not moving:
        return []
    replica.store.prefetch(moving)
    record_layout(replica)
    for key, stored in moving.items():
        if replica.document(key).stamp < stored.entry.stamp:
            copy = partial(memory_model.write, memory=stored.memory, vector=stored.vector())
            replica.write(key, Write(copy, stored.entry.subject, stamp=stored.entry.stamp, unlimited=True))
    memory_ids = [stored.memory.id for stored in batch]
    replica.write(shared, Write(lambda editor: memory_model.remove(editor, *memory_ids)))
    return list(moving)
