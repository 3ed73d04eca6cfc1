"""Finds, copies and deletes the scene that a retired region has left. These functions run on the storage thread.

A region that has never had a scene of that name copies its events, and commits its state through consensus like any other change. The
original stays until a copy is deleted, since further regions may also continue from it.
"""

from collections.abc import Collection, Iterator
from functools import partial
from itertools import islice
from typing import Final
from urllib.parse import unquote

from msgspec import Struct

from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry
from agent.documents.interface.jobs import Replica, Write
from agent.documents.interface.scans import id_scans
from agent.documents.keys import DocumentKey
from agent.roleplay.scenes.records import COLLECTION, Head, delete_unordered, event_key, has_deleted_events, head_of, purge

GROUPS_MAX: Final = 32
COPY_EVENTS: Final = 64
_SEPARATOR: Final = "/@"


class RetiredScene(Struct, frozen=True, array_like=True):
    label: str
    """Of its consensus group."""
    head: Head


class CopyRange(Struct, frozen=True, array_like=True):
    """Up to COPY_EVENTS events of a retired scene."""

    scene: RetiredScene
    first: int
    generation: int
    """Of the copies."""


def find(replica: Replica, key: DocumentKey, region: str, living: Collection[str]) -> RetiredScene | None:
    """The scene of the same name and group in a region that is not `living`. Of several, the longest."""
    found = [retired for retired in _namesakes(replica, key, region, living) if retired.head.scene.sequence]
    return max(found, key=lambda retired: retired.head.scene.sequence, default=None)


def purge_originals(replica: Replica, key: DocumentKey, region: str, living: Collection[str]) -> bool:
    """Delete the scene from which a deleted one was copied, and that scene's own original. Returns whether events remain to be purged.

    An original stays if its region has returned, or has changed it since the copy.
    """
    draft = head_of(replica.document(key)).copied_from
    if not draft:
        return False
    by_draft = {retired.head.draft: retired for retired in _namesakes(replica, key, region, living)}
    while draft and (retired := by_draft.pop(draft, None)):
        original = _in_group(key, retired.label)
        delete_unordered(replica, original)
        purge(replica, original)
        if has_deleted_events(replica.document(original)):
            return True
        draft = retired.head.copied_from
    return False


def _namesakes(replica: Replica, key: DocumentKey, region: str, living: Collection[str]) -> Iterator[RetiredScene]:
    _, _, own_label = key.id.rpartition(_SEPARATOR)
    group = unquote(own_label).removeprefix(region)
    for label in islice(_labels(replica, key), GROUPS_MAX):
        name = unquote(label)
        if label != own_label and name.endswith(group) and name.removesuffix(group) not in living:
            yield RetiredScene(label, head_of(replica.document(_in_group(key, label))))


def _in_group(key: DocumentKey, label: str) -> DocumentKey:
    scene, _, _ = key.id.rpartition(_SEPARATOR)
    return DocumentKey(COLLECTION, scene + _SEPARATOR + label.replace("/", "%2F"))


def _labels(replica: Replica, key: DocumentKey) -> Iterator[str]:
    """The groups that have a scene of this name. It skips their events."""
    prefix = _in_group(key, "").id
    after = prefix
    while (names := id_scans.following(replica, COLLECTION, after, 1)) and names[0].startswith(prefix):
        label, _, _ = names[0].removeprefix(prefix).partition("/")
        yield label
        after = f"{prefix}{label}0"  # "0" follows "/"


def copy_events(wanted: CopyRange, replica: Replica, key: DocumentKey) -> None:
    """Copies keep their stamps and authors, so erasures cover them. It does nothing once the scene has begun here."""
    if head_of(replica.document(key)).order:
        return
    head = wanted.scene.head
    original = _in_group(key, wanted.scene.label)
    sequences = range(wanted.first, head.scene.sequence + 1)[:COPY_EVENTS]
    sources = [event_key(original, head.generation, sequence) for sequence in sequences]
    targets = [event_key(key, wanted.generation, sequence) for sequence in sequences]
    replica.store.prefetch([*sources, *targets])
    for source, target in zip(sources, targets, strict=True):
        entries = replica.document(source).entries_below(())
        if entries and not replica.document(target).exists:
            replica.write(target, Write(partial(_copy, entries)))


def _copy(entries: list[Entry], editor: Editor) -> None:
    for entry in entries:
        editor.copy(entry)
