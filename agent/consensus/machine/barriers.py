"""Double barriers: a set number of participants enter and leave together (Hunt et al., ZooKeeper, 2010; Curator's recipe)."""

from collections.abc import Iterator
from typing import Any, Final, Literal

import msgspec

from agent.consensus.machine.commands import BarrierEnter, BarrierLeave
from agent.consensus.machine.locks import Owner, validation_error
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.registry import CommandType, Part, PartType
from agent.consensus.machine.shared import SharedState

VERSION: Final = 1
BARRIERS: Final = "barriers"


class Barrier:
    """A barrier that opens once `parties` have entered and is deleted when the last one leaves.

    `generation` is the token issued on opening. `left` is set once a participant has left the open barrier.
    """

    __slots__ = ("generation", "inside", "left", "parties")

    def __init__(self, parties: int) -> None:
        self.parties = parties
        self.inside: dict[Owner, None] = {}
        self.generation = 0
        self.left = False

    @property
    def state(self) -> Literal["filling", "open", "draining"]:
        if not self.generation:
            return "filling"
        return "draining" if self.left else "open"


class Barriers(Part):
    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self.table: dict[bytes, Barrier] = {}
        self.by_lease: dict[int, set[bytes]] = {}

    def on_enter(self, command: BarrierEnter) -> Outcome:
        shared = self.shared
        name = command.name
        lease = command.lease
        barrier = self.table.get(name)
        if barrier is not None:
            if barrier.parties != command.parties:
                return Outcome("conflict", shared.revision, (barrier.parties, len(barrier.inside)))
            if (lease, command.owner) in barrier.inside:
                return Outcome("", shared.revision, (lease, barrier.generation))
            if barrier.generation:
                return Outcome("conflict", shared.revision, (barrier.parties, len(barrier.inside)))
        rejection = self._validate(command, barrier)
        if rejection is not None:
            return rejection
        if command.ttl_ms:
            lease = shared.leases.grant(command.ttl_ms)
        if barrier is None:
            self.table[name] = barrier = Barrier(command.parties)
        barrier.inside[(lease, command.owner)] = None
        self.by_lease.setdefault(lease, set()).add(name)
        if len(barrier.inside) == barrier.parties:
            barrier.generation = shared.next_token()
        shared.touch(BARRIERS, name)
        return Outcome("", shared.revision, (lease, barrier.generation))

    def _validate(self, command: BarrierEnter, barrier: Barrier | None) -> Outcome | None:
        shared = self.shared
        limits = shared.limits
        rejection = validation_error(shared, command.name, command.owner)
        if rejection is not None:
            return rejection
        if not 1 <= command.parties <= limits.parties:
            return Outcome("invalid", shared.revision, f"parties {command.parties}: expected 1 to {limits.parties}")
        if command.lease and command.ttl_ms:
            return Outcome("invalid", shared.revision, "both lease and ttl")
        if not command.ttl_ms and not shared.leases.alive(command.lease):
            return Outcome("lease_not_found", shared.revision)
        if barrier is None and len(self.table) >= limits.barriers:
            return Outcome("full", shared.revision, f"barriers: at most {limits.barriers}")
        if command.ttl_ms:
            error, detail = shared.leases.grant_error(command.ttl_ms)
            if error:
                return Outcome(error, shared.revision, detail)
        return None

    def on_leave(self, command: BarrierLeave) -> Outcome:
        barrier = self.table.get(command.name)
        if barrier is None:
            return Outcome("not_found", self.shared.revision)
        participant = (command.lease, command.owner)
        if participant not in barrier.inside:
            return Outcome("not_owner", self.shared.revision)
        generation = barrier.generation
        self._remove_participant(command.name, barrier, participant)
        if not any(lease == command.lease for lease, _ in barrier.inside):
            names = self.by_lease[command.lease]
            names.discard(command.name)
            if not names:
                del self.by_lease[command.lease]
        return Outcome("", self.shared.revision, (generation, len(barrier.inside)))

    def _remove_participant(self, name: bytes, barrier: Barrier, participant: Owner) -> None:
        del barrier.inside[participant]
        barrier.left = barrier.generation > 0
        if not barrier.inside:
            del self.table[name]
        self.shared.touch(BARRIERS, name)

    # -- Part

    def lease_ended(self, lease: int, expired: bool) -> None:
        for name in sorted(self.by_lease.pop(lease, ())):
            barrier = self.table[name]
            for participant in [participant for participant in barrier.inside if participant[0] == lease]:
                self._remove_participant(name, barrier, participant)

    def freeze(self) -> Iterator[Any]:
        rows = [(name, barrier.parties, list(barrier.inside), barrier.generation, barrier.left) for name, barrier in self.table.items()]
        rows.sort()
        return iter(rows)

    def load(self, version: int, rows: Iterator[Any]) -> None:
        for row in rows:
            name, parties, inside, generation, left = msgspec.convert(row, tuple[bytes, int, list[Owner], int, bool])
            barrier = Barrier(parties)
            barrier.inside = dict.fromkeys(inside)
            barrier.generation = generation
            barrier.left = left
            self.table[name] = barrier
            for lease, _ in inside:
                self.by_lease.setdefault(lease, set()).add(name)


BARRIERS_PART: Final = PartType(
    BARRIERS, VERSION, Barriers, (CommandType(BarrierEnter, Barriers.on_enter), CommandType(BarrierLeave, Barriers.on_leave))
)
