"""Presents other agents' memory as a read-only tier, queried at the key's owner.

It comes after the Redis tiers, and the owner grants fill leases only if they do not. Peer copies are not tracked, so namespaces with
Redis use peers only in `ttl` mode.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from cachetools import FIFOCache

from agent.cache.objects.core import record as records
from agent.cache.objects.core import version as versions
from agent.cache.objects.core.record import Record, RecordError
from agent.cache.objects.core.store import Namespace, name_of
from agent.cache.objects.core.version import Version
from agent.cache.objects.interfaces import PEER
from agent.cache.peers.core.interfaces import NO_PEERS, Outcome, PeerCacheClient
from agent.cache.peers.core.leases import FOUND, LEASED, NOT_OWNER, OVER, PASS, WAIT
from agent.cache.redis.interfaces import (
    Absent,
    Continuity,
    Found,
    Key,
    LastPurges,
    Leased,
    Mismatch,
    Older,
    Purge,
    PurgePage,
    Stored,
    TierError,
    Void,
    Wait,
)

SPACE: Final = "objects"
HELD_MAX: Final = 65_536
MANY_AT_ONCE: Final = 32
WAITS_MAX: Final = 4_096
"""Maximum keys with a pending wait at their owner. Further keys are polled."""
TAKEN_S: Final = 0.5
"""A lease granted during a wait passes to the next agent unless a local request claims it within this time."""


class PeerTier:
    """A read-only `Tier`. It tracks leases granted by key owners until they are completed or released."""

    name = PEER

    def __init__(self, client: PeerCacheClient, lease_ms: int, came: Callable[[bytes, Outcome], None] = lambda name, outcome: None) -> None:
        """`came` is called when a wait for another agent's load ends with the object or a lease."""
        self._client = client
        self._lease_ms = lease_ms
        self._on_wait_ended = came
        self._held: FIFOCache[bytes, Outcome] = FIFOCache(HELD_MAX)
        self._unclaimed: dict[bytes, Outcome] = {}
        """Leases granted during a wait that no local request has claimed yet."""
        self._waits: dict[bytes, asyncio.Task[None]] = {}

    @property
    def available(self) -> bool:
        return True

    @property
    def writable(self) -> bool:
        return False

    async def get(self, key: Key) -> bytes | None:
        outcome = await self._client.lookup_at_owner(SPACE, name_of(*key))
        if outcome.kind == FOUND:
            return outcome.body
        return None

    async def find(self, key: Key, decided: Version | None, *, everywhere: bool) -> list[bytes] | None:
        """Return the key's records at the peers near its owner or at all of them, or None if one did not respond."""
        wanted = versions.encode(decided) if decided is not None else b""
        return await self._client.find_records(SPACE, name_of(*key), wanted, everywhere=everywhere)

    async def copy(self, key: Key, record: bytes) -> None:
        await self._client.copy_record(SPACE, name_of(*key), record)

    async def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        found: list[bytes | None] = []
        for at in range(0, len(keys), MANY_AT_ONCE):
            found.extend(await asyncio.gather(*(self.get(key) for key in keys[at : at + MANY_AT_ONCE])))
        return found

    async def get_or_lease(self, key: Key, token: int, lease_ms: int, *, seen: Version | None = None) -> Found | Leased | Wait:
        name = name_of(*key)
        given = self._unclaimed.pop(name, None)
        outcome = given if given is not None else await self._client.fill(SPACE, name, 0.0)
        if outcome.kind == FOUND:
            if seen is not None and _version(outcome.body) == seen:
                raise TierError("busy", "the key's owner has the same version")  # fall back to the local lease
            return Found(outcome.body)
        if outcome.kind in (LEASED, NO_PEERS, PASS):
            if outcome.kind == LEASED:
                self._held[name] = outcome
            return Leased(token, None)
        if outcome.kind in (OVER, WAIT):
            if name not in self._waits and len(self._waits) < WAITS_MAX:
                self._waits[name] = asyncio.ensure_future(self._wait(name))
            return Wait(self._lease_ms, None)
        raise TierError("moved" if outcome.kind == NOT_OWNER else "timeout")

    async def _wait(self, name: bytes) -> None:
        """Wait at the key's owner until the current loader finishes or fails."""
        try:
            outcome = await self._client.fill(SPACE, name, self._lease_ms / 1000.0)
            if outcome.kind == LEASED:
                self._unclaimed[name] = outcome
            self._on_wait_ended(name, outcome)
            if outcome.kind == LEASED:
                await asyncio.sleep(TAKEN_S)
                if self._unclaimed.pop(name, None) is not None:
                    self._client.release(outcome, SPACE, name, unshared=False)
        finally:
            self._waits.pop(name, None)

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
        """Do nothing: the record belongs to a peer."""

    async def append_purges(self, namespace: str, purges: Sequence[Purge], ttl_ms: int, *, relayed: int = 0) -> None:
        """Do nothing: every agent receives purges by gossip."""

    async def read_purges(self, namespace: str, position: int) -> PurgePage:
        return PurgePage([], 0, Continuity.COMPLETE)

    async def last_purges(self, namespace: str, tags: Sequence[str]) -> LastPurges:
        return LastPurges([0] * len(tags), 0)

    async def newest_stamp(self, namespace: str) -> int:
        """Peers announce their writes by gossip."""
        return 0

    async def reserve_stamp(self, namespace: str, stamp: int, margin_ms: int = 0) -> None:
        """Do nothing: a gossiped purge invalidates loads by its arrival."""

    async def open_generation(self, namespace: str) -> int:
        """Peers keep no purge history."""
        return 0

    def on_failover(self, callback: Callable[[], None]) -> bool:
        return False

    # -- completing leases

    def wrote(self, namespace: Namespace, key: bytes, record: Record, stored: bool) -> None:
        """Publish a new record. `stored` means that other agents can find it in a tier."""
        name = name_of(namespace.name, key)
        held = self._held.pop(name, None)
        if held is not None:
            self._client.offer(held, SPACE, name, records.encode(record))
        elif not stored:
            self._client.offer_to_owner(SPACE, name, records.encode(record))

    def gave_up(self, namespace: str, key: bytes, *, is_uncacheable: bool = False) -> bool:
        """Release an unused lease. If the load's result `is_uncacheable`, the agents that wait for it all load their own."""
        name = name_of(namespace, key)
        held = self._held.pop(name, None)
        if held is not None:
            self._client.release(held, SPACE, name, unshared=is_uncacheable)
        return held is not None


def _version(data: bytes) -> Version | None:
    try:
        return records.version_of(data)
    except RecordError:
        return None
