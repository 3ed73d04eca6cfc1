"""Gives a memory another ID if its document in the new cell holds another user's memory.

Its key is the only one that does not contain its owner's name: it has the persona, the partition and the memory's ID.
The new ID is `USER/ID`. If that is in use too, it gets the same prefix again.
"""

from contextlib import suppress
from typing import Final

from msgspec import MsgspecError, json
from msgspec.structs import replace

from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.entries import Entry
from agent.documents.interface.jobs import Replica, Write
from agent.documents.keys import DocumentKey
from agent.roleplay.cells import names
from agent.roleplay.cells.moves import parcels
from agent.roleplay.cells.moves.parcels import START, Parcel
from agent.roleplay.chat.indexes.memory_model import own_key
from agent.roleplay.chat.personas import ids

ID_LENGTH_MAX: Final = 200
"""The API accepts no longer one."""
_MEMORIES: Final = "memories"
_FIELDS: Final = (_MEMORIES, "embeddings")


def is_taken(replica: Replica, key: DocumentKey, name: str) -> bool:
    """Return whether the document holds the memory of a user with another name."""
    return names.is_memory(key) and names.stored_name(replica, key) not in ("", name)


def conflict(parcel: Parcel) -> EditError:
    """Return the error for a memory that cannot get another ID."""
    memory = _memory_in(parcel)
    label = memory.path[1] if memory else parcel.key.label
    return EditError("conflict", f"another user in the new cell has a memory with the ID {label}")


def _memory_in(parcel: Parcel) -> Entry | None:
    return next((entry for entry in parcel.entries if entry.path[:-1] == (_MEMORIES,)), None)


def _with_id(entry: Entry, memory_id: str) -> Entry:
    if len(entry.path) != 2 or entry.path[0] not in _FIELDS:
        return entry
    value = entry.value
    if entry.path[0] == _MEMORIES:
        with suppress(MsgspecError):  # the document API can write another shape
            value = json.encode(json.decode(value, type=dict[str, object]) | {"id": memory_id})
    return replace(entry, path=(entry.path[0], memory_id), value=value)


def install_renamed(replica: Replica, parcel: Parcel) -> None:
    """Store a memory under the first free ID, unless an earlier attempt has. Raises EditError."""
    memory = _memory_in(parcel)
    if memory is None:
        raise conflict(parcel)
    persona = ids.parse(parcel.key.id).persona
    memory_id = memory.path[1]
    while len(memory_id := f"{memory.subject}/{memory_id}") <= ID_LENGTH_MAX:
        key = ids.spread(own_key(persona, memory_id).id, memory.subject)
        stored = [replace(entry, id=START) for entry in replica.document(key).entries.values()]
        if not stored:
            parcels.install(replica, Parcel(key, [_with_id(entry, memory_id) for entry in parcel.entries]))
            return
        if replace(_with_id(memory, memory_id), id=START) in stored:
            return
    raise conflict(parcel)


def rename(replica: Replica, key: DocumentKey, name: str) -> None:
    """Give a stored memory another ID, if it is still this name's. Raises EditError."""
    if names.stored_name(replica, key) == name:
        parcel, _ = parcels.pack(replica, name, key, START)
        install_renamed(replica, parcel)
        replica.write(key, Write(Editor.delete))
