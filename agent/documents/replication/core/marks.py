"""Records in a partition's position when the documents that other owners cache have last changed. See `documents.remote_cache`.

The documents are tracked in *groups*: `A/B/C` belongs to `A/B`, and a shorter ID is a group of its own.
"""

from collections.abc import Iterable
from typing import Final
from zlib import crc32

from msgspec import Struct

from agent.documents.stored_names import CACHED_BY_ALL_OWNERS, DocumentPrefix

GROUPS_MAX: Final = 8
"""Every commit stores them, so they are few."""


def group_of(collection: str, document_id: str) -> int | None:
    """None for a document that only its owner caches. Groups with the same hash merely invalidate each other."""
    if collection not in CACHED_BY_ALL_OWNERS or document_id.startswith(DocumentPrefix.SPREAD):
        return None
    return crc32("/".join([collection, *document_id.split("/", 2)[:2]]).encode())


class ChangeMarks(Struct, frozen=True, array_like=True):
    """All values are numbers of the partition's position. Field order is the storage format."""

    since: int
    """Any group may have changed up to this commit."""
    groups: dict[int, int] = {}
    """The last commit of each group that has changed since."""

    def changed_at(self, group: int) -> int:
        """The group has not changed after this commit."""
        return self.groups.get(group, self.since)

    def after(self, number: int, changed: Iterable[int]) -> ChangeMarks:
        """The marks for a commit that changes these groups."""
        groups = self.groups | dict.fromkeys(changed, number)
        if len(groups) <= GROUPS_MAX:
            return ChangeMarks(self.since, groups)
        since = sorted(groups.values())[-GROUPS_MAX - 1]
        return ChangeMarks(since, {group: last for group, last in groups.items() if last > since})
