"""Bounds the depth of a room's shared types, through which clients recurse: far deeper ones would crash a Python participant.

Finding the depth means ordering the whole document. A count of blocks bounds its growth, so that is rarely necessary.
"""

from typing import Final

from agent.documents.yjs.content import Content, find_cuts
from agent.documents.yjs.encoding import MalformedError
from agent.documents.yjs.replica import Replica, load
from agent.documents.yjs.update import Update

DEPTH_MAX: Final = 10_000


class NestingBound:
    def __init__(self) -> None:
        self._overestimate = 0

    def allows(self, replica: Replica, update: Update) -> bool:
        """False if the update must be measured first."""
        if replica.nested + update.size - self._overestimate <= DEPTH_MAX:
            return True
        added = update.nested_after(replica.clocks)
        return not added or replica.nested + added - self._overestimate <= DEPTH_MAX

    def record(self, nested: int, depth: int) -> None:
        """`nested` is the replica's count when the measurement began."""
        self._overestimate = nested - depth


def measure(document: Update, update: Update) -> int | None:
    """The depth with the update, or None if that depends on missing edits. Raises MalformedError if it is too deep."""
    replica = load([document])
    if not replica.apply(update).complete:
        return None
    merged = replica.applied()
    depth = Content(merged, find_cuts([merged], lambda: None), lambda: None).depth
    if depth > DEPTH_MAX:
        raise MalformedError(f"shared types nested deeper than {DEPTH_MAX} levels")
    return depth
