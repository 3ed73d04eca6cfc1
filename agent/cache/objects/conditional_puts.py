"""Decides where a conditional put is compared, and compares it through the consensus group if no tier stores the object.

The group holds only the key's floor: the version of its last conditional put. Values stay in the agents' memory. The writer reads the
floor, finds the newest value among its peers, checks the condition, and replaces the floor by compare-and-set. Of two writers that saw the
same value, only one can replace the floor.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Final

from cachetools import TTLCache

from agent.cache.objects.core import record as records
from agent.cache.objects.core import version as versions
from agent.cache.objects.core.affinity import named_regions
from agent.cache.objects.core.policy import LOCAL
from agent.cache.objects.core.record import Record
from agent.cache.objects.core.store import Namespace, name_of
from agent.cache.objects.core.version import Version
from agent.cache.objects.interfaces import L3, PEER, Refused, VersionOracle, Write, WriteResult
from agent.cache.objects.put_request import STAMPS_MAX, PutRequest
from agent.cache.objects.writing import Writer, affinity_of, check
from agent.cache.peers.core.messages import BODY_BYTES_MAX, KEY_BYTES_MAX
from agent.cache.redis.interfaces import Key

NO_COMMON_PLACE: Final = (
    "the cluster's agents have no common place to decide a conditional put: configure tiers.l2, or both consensus and cluster.peers"
)
NO_L3: Final = (
    "the linked regions have no common place to decide a conditional put: "
    "give the object the affinity `local` or this region's name, or store it in a shared tiers.l3"
)
UNREACHABLE: Final = (
    "an agent that may hold the object does not respond, so nothing was written: try again. "
    "If this lasts, check that all the region's agents reach each other at `cluster.peers.bind`"
)
RECORD_BYTES_MAX: Final = BODY_BYTES_MAX - 2 * KEY_BYTES_MAX
"""Leaves room for the key in a message to a peer."""
POLL_S: Final = 0.05
JOIN_WAIT_S: Final = 2.0
PEERS_WAIT_S: Final = 5.0
"""Half of the SDKs' timeout, and enough to detect a crash."""
FLOOR_TTL_MS: Final = 60_000
"""Exceeds the time between a writer's reading of a floor and its replacing it. Later, the copies at peers tell of the write."""
UNCONFIRMED_S: Final = 600.0


