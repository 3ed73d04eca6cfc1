"""Decides when a Byzantine member trusts a notice that an epoch ended, and how often notices are resent."""

from math import inf
from typing import Final

from msgspec.structs import replace

from agent.core.modes.epoch import EpochState, decode_epoch, next_state, wrong_with
from agent.core.replica.log import Entry, Members

TELL_S: Final = 0.2
"""A member is told no more often than this that its epoch is over, and asked no more often for another's."""
TOLD_MAX: Final = 1024


class EndNotices:
    """Of one epoch, whose state is `state` and whose members are `members` now."""

    def __init__(self) -> None:
        self._words: dict[int, EpochState] = {}
        """What voters say of a later epoch."""
        self._told: dict[int, float] = {}

    def clear(self) -> None:
        self._words.clear()

    def may_tell(self, now: float, to: int) -> bool:
        """Is this member to be told, or asked, now that it knows less, or more?"""
        if now - self._told.get(to, -inf) < TELL_S:
            return False
        if len(self._told) > TOLD_MAX:
            self._told.clear()
        self._told[to] = now
        return True

    def in_proof(self, state: EpochState, members: Members, entry: Entry | None, proof: bytes) -> EpochState | None:
        """The next epoch, by an entry that is proved to be the last of this one."""
        epoch = None if entry is None else decode_epoch(entry.data)
        if entry is None or epoch is None or wrong_with(epoch, state, members):
            return None
        return replace(next_state(epoch, members, entry.index, entry.term), proof=proof)

    def in_words(self, state: EpochState, sender: int, said: EpochState) -> EpochState | None:
        """A later epoch of which f + 1 voters say the same: one of them is correct."""
        voters = state.members.voters
        if sender not in voters:
            return None
        self._words[sender] = replace(said, proof=b"")
        same = [one for one in self._words.values() if one == self._words[sender]]
        return said if len(same) > (len(voters) - 1) // 3 else None
