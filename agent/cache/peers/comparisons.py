"""Decides conditional writes at a key's owner, whose own memory may lack the key after a join, a restart or an eviction.

1. The owner asks the key's witnesses for their records. Each must respond, name the same group, and see a majority of the fleet.
2. If its membership has not changed meanwhile, it compares with the newest record and stores the write, in one step.
3. It responds once a majority of the group has the write, so that the side that survives a crash or a partition has it too.

Two owners cannot both get through: one is a witness of the other, or counts it as failed and so needs a majority without it. Each step that
does not complete yields NOT_OWNER, and the writer tries again.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol, runtime_checkable

from agent.cache.peers.core.electorate import Electorate, Roster
from agent.cache.peers.core.interfaces import NO_MAJORITY, NO_RESPONSE, Outcome
from agent.cache.peers.core.leases import BUSY, FOUND, NOT_OWNER
from agent.cache.peers.core.messages import (
    COMPARE,
    COPY,
    DECIDED,
    LOOKUP,
    NOTHING,
    STORED,
    WITNESS,
    PeerRequest,
    Unreadable,
    decode_page,
    encode_page,
)
from agent.cache.peers.core.ring import Ring
from agent.cache.peers.handover import Handover, RecordSpace, Send


@runtime_checkable
class ComparingSpace(RecordSpace, Protocol):
    """A `CacheSpace` that supports conditional writes. Its keys determine their owners themselves."""

    def compare_and_set(self, key: bytes, body: bytes, witnessed: list[bytes]) -> tuple[int, bytes]:
        """Return the outcome and a body, which with STORED is the new record. Repeating a write yields STORED again."""


class Membership(Protocol):
    name: str

    def has_joined(self) -> bool:
        """Whether this agent knows the members that were there when it started."""

    def has_failed(self, name: str) -> bool: ...


class Comparisons:
    """One space's conditional writes. `refresh` applies pending membership changes through `update`."""

    def __init__(
        self,
        name: str,
        space: ComparingSpace,
        membership: Membership,
        ring_of: Callable[[frozenset[str]], Ring],
        refresh: Callable[[], None],
        send: Send,
    ) -> None:
        self.space = space
        self._space_name = name
        self._membership = membership
        self._refresh = refresh
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._electorate = Electorate(ring_of, membership.has_failed)
        self.handover = Handover(membership.name, name, space, self._electorate, ring_of, send)

    def update(self, roster: Roster) -> None:
        if roster != self._electorate.roster:
            self._electorate.update(roster, self._loop.time())
            self.handover.on_roster_changed()

    async def compare(self, key: bytes, body: bytes) -> Outcome:
        """Have the key's owner decide a conditional write."""
        if not self._has_majority():
            return Outcome(NO_MAJORITY)
        owner = self._electorate.owner(key)
        if owner == self._membership.name:
            return await self.decide(key, body)
        return await self._send(owner, PeerRequest(0, COMPARE, self._space_name, key, body=body))

    async def decide(self, key: bytes, body: bytes) -> Outcome:
        """Decide a conditional write as the key's owner."""
        if not self._membership.has_joined() or not self._has_majority():
            return Outcome(NOT_OWNER)
        roster, group = self._electorate.roster, self._electorate.group(key)
        witnessed = await self._ask(group.witnesses, key, group.digest) if group.owner == self._membership.name else None
        self._refresh()
        if witnessed is None or self._electorate.roster is not roster:
            return Outcome(NOT_OWNER)
        kind, record = self.space.compare_and_set(key, body, witnessed)
        if kind != STORED:
            return Outcome(kind, body=record)
        self.space.mark_decided(key)
        return Outcome(STORED if await self._replicate(key, record) else NOT_OWNER)

    async def records(self, key: bytes) -> list[bytes] | None:
        """Return the records that the rest of the key's group holds, or None if it is not known yet or one agent did not respond."""
        if not self._membership.has_joined():
            return None
        self._refresh()
        group = self._electorate.group(key)
        return await self._ask(tuple({group.owner, *group.witnesses} - {self._membership.name}), key, 0)

    def serve(self, request: PeerRequest) -> Outcome:
        """Handle a WITNESS or COPY request."""
        return self._witness(request.key, request.token) if request.kind == WITNESS else self._take(request.body, request.token)

    def _has_majority(self) -> bool:
        self._refresh()
        return self._electorate.has_majority(self._loop.time())

    async def _ask(self, witnesses: tuple[str, ...], key: bytes, digest: int) -> list[bytes] | None:
        older = self._electorate.roster.older
        kinds = {name: LOOKUP if name in older else WITNESS for name in witnesses}
        requests = {name: PeerRequest(0, kind, self._space_name, key, digest) for name, kind in kinds.items()}
        outcomes = await asyncio.gather(*(self._send(name, request) for name, request in requests.items()))
        if any(outcome.kind not in (FOUND, NOTHING) for outcome in outcomes):
            return None
        return [outcome.body for outcome in outcomes if outcome.kind == FOUND]

    def _witness(self, key: bytes, digest: int) -> Outcome:
        if digest and not (self._has_majority() and self._electorate.group(key).digest == digest):
            return Outcome(NOT_OWNER)
        record = self.space.record_of(key)
        return Outcome(NOTHING) if record is None else Outcome(FOUND, body=record)

    async def _replicate(self, key: bytes, record: bytes) -> bool:
        """A witness that has just begun to drain counts, although it takes no copy. The write must not be repeated for it."""
        others = [name for name in self._electorate.keepers(key) if name != self._membership.name]
        request = PeerRequest(0, COPY, self._space_name, b"", DECIDED, body=encode_page([(key, record)]))
        outcomes = await asyncio.gather(*(self._send(name, request) for name in others))
        return all(outcome.kind != NO_RESPONSE for outcome in outcomes)

    def _take(self, page: bytes, token: int) -> Outcome:
        if self._membership.name in self._electorate.roster.draining:
            return Outcome(NOT_OWNER)  # it may have handed its records over already
        try:
            entries = decode_page(page)
        except Unreadable:
            return Outcome(BUSY)
        for key, record in entries:
            if token == DECIDED:
                self.space.take(key, record, 0.0)
                self.space.mark_decided(key)
            elif not self.space.is_full_for(key, record):  # what this agent's clients use is worth more
                self.space.take(key, record, 0.0)
        return Outcome(STORED)