class ConditionalPuts:
    """Without a cluster, the agent knows of no other writer, and compares in its own memory."""

    def __init__(self, writer: Writer, region: str, wall_s: Callable[[], float]) -> None:
        self._writer = writer
        self._region = region
        self._wall_s = wall_s
        self.proposals: TTLCache[tuple[bytes, bytes], bytes] = TTLCache(math.inf, UNCONFIRMED_S)
        """By name and version, the records whose floor the group may have accepted without this agent knowing it yet."""
        self.has_members: Callable[[], bool] = lambda: False
        """Returns whether the cluster has another member that did not leave."""
        self.has_joined: Callable[[], bool] = lambda: True
        """Returns whether the agent has had the chance to learn of other members and regions."""
        self.has_regions: Callable[[], bool] = lambda: False
        """Returns whether objects are coherent with a linked region."""

    async def put(self, namespace: Namespace, key: bytes, put_request: PutRequest) -> WriteResult:
        """Raises Refused."""
        writer = self._writer
        tiers = [tier.name for tier in writer.tiers(namespace)]
        if L3 not in tiers:
            await self.wait_for_join()
            affinity = affinity_of(namespace, put_request)
            if affinity != LOCAL and named_regions(affinity) != [self._region] and self.has_regions():
                raise Refused("tier_unavailable", NO_L3, is_permanent=True)
        if not tiers and self.has_members() and (writer.oracle is None or writer.peers is None):
            raise Refused("tier_unavailable", NO_COMMON_PLACE, is_permanent=True)
        if tiers or writer.oracle is None:
            return await writer.put(namespace, key, put_request)
        return await self._put_by_consensus(namespace, key, put_request, writer.oracle)

    async def wait_for_join(self) -> None:
        """An agent that has just started would take itself for the only writer."""
        for _ in range(round(JOIN_WAIT_S / POLL_S)):
            if self.has_joined():
                return
            await asyncio.sleep(POLL_S)

    async def _put_by_consensus(self, namespace: Namespace, key: bytes, put_request: PutRequest, oracle: VersionOracle) -> WriteResult:
        """Each retry implies that another writer has succeeded."""
        writer = self._writer
        is_linearizable = namespace.policy.coherence == "linearizable"
        scope = namespace.name if is_linearizable else f"{namespace.name}@{self._region}"  # peers share objects only within a region
        for _ in range(STAMPS_MAX):
            floor = await oracle.floor(scope, key)
            current, newest = await self.find(namespace, key, floor)
            if current is not None and current.version in put_request.tried:  # the response to an earlier attempt was lost
                return await self._complete(namespace, key, current)
            if is_linearizable and newest is not None and newest != floor:
                await oracle.raise_to(scope, key, floor := newest)
            check(put_request.expect, current)
            record = writer.record(namespace, put_request, writer.version(namespace, key, put_request.tags, newest))
            proposal = self._propose(namespace, key, record)
            put_request.tried.append(record.version)
            has_won = await oracle.replace(scope, key, floor, record.version, 0 if is_linearizable else FLOOR_TTL_MS)
            self.proposals.pop(proposal, None)
            if has_won:
                return await self._complete(namespace, key, record)
        raise Refused("compare_failed", "the object is being written concurrently: read it again")

    def _propose(self, namespace: Namespace, key: bytes, record: Record) -> tuple[bytes, bytes]:
        """Let peers find the record as soon as the group has accepted its version. Raises Refused."""
        data = records.encode(record)
        if self._writer.peers is not None and len(data) > RECORD_BYTES_MAX:
            raise Refused("too_large", f"without Redis, a conditional put has at most {RECORD_BYTES_MAX} bytes")
        proposal = name_of(namespace.name, key), versions.encode(record.version)
        self.proposals[proposal] = data
        return proposal

    async def _complete(self, namespace: Namespace, key: bytes, record: Record) -> WriteResult:
        """Store the record, unless a later write or purge has overtaken the group's response."""
        writer = self._writer
        writer.leases.invalidate(name_of(namespace.name, key))
        if writer.store.replaced(namespace, key, record) or writer.store.purged(namespace, record):
            return WriteResult(record.version, ())
        result = writer.store_in_l1(namespace, key, record, [], [])
        await writer.notify_written(Write(namespace.name, key, record.version, record.affinity))
        if writer.peers is not None:
            await writer.peers.copy(Key(namespace.name, key), records.encode(record))
        return result

    async def find(self, namespace: Namespace, key: bytes, floor: Version | None) -> tuple[Record | None, Version | None]:
        """Return the key's current record, and its newest version even if no agent has that value any longer. Raises Refused.

        L1 is corrected, or a client that rereads and retries would never make progress.
        """
        writer, store = self._writer, self._writer.store
        found = await self._ask(namespace, key, floor, everywhere=False)
        if not any(floor is None or record.version.rank >= floor.rank for record in found):
            found = await self._ask(namespace, key, floor, everywhere=True)
        known = filter(None, (floor, writer.seen(namespace, key), *(record.version for record in found)))
        newest = max(known, key=lambda version: version.rank, default=None)
        if newest is None:
            return None, None
        current = next((record for record in found if record.version == newest and self._is_valid(namespace, key, record)), None)
        store.supersede(namespace, key, newest)
        if current is not None and writer.seen(namespace, key) != newest:
            writer.keep_newer(namespace, key, current, PEER)
        return current, newest

    def _is_valid(self, namespace: Namespace, key: bytes, record: Record) -> bool:
        store = self._writer.store
        is_expired = self._wall_s() * 1000 >= record.stale_until_ms
        return not (is_expired or store.replaced(namespace, key, record) or store.purged(namespace, record))

    async def _ask(self, namespace: Namespace, key: bytes, floor: Version | None, *, everywhere: bool) -> list[Record]:
        """Return the peers' records and this agent's, waiting out a change of members. Raises Refused."""
        writer = self._writer
        deadline = writer.loop.time() + PEERS_WAIT_S
        name, peers = Key(namespace.name, key), writer.peers
        while (theirs := await peers.find(name, floor, everywhere=everywhere) if peers is not None else []) is None:
            if writer.loop.time() >= deadline:
                raise Refused("tier_unavailable", UNREACHABLE)
            await asyncio.sleep(POLL_S)
        proposed = self.proposals.get((name_of(*name), versions.encode(floor))) if floor is not None else None
        return list(filter(None, (writer.alive(namespace, key), writer.decoded(proposed), *map(writer.decoded, theirs))))
