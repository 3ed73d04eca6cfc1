"""Relates a consensus group's revisions to the clock, so that a late erasure can spare the events that followed its time.

A format 1 event does not hold its own time.
"""

from itertools import pairwise
from typing import Final, NamedTuple

RESOLUTION_S: Final = 1.0
MARKS_MAX: Final = 2048
SPACING_SHARE: Final = 0.02
"""Thinning opens no gap wider than this share of its age. About 1,500 marks then cover a year."""


class _Mark(NamedTuple):
    """Every change beyond the revision was made after the Unix time."""

    time: float
    revision: int


class Timeline:
    """Remembers the revisions that this process has read."""

    def __init__(self) -> None:
        self._marks: list[_Mark] = []

    def note(self, began_at: float, revision: int) -> None:
        """Record the store's revision, from a linearizable read that began at this Unix time."""
        marks = self._marks
        if marks and began_at < marks[-1].time + RESOLUTION_S:
            return
        if marks and revision < marks[-1].revision:  # another group has replaced this one
            marks.clear()
        if marks and revision == marks[-1].revision:
            marks.pop()
        marks.append(_Mark(began_at, revision))
        if len(marks) > MARKS_MAX:
            self._thin(began_at)

    def _thin(self, now: float) -> None:
        kept = self._marks[:1]
        for mark, following in pairwise(self._marks[1:]):
            gap_s = following.time - kept[-1].time
            if gap_s > (now - following.time) * SPACING_SHARE:
                kept.append(mark)
        self._marks = [*kept, self._marks[-1]]

    def revision_at(self, time: float) -> int | None:
        """Return a revision that covers every change up to a Unix time, or None if none is known."""
        return next((mark.revision for mark in self._marks if mark.time > time), None)
