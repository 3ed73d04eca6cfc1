"""Finds the room versions that releases before 0.4 stored, whose snapshots are in the documents `ROOM/@versions/NAME`."""

from agent.documents.crdt.editor import Editor
from agent.documents.interface.jobs import Replica, Write
from agent.documents.keys import DocumentKey
from agent.documents.yjs.versions import SUFFIX


def version_key(room: DocumentKey, name: str) -> DocumentKey:
    return DocumentKey(room.collection, f"{room.id}{SUFFIX}/{name}")


def version_fingerprint(name: str) -> bytes:
    """The fingerprint of the request that saved such a version."""
    return name.encode()


def delete_version(replica: Replica, room: DocumentKey, name: str) -> None:
    key = version_key(room, name)
    if replica.document(key).exists:
        replica.write(key, Write(Editor.delete))
