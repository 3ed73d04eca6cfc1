"""Decides conditional writes at a key's owner, whose own memory may lack the key after a join, a restart or an eviction.

1. The owner asks the key's witnesses for their records. Each must respond, name the same group, and see a majority of the fleet.
2. If its membership has not changed meanwhile, it compares with the newest record and stores the write, in one step.
3. It responds once a majority of the group has the write, so that the side that survives a crash or a partition has it too.

Two owners cannot both get through: one is a witness of the other, or counts it as failed and so needs a majority without it. Each step that
does not complete yields NOT_OWNER, and the writer tries again.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Final, Protocol, runtime_checkable

from agent.cache.peers.core.electorate import GROUP_SIZE, Electorate, Roster, keepers
from agent.cache.peers.core.interfaces import NO_MAJORITY, NO_RESPONSE, Outcome
from agent.cache.peers.core.leases import BUSY, FOUND, NOT_OWNER
from agent.cache.peers.core.messages import (
    BODY_BYTES_MAX,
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
from agent.cache.peers.owner import PAGE_BYTES_MAX, PAGE_KEYS_MAX

RETRY_S: Final = 0.1
STALLED_S: Final = 5.0
"""A handover ends after this long without progress."""
NEWCOMERS_MAX: Final = 0.25
"""The share of new members at which records move. Below it, a whole group consists of them for at most one key in 16,000."""
SETTLE_S: Final = 1.0
"""Lets a change of members reach all agents, and invalidations that this one has missed reach it."""
SUCCESSOR_WAIT_S: Final = 2.0
"""In a rolling update, the last agent's successor can be ready before gossip has announced it."""
ENTRY_BYTES: Final = 16
"""A page's framing for one record."""

Send = Callable[[str, PeerRequest], Awaitable[Outcome]]
"""Sends a request to a peer. It yields NO_RESPONSE instead of raising."""
Receivers = Callable[[bytes], Iterable[str]]
"""Names the agents that should get a key's record."""


class RecordSpace(Protocol):
    def record_keys(self) -> list[bytes]:
        """Return the keys that only agents store."""

    def decided_keys(self) -> list[bytes]:
        """Return those of the keys for which `mark_decided` was called."""

    def mark_decided(self, key: bytes) -> None: ...

    def record_of(self, key: bytes) -> bytes | None:
        """Return the key's last known write, even if that is stale or a deletion."""

    def is_full_for(self, key: bytes, body: bytes) -> bool:
        """Return whether the record is for a new key, and would evict others."""

    def take(self, key: bytes, body: bytes, shift_s: float) -> bool: ...


