"""Tracks voter consent to end a Byzantine epoch, and validates the primary's proposals.

In a crash-tolerant epoch the leader decides alone. In a Byzantine epoch that would let one member remove everyone's protection. So a
member accepts the ending entry only if its own operator, rules or configuration want it, or if f + 1 voters do, one of which is
correct.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from agent.consensus.machine_time import MachineTime
from agent.consensus.modes.core.epoch import decode_epoch
from agent.consensus.pbft.context import faults, quorum
from agent.consensus.replica.log import COMMAND, EPOCH

LASTS_S: Final = 120.0
"""How long a consent remains valid."""


class EpochProposal(Struct, frozen=True):
    """The desired mode of epoch `number`."""

    number: int
    mode: int
    pinned: bool = False


class Consents:
    """One member's view of the consents. The owner sets `voters` and the monotonic `clock`."""

    def __init__(self) -> None:
        self._own: EpochProposal | None = None
        self._own_until = 0.0
        self.since = 0.0
        """When this member gave its current consent."""
        self._others: dict[int, tuple[EpochProposal, float]] = {}
        self.voters: Callable[[], tuple[int, ...]] = lambda: ()
        self.clock: Callable[[], float] = lambda: 0.0

    def agree(self, wanted: EpochProposal) -> None:
        now = self.clock()
        if wanted != self.current():
            self.since = now
        self._own, self._own_until = wanted, now + LASTS_S

    def current(self) -> EpochProposal | None:
        """Return this member's unexpired consent, if any."""
        return self._own if self._own_until > self.clock() else None

    def record(self, member: int, wanted: EpochProposal) -> None:
        """Record another voter's consent."""
        if member in self.voters():
            self._others[member] = (wanted, self.clock() + LASTS_S)
            for removed in self._others.keys() - set(self.voters()):
                del self._others[removed]

    def count(self, wanted: EpochProposal) -> int:
        """Count the consenting voters, including this one."""
        now = self.clock()
        others = sum(consent == wanted and until > now for consent, until in self._others.values())
        return others + (self.current() == wanted)

    def needed(self) -> int:
        """Return the number of consents needed to switch."""
        return quorum(len(self.voters()))

    def allows(self, data: bytes) -> bool:
        """Whether this member accepts the encoded entry that ends the epoch."""
        epoch = decode_epoch(data)
        if epoch is None:
            return False
        wanted = EpochProposal(epoch.number, epoch.mode, epoch.pinned)
        return self.current() == wanted or self.count(wanted) > faults(len(self.voters()))

    def clear(self) -> None:
        """Reset for a new epoch."""
        self._own = None
        self._others.clear()


class ProposalValidator:
    """Implements `pbft.normal_case.Acceptable`."""

    def __init__(self, machine_time: MachineTime, consents: Consents) -> None:
        self._time = machine_time
        self._consents = consents

    def acceptable(self, origin: int, kind: int, data: bytes) -> bool:
        if kind == COMMAND:
            return self._time.allows(data)
        return kind != EPOCH or self._consents.allows(data)
