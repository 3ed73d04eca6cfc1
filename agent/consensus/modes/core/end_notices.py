"""Decides when a Byzantine member trusts a notice that an epoch ended, and how often notices are resent."""

from math import inf
from typing import Final

from msgspec.structs import replace

from agent.consensus.modes.core.epoch import EpochState, decode_epoch, epoch_error, next_state
from agent.consensus.replica.log import Entry, Members

NOTICE_INTERVAL_S: Final = 0.2
"""Minimum interval between `EpochEnded` or `EpochRequest` messages to one member."""
NOTIFIED_MAX: Final = 1024


class EndNotices:
    """End notices for the current epoch. Methods take that epoch's `state` and current `members`."""

    def __init__(self) -> None:
        self._reports: dict[int, EpochState] = {}
        """The later epoch that each voter has reported."""
        self._notified_at: dict[int, float] = {}

    def clear(self) -> None:
        self._reports.clear()

    def try_reserve(self, now: float, to: int) -> bool:
        """Rate-limit notices: return whether one may be sent to this member now."""
        if now - self._notified_at.get(to, -inf) < NOTICE_INTERVAL_S:
            return False
        if len(self._notified_at) > NOTIFIED_MAX:
            self._notified_at.clear()
        self._notified_at[to] = now
        return True

    def in_proof(self, state: EpochState, members: Members, entry: Entry | None, proof: bytes) -> EpochState | None:
        """Return the next epoch, given an entry proven to be the last of this one."""
        epoch = None if entry is None else decode_epoch(entry.data)
        if entry is None or epoch is None or epoch_error(epoch, state, members):
            return None
        return replace(next_state(epoch, members, entry.index, entry.term), proof=proof)

    def confirm_by_reports(self, state: EpochState, sender: int, reported: EpochState) -> EpochState | None:
        """Return a later epoch once f + 1 voters report it identically, since one of them must be correct."""
        voters = state.members.voters
        if sender not in voters:
            return None
        self._reports[sender] = replace(reported, proof=b"")
        matching = [report for report in self._reports.values() if report == self._reports[sender]]
        return reported if len(matching) > (len(voters) - 1) // 3 else None
