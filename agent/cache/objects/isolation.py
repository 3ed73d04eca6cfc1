"""Keeps the objects of each Kubernetes namespace apart, without losing those that 0.9 has stored.

In the Kubernetes namespace `prod`, the object namespace `profiles` has the qualified name `profiles@prod` in Redis, peers, gossip and
consensus. Release 0.9 knows only the plain name. One of the two is *current*: the plain name while an agent of 0.9 runs, and otherwise
the qualified one. A read tries the current name and then the other. A write goes to the current name and then deletes the other's record.
Only a conditional put stays where the object is, so that one place decides it.

A plain record that evidently belongs to another Kubernetes namespace is neither served nor replaced: its key has only the qualified name.
For the same reason, a purge is sent under the plain name only while that is current. `Purges` and `ObjectStore` apply the qualified name's
purges to the plain records that this agent reads.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import NamedTuple

from agent.cache.objects.conditional_puts import JOIN_WAIT_S, POLL_S
from agent.cache.objects.core.item import Item
from agent.cache.objects.core.origin import is_foreign
from agent.cache.objects.core.record import Record
from agent.cache.objects.core.store import Namespace, name_of
from agent.cache.objects.core.version import Version
from agent.cache.objects.interfaces import L1, MISS, STALE, ReadResult, Refused, WriteResult
from agent.cache.objects.put_request import PutRequest
from agent.cache.objects.reading import as_new
from agent.cache.objects.request_options import RequestOptions
from agent.cache.objects.service import ObjectService


class Names(NamedTuple):
    """`other` is None if only the current name can hold objects."""

    current: Namespace
    other: Namespace | None


class Isolation:
    """Runs the API's operations under an object namespace's two names. They are those of `ObjectService`, and raise Refused."""

    def __init__(self, service: ObjectService, agent_id: str = "") -> None:
        self._service = service
        self._agent_id = agent_id
        self._discovery_deadline: float | None = None
        self.has_old_agent: Callable[[], bool] = lambda: False
        """Returns whether an agent of 0.9 may use this Kubernetes namespace's objects."""
        self.has_asked_tiers: Callable[[], bool] = lambda: True
        """Returns whether the tiers have had the chance to report such an agent."""
        self.may_hold: Callable[[Namespace], bool] = lambda plain: True
        """Returns False once a plain name is known to hold nothing."""

    def peek_plain(self, plain: Namespace, key: bytes, seen: Version | None) -> Item | None:
        """Like `ObjectService.peek`, after a miss under the qualified name."""
        item = plain.items.get(key)
        if item is None or self._is_foreign(item.record):
            return None
        return self._service.peek(plain, key, seen)

    async def get(self, options: RequestOptions) -> ReadResult:
        namespace = options.namespace
        current, other = await self._names(namespace)
        result = await self._get(current, other, options)
        if current is namespace or not self._is_foreign(result.record):
            return result
        if result.token:
            await self._service.release(current, options.key, result.token, has_loaded=False)
        return await self._get(namespace, None, options)

    async def _get(self, current: Namespace, other: Namespace | None, options: RequestOptions) -> ReadResult:
        service, key = self._service, options.key
        if not options.refresh and (hit := self._plain_hit(current, key, options.seen)) is not None:
            return hit
        if options.leases:
            result = await service.get_or_lease(
                current, key, options.lease_s, options.wait_s, refresh=options.refresh, fresh=options.fresh, seen=options.seen
            )
        else:
            result = await service.get(current, key, options.seen)
        found = await self._or_other(result, other, key, options.seen)
        if found is result or not options.leases:
            return found
        if found.layer == STALE and options.fresh:
            return result
        if found.layer == STALE or options.refresh:
            found.token, found.left_ms = result.token, result.left_ms
        elif result.token:
            await service.release(current, key, result.token, has_loaded=False)
        return found

    async def get_many(self, namespace: Namespace, keys: Sequence[bytes]) -> dict[bytes, ReadResult]:
        current, other = await self._names(namespace)
        if other is None:
            return await self._service.get_many(current, keys)
        hits = {key: hit for key in keys if (hit := self._plain_hit(current, key, None)) is not None}
        results = await self._service.get_many(current, [key for key in keys if key not in hits])
        found = await asyncio.gather(*(self._or_other(result, other, key, None) for key, result in results.items()))
        results = hits | dict(zip(results, found, strict=True))
        if current is namespace:
            return results
        taken = [key for key, result in results.items() if self._is_foreign(result.record)]
        if taken:
            results |= await self._service.get_many(namespace, taken)
        return results

    async def release(self, namespace: Namespace, key: bytes, token: int, *, has_loaded: bool = True) -> bool:
        current, _ = await self._names_of_key(namespace, key)
        return await self._service.release(current, key, token, has_loaded=has_loaded)

    async def put(self, namespace: Namespace, key: bytes, put_request: PutRequest) -> WriteResult:
        service = self._service
        if put_request.expect is not None and namespace.plain is not None:
            await service.conditional_puts.wait_for_join()
        current, other = await self._names_of_key(namespace, key)
        if other is None:
            return await service.put(current, key, put_request)
        may_compare_there = put_request.expect is not None and not (await service.read(current, key)).found
        replaced = await self._read(other, key, is_thorough=may_compare_there)
        if may_compare_there and replaced.found:
            return await service.put(other, key, put_request)
        if may_compare_there and replaced.degraded:
            raise Refused("tier_unavailable", f"the object cannot be read ({replaced.degraded}), so nothing was written: try again")
        if put_request.token and replaced.record is not None:
            self._outdate_load(current, key, put_request.token, replaced.record.version)
        outcome = await service.put(current, key, put_request)
        is_in_doubt = bool(replaced.degraded) and not put_request.token  # a fill changes no data
        if replaced.record is not None or is_in_doubt:
            await service.writer.delete(other, key)
        return outcome

    async def put_many(self, namespace: Namespace, puts: list[tuple[bytes, PutRequest]]) -> Sequence[WriteResult | BaseException]:
        current, other = await self._names(namespace)
        if other is None:
            return await self._service.put_many(current, puts)
        return await asyncio.gather(*(self.put(namespace, key, put_request) for key, put_request in puts), return_exceptions=True)

    async def delete(self, namespace: Namespace, key: bytes) -> WriteResult:
        current, other = await self._names_of_key(namespace, key)
        replaced = await self._read(other, key) if other is not None else ReadResult(MISS)
        outcome = await self._service.delete(current, key)
        if other is not None and (replaced.record is not None or replaced.degraded):
            await self._service.writer.delete(other, key)
        return outcome

    async def purge(self, namespace: Namespace, tag: bytes) -> tuple[int, str]:
        service = self._service
        current, other = await self._names(namespace)
        if other is not None:
            current.newest = max(current.newest, await service.purges.newest_stamp(other))
        count, failed = await service.purge(current, tag)
        if other is namespace:
            await service.purge(namespace, tag)
        return count, failed

    async def _names(self, namespace: Namespace) -> Names:
        plain = namespace.plain
        if plain is None:
            return Names(namespace, None)
        await self._wait_for_discovery()
        if self.has_old_agent():
            return Names(plain, namespace)
        return Names(namespace, plain if self.may_hold(plain) else None)

    async def _names_of_key(self, namespace: Namespace, key: bytes) -> Names:
        """Like `_names`, for a write, which must leave another Kubernetes namespace's record in place."""
        names = await self._names(namespace)
        if names.current is namespace:
            return names
        occupant = await self._service.read(names.current, key)
        return Names(namespace, None) if self._is_foreign(occupant.record) else names

    async def _wait_for_discovery(self) -> None:
        """Give a new agent the chance to learn of old ones. Requests share one deadline, since seeds may never respond."""
        loop = self._service.loop
        if self._discovery_deadline is None:
            self._discovery_deadline = loop.time() + JOIN_WAIT_S
        while loop.time() < self._discovery_deadline:
            if self._service.conditional_puts.has_joined() and self.has_asked_tiers():
                return
            await asyncio.sleep(POLL_S)

    def _outdate_load(self, current: Namespace, key: bytes, token: int, version: Version) -> None:
        """Invalidate a load that began before the other name's version, whose conditional put could not end the lease."""
        lease = self._service.leases.get(name_of(current.name, key), token, self._service.loop.time())
        if lease is not None and version.newest >= lease.stamp:
            lease.is_outdated = True

    def _plain_hit(self, current: Namespace, key: bytes, seen: Version | None) -> ReadResult | None:
        if current.plain is None or key in current.items:
            return None
        item = self.peek_plain(current.plain, key, seen)
        return ReadResult(L1, item.record, item) if item is not None else None

    async def _or_other(self, result: ReadResult, other: Namespace | None, key: bytes, seen: Version | None) -> ReadResult:
        """Replace a miss with the other name's record, if it has one."""
        if result.record is not None or other is None:
            return result
        found = await self._read(other, key, seen)
        if found.record is None or not as_new(found.record, seen):
            return result
        self._service.count(other, key, found.layer, found.record)
        return found

    async def _read(self, other: Namespace, key: bytes, seen: Version | None = None, *, is_thorough: bool = False) -> ReadResult:
        """Read this Kubernetes namespace's record, which later writes then outrank. `is_thorough` searches all peers."""
        service = self._service
        if is_thorough and service.peers is not None and not service.stores(other):
            record, _ = await service.conditional_puts.find(other, key, None)
            result = ReadResult(MISS, record)
        else:
            result = await service.read(other, key, seen)
        if result.record is None or self._is_foreign(result.record):
            return ReadResult(MISS, None, None, result.degraded)
        service.writer.stamp(result.record.version.newest)
        return ReadResult(result.layer, result.record, result.item, result.degraded)

    def _is_foreign(self, record: Record | None) -> bool:
        return record is not None and is_foreign(record.version.origin, self._agent_id, self._service.kubernetes_namespace)
