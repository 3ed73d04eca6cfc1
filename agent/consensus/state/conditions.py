"""What a request can wait for in a lock, election or barrier. An agent without a replica sends the condition to one that has it.

`check` returns None while the request must keep waiting. The state that it is given includes the command that began the wait.
"""

from typing import Any, Final, Literal

from msgspec import Struct

from agent.consensus.machine.barriers import BARRIERS
from agent.consensus.machine.locks import ELECTIONS
from agent.consensus.machine.machine import Machine
from agent.consensus.state.encoding import election_json
from agent.consensus.state.responses import Election

Topic = tuple[str, bytes]
"""A part of the state machine and a name in it."""
GONE: Final = 0
"""In place of a token or generation: the lease has ended, or another request has withdrawn the claim."""


class LockTurn(Struct, frozen=True, array_like=True, tag="lock"):
    """A waiter becomes the holder of a lock, or the leader of an election. Result: its token, or GONE."""

    kind: Literal["locks", "elections"]
    name: bytes
    lease: int
    owner: str

    @property
    def topic(self) -> Topic:
        return self.kind, self.name

    def check(self, machine: Machine) -> int | None:
        table = machine.elections.table if self.kind == ELECTIONS else machine.locks.table
        lock, claimant = table.get(self.name), (self.lease, self.owner)
        if lock is None:
            return GONE
        if lock.holder == claimant:
            return lock.token
        return None if claimant in lock.waiting else GONE


class BarrierOpen(Struct, frozen=True, array_like=True, tag="open"):
    """All parties have entered. Result: the generation, or GONE."""

    name: bytes
    lease: int
    owner: str

    @property
    def topic(self) -> Topic:
        return BARRIERS, self.name

    def check(self, machine: Machine) -> int | None:
        barrier = machine.barriers.table.get(self.name)
        if barrier is None or (self.lease, self.owner) not in barrier.inside:
            return GONE
        return barrier.generation or None


class BarrierEmpty(Struct, frozen=True, array_like=True, tag="empty"):
    """All parties of a generation have left. Result: that generation."""

    name: bytes
    generation: int

    @property
    def topic(self) -> Topic:
        return BARRIERS, self.name

    def check(self, machine: Machine) -> int | None:
        barrier = machine.barriers.table.get(self.name)
        is_occupied = barrier is not None and barrier.generation == self.generation
        return None if is_occupied else self.generation


class ElectionChange(Struct, frozen=True, array_like=True, tag="election"):
    """An election differs from the description `known`. Result: the new description."""

    name: bytes
    known: Any

    @property
    def topic(self) -> Topic:
        return ELECTIONS, self.name

    def check(self, machine: Machine) -> Election | None:
        current = election_json(machine, self.name)
        return None if current == self.known else current


Condition = LockTurn | BarrierOpen | BarrierEmpty | ElectionChange
