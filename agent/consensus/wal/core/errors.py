"""Errors for a corrupt or failed write-ahead log."""

from typing import Final

REASONS: Final = (
    "checksum",
    "chain",
    "undecodable",
    "head",
    "group",
    "member",
    "missing_segment",
    "gap",
    "commit",
    "snapshot",
    "no_log",
)
"""Kinds of corruption:

- `checksum`: a record's bytes differ from those written.
- `chain`: a record does not link to its predecessor.
- `undecodable`: a record has a valid checksum but invalid content.
- `head`: a segment's header is invalid.
- `group`: the log belongs to another group.
- `member`: segments belong to different members.
- `missing_segment`: a segment is missing and no snapshot covers it.
- `gap`: entry indices are not contiguous.
- `commit`: the commit index is past the end of the log.
- `snapshot`: a required snapshot is missing or invalid.
- `no_log`: there are snapshots but no segments.
"""

REMEDY: Final = (
    "Entries that this replica acknowledged may be lost, so it will not start from this log. If possible, repair the disk or restore the "
    "file as it was just before the damage. Otherwise move the folder away and start again: the agent rejoins its group as a new learner "
    "and gets the state from the others. `pilotfish wal verify FOLDER` shows what can still be read."
)


class WalCorrupt(Exception):
    """The log is corrupt at `offset` in `file`. `reason` is one of `REASONS`.

    Nothing on disk has been modified. The message gives recovery steps (see `docs/operations/consensus.md`).
    """

    def __init__(self, reason: str, file: str, offset: int, found: str, expected: str) -> None:
        super().__init__(f"{file}, offset {offset}: found {found}, expected {expected} ({reason}). {REMEDY}")
        self.reason = reason
        self.file = file
        self.offset = offset
        self.found = found
        self.expected = expected


class WalFailed(Exception):
    """A write or fsync failed, leaving the disk's content unknown.

    A successful retry would prove nothing, because Linux marks pages clean after a failed fsync (Rebello et al., ATC 2020). The replica
    stops, and recovers from disk on restart.
    """