class Handover:
    """Sends records to their keys' owners before the witnesses of a conditional write could no longer find them.

    That happens when this agent stops, and when so many agents join that they displace it from its keys' groups.

    A record that a conditional write has decided must also outlast a crash. It goes to all its keepers, after every change of members.
    """

    def __init__(
        self, name: str, space_name: str, space: RecordSpace, electorate: Electorate, ring_of: Callable[[frozenset[str]], Ring], send: Send
    ) -> None:
        self._name = name
        self._space_name = space_name
        self._space = space
        self._electorate = electorate
        self._ring_of = ring_of
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._settled: frozenset[str] = frozenset()
        """The members that have stayed since records last moved."""
        self._moving: asyncio.Task[None] | None = None
        self._kept_by: frozenset[str] = frozenset()
        """The members when decided records last moved."""
        self._stayed: frozenset[str] = frozenset()
        """Those of them that have not been away since."""
        self._keeping: asyncio.Task[None] | None = None

    async def drain(self) -> bool:
        """Hand over every record, and return whether the owners took them."""
        if self._space.decided_keys():
            await self._wait_for_successor()
        decided = self._space.decided_keys()
        others = list(set(self._space.record_keys()).difference(decided))
        are_taken = await asyncio.gather(
            self._hand_over(decided, self._electorate.keepers, DECIDED),
            self._hand_over(others, lambda key: [self._electorate.owner(key)]),
        )
        return all(are_taken)

    def on_roster_changed(self) -> None:
        self._settled &= self._electorate.roster.members
        if self._is_displaced() and (self._moving is None or self._moving.done()):
            self._moving = self._loop.create_task(self._move_to_newcomers())
        self._stayed &= self._electorate.roster.members
        if self._keeping is None or self._keeping.done():
            self._keeping = self._loop.create_task(self._follow_keepers())

    def stop(self) -> None:
        for task in (self._moving, self._keeping):
            if task is not None:
                task.cancel()

    async def _wait_for_successor(self) -> None:
        for _ in range(round(SUCCESSOR_WAIT_S / RETRY_S)):
            if self._electorate.roster.members:
                return
            await asyncio.sleep(RETRY_S)

    async def _follow_keepers(self) -> None:
        """A minority sends nothing, because its records may have been replaced."""
        while not self._stayed == self._kept_by == self._electorate.roster.members:
            await asyncio.sleep(SETTLE_S)
            if not self._electorate.has_majority(self._loop.time()):
                return
            former, stayed = self._kept_by, self._stayed
            self._kept_by = self._stayed = self._electorate.roster.members
            if keys := self._space.decided_keys():
                await self._copy_to_new_keepers(keys, self._ring_of(former), stayed)

    async def _copy_to_new_keepers(self, keys: list[bytes], former: Ring, stayed: frozenset[str]) -> None:
        def new_keepers(key: bytes) -> set[str]:
            return set(self._electorate.keepers(key)) - stayed.intersection(keepers(former, key))

        await self._hand_over(keys, new_keepers, DECIDED)

    def _is_displaced(self) -> bool:
        members = self._electorate.roster.members
        return self._electorate.size > GROUP_SIZE and len(members - self._settled) > len(members) * NEWCOMERS_MAX

    async def _move_to_newcomers(self) -> None:
        while self._is_displaced():
            former, self._settled = self._settled | {self._name}, self._electorate.roster.members
            if keys := self._space.record_keys():
                await self._move_from(self._ring_of(former), keys)

    async def _move_from(self, former: Ring, keys: list[bytes]) -> None:
        def owner_if_displaced(key: bytes) -> list[str]:
            return [self._electorate.owner(key)] if self._name in former.nearest(key, GROUP_SIZE) else []

        await self._hand_over(keys, owner_if_displaced)

    async def _hand_over(self, keys: list[bytes], receivers: Receivers, token: int = 0) -> bool:
        progressed_at = self._loop.time()
        taken: dict[str, set[bytes]] = defaultdict(set)
        while keys and self._electorate.roster.members:
            unsent: set[bytes] = set()
            for name, wanted in (await self._by_receiver(keys, receivers)).items():
                missing = [key for key in wanted if key not in taken[name]]
                if await self._send_all(name, missing, token):
                    taken[name].update(missing)
                else:
                    unsent.update(missing)
            if len(unsent) < len(keys):
                progressed_at = self._loop.time()
            elif self._loop.time() - progressed_at >= STALLED_S:
                return False
            if keys := list(unsent):
                await asyncio.sleep(RETRY_S)
        return True

    async def _by_receiver(self, keys: list[bytes], receivers: Receivers) -> dict[str, list[bytes]]:
        found = defaultdict(list)
        for count, key in enumerate(keys, 1):
            for name in receivers(key):
                if name != self._name:
                    found[name].append(key)
            if count % PAGE_KEYS_MAX == 0:
                await asyncio.sleep(0)
        return found

    async def _send_all(self, name: str, keys: list[bytes], token: int) -> bool:
        for page in self._pages(keys):
            outcome = await self._send(name, PeerRequest(0, COPY, self._space_name, b"", token, body=encode_page(page)))
            if outcome.kind != STORED:
                return False
        return True

    def _pages(self, keys: list[bytes]) -> Iterator[list[tuple[bytes, bytes]]]:
        """Each page is read just before it is sent, so that it holds nothing that was invalidated meanwhile."""
        page: list[tuple[bytes, bytes]] = []
        page_bytes = 0
        for key in keys:
            record = self._space.record_of(key)
            size = len(key) + len(record or b"") + ENTRY_BYTES
            if record is None or size > BODY_BYTES_MAX - PAGE_BYTES_MAX:
                continue
            page.append((key, record))
            page_bytes += size
            if page_bytes >= PAGE_BYTES_MAX or len(page) >= PAGE_KEYS_MAX:
                yield page
                page, page_bytes = [], 0
        if page:
            yield page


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
