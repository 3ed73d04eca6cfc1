"""Removes changes from a log once they are older than `documents.history`, in steps that do not hold up writes."""

from typing import Final

from agent.documents.replica import Replica

ROWS_MIN: Final = 250
"""A step may remove this many more changes than its log has gained, so a backlog shrinks."""
ROWS_MAX: Final = 20_000
PAUSE_SHARE: Final = 0.05
PAUSE_MAX_S: Final = 20.0
"""A step costs a transaction however little it removes, so changes gather for that share of the history, and at most this long."""


class LogTrimmer:
    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.due = 0.0
        """When its oldest change expires, by `database.now`."""
        self.stepped_at = 0.0
        self._pause_until = 0.0
        self._log_end = replica.log_end
        self._start = 0
        """No change is before this position. Searching from it skips the index entries of rows that await vacuuming."""

    def is_due(self, now: float) -> bool:
        """A busy log ends its pause early, which keeps its steps small."""
        return self.due <= now and (self._pause_until <= now or self.replica.log_end - self._log_end >= ROWS_MIN)

    def find_oldest(self) -> None:
        """Begin a step by reading when the log's first change expires."""
        replica = self.replica
        self.stepped_at = stored_at = replica.database.now()
        select = "SELECT revision, stored FROM $changes WHERE {scope} AND revision >= ? ORDER BY revision LIMIT 1"
        if oldest := replica.query(select, self._start):
            self._start, stored_at = oldest[0]
        self.due = stored_at + replica.config.history

    def remove_expired(self) -> None:
        """End the step. Its statement travels with the batch's next query or its commit."""
        replica = self.replica
        now = self.stepped_at
        gained = replica.log_end - self._log_end
        self._log_end = replica.log_end
        if self.due < now:
            rows = min(ROWS_MIN + 2 * gained, ROWS_MAX)
            end = min(self._start + rows, replica.waiting_from)
            delete = "DELETE FROM $changes WHERE {scope} AND revision >= ? AND revision < ? AND stored < ?"
            replica.execute(delete, self._start, end, now - replica.config.history)
            pause_s = min(replica.config.history * PAUSE_SHARE, PAUSE_MAX_S)
            has_backlog = now - self.due > 2 * pause_s
            self._pause_until = now if has_backlog else now + pause_s
