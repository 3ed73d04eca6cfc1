"""Presents other agents' memory as a read-only tier, queried at the key's owner.

It comes after the Redis tiers, and the owner grants fill leases only if they do not. Peer copies are not tracked, so namespaces with
Redis use peers only in `ttl` mode.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

from agent.core.objects import record as records
from agent.core.objects.record import Record, RecordError
from agent.core.objects.store import Namespace, name_of
from agent.core.objects.version import Version
from agent.core.peer_cache.interfaces import ALONE, Outcome, PeerCacheClient
from agent.core.peer_cache.leases import FOUND, LEASED, NOT_MINE, OVER, WAIT
from agent.objects.interfaces import PEER
from agent.runtime.redis.interfaces import Absent, Found, Key, Leased, Mismatch, Older, Stored, TierError, Void, Wait

SPACE: Final = "objects"
HELD_MAX: Final = 65_536
MANY_AT_ONCE: Final = 32
WAITS_MAX: Final = 4_096
"""Keys whose homes are asked to tell when they have come; of more, the home is asked now and then."""
TAKEN_S: Final = 0.5
"""A lease that came while we waited and that nobody here takes goes to the next agent."""


class PeerTier:
    """A `Tier`, for reading. Leases that the home gave are remembered until what came of them is told."""

    name = PEER

    def __init__(
        self, fellows: PeerCacheClient, lease_ms: int, came: Callable[[bytes, Outcome], None] = lambda place, outcome: None
    ) -> None:
        """came: called when something comes of what another loads: the object, or leave for us to load it."""
        self._fellows = fellows
        self._lease_ms = lease_ms
        self._came = came
        self._held: OrderedDict[bytes, Outcome] = OrderedDict()
        self._given: dict[bytes, Outcome] = {}
        """Leases that came to us while we waited, and that nobody here has taken yet."""
        self._waits: dict[bytes, asyncio.Task[None]] = {}

    @property
    def available(self) -> bool:
        return True

    @property
    def writable(self) -> bool:
        return False

    async def get(self, key: Key) -> bytes | None:
        outcome = await self._fellows.ask_home(SPACE, name_of(*key))
        if outcome.kind == FOUND:
            return outcome.body
        return None

    async def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        found: list[bytes | None] = []
        for at in range(0, len(keys), MANY_AT_ONCE):
            found.extend(await asyncio.gather(*(self.get(key) for key in keys[at : at + MANY_AT_ONCE])))
        return found

    async def get_or_lease(self, key: Key, token: int, lease_ms: int, *, seen: Version | None = None) -> Found | Leased | Wait:
        place = name_of(*key)
        given = self._given.pop(place, None)
        outcome = given if given is not None else await self._fellows.fill(SPACE, place, 0.0)
        if outcome.kind == FOUND:
            if seen is not None and _version(outcome.body) == seen:
                raise TierError("busy", "the key's owner has the same version")  # the asker's own lease decides, then
            return Found(outcome.body)
        if outcome.kind in (LEASED, ALONE):
            if outcome.kind == LEASED:
                self._held[place] = outcome
                if len(self._held) > HELD_MAX:
                    self._held.popitem(last=False)
            return Leased(token, None)
        if outcome.kind in (OVER, WAIT):
            if place not in self._waits and len(self._waits) < WAITS_MAX:
                self._waits[place] = asyncio.ensure_future(self._wait(place))
            return Wait(self._lease_ms, None)
        raise TierError("moved" if outcome.kind == NOT_MINE else "timeout")

    async def _wait(self, place: bytes) -> None:
        """Be told at once when the one that loads it is done, or gone."""
        try:
            outcome = await self._fellows.fill(SPACE, place, self._lease_ms / 1000.0)
            if outcome.kind == LEASED:
                self._given[place] = outcome
            self._came(place, outcome)
            if outcome.kind == LEASED:
                await asyncio.sleep(TAKEN_S)
                if self._given.pop(place, None) is not None:
                    self._fellows.release(outcome, SPACE, place, unshared=False)
        finally:
            self._waits.pop(place, None)

    def stop(self) -> None:
        for wait in list(self._waits.values()):
            wait.cancel()

    async def release(self, key: Key, token: int) -> bool:
        return self.gave_up(key.namespace, key.key)

    async def put(
        self, key: Key, record: bytes, ttl_ms: int, *, token: int = 0, expect: Version | Absent | None = None
    ) -> Stored | Older | Void | Mismatch:
        raise TierError("read_only")

    async def put_many(self, items: Sequence[tuple[Key, bytes, int]]) -> list[Stored | Older | TierError]:
        return [TierError("read_only") for _ in items]

    async def delete(self, key: Key, tombstone: bytes, ttl_ms: int) -> Stored | Older:
        raise TierError("read_only")

    async def drop(self, key: Key) -> None:
        """It is the peer's."""

    async def tag_clocks(self, tags: Sequence[tuple[str, str]]) -> list[int]:
        return [0] * len(tags)

    async def purge_tag(self, namespace: str, tag: str, stamp: int, ttl_ms: int) -> None:
        """Every agent hears of purges by gossip."""

    async def purge_generation(self, namespace: str, *, create: bool = False) -> int:
        """Peers keep no purge history."""
        return 0

    # -- what became of it

    def wrote(self, part: Namespace, key: bytes, record: Record, stored: bool) -> None:
        """Here is a new record. stored: in a tier, where others find it."""
        place = name_of(part.name, key)
        held = self._held.pop(place, None)
        if held is not None:
            self._fellows.offer(held, SPACE, place, records.encode(record))
        elif not stored:
            self._fellows.tell_home(SPACE, place, records.encode(record))

    def gave_up(self, namespace: str, key: bytes) -> bool:
        """Nothing comes of a lease."""
        place = name_of(namespace, key)
        held = self._held.pop(place, None)
        if held is not None:
            self._fellows.release(held, SPACE, place, unshared=False)
        return held is not None


def _version(data: bytes) -> Version | None:
    try:
        return records.version_of(data)
    except RecordError:
        return None
