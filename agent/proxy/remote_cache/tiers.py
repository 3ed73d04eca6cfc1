"""Reads and writes HTTP responses in the Redis tiers.

A response is stored under its primary key or, with `Vary`, under key and variant. Its version is the time of the upstream request, so
the later response wins. Readers compare the version with the purges of its URL, host, tags and service (`purges.py`).
"""

import asyncio
import contextlib
import random
import time
import zlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from msgspec import Struct

from agent.cache.http.entry import Entry
from agent.cache.objects.core.version import Version, VersionError, decode, encode, first
from agent.cache.peers.core.response import Copy, encode_vary_marker
from agent.cache.redis.interfaces import Found, Key, Leased, Tier, TierError, Wait
from agent.cache.redis.layout import FORMAT, MAGIC
from agent.core.backoff import Backoff
from agent.core.clocks.hybrid import make
from agent.proxy.remote_cache.copies import ResponseCopies
from agent.proxy.remote_cache.spaces import space_of
from agent.runtime.task_set import TaskSet

TTL_S_MAX: Final = 86_400.0
"""Maximum TTL in a tier regardless of freshness, because purges are retained only this long."""
COMPRESSED: Final = 0x02
"""Flag bit: the payload after the version is zlib-compressed."""
COMPRESS_FROM_BYTES: Final = 2_048
COMPRESSED_BYTES_MAX: Final = 16 * 1024 * 1024
POLL_FIRST_S: Final = 0.004
POLL_MAX_S: Final = 0.1
"""Maximum interval for polling a key that another agent is loading. Intervals double from POLL_FIRST_S, jittered to 50-100%."""
DEPARTURE_MS_MAX: Final = 1_000
"""The time allowed from reserving a stamp to sending the upstream request."""
WRITES_MAX: Final = 1_024
"""Maximum pending tier writes. Further writes are dropped."""
GENERATION: Final = "\0purges"
"""Entry of a response's version vector that holds the tier's purge generation. It is below every real stamp, so it does not affect the
rank."""

PurgeCheck = Callable[[Tier, Copy, Version], Awaitable[bool]]
"""Returns whether a response from the tier may have been purged. Raises TierError."""


class TierLease(Struct, frozen=True, gc=False):
    """A fill lease on a key. A new version must be greater than `behind`."""

    key: bytes
    token: int
    behind: Version | None = None


class TierResult(Struct, gc=False):
    """A tier lookup's result: a `copy` or Vary `names` with its layer, or a fill `lease`. `down` means that a tier failed."""

    copy: Copy | None = None
    names: tuple[bytes, ...] = ()
    data: bytes = b""
    layer: str = ""
    lease: TierLease | None = None
    down: bool = False


class ResponseTiers:
    """The Redis tiers, nearest first. `origin` and `region` identify this agent in the versions that it writes."""

    def __init__(self, copies: ResponseCopies, tiers: Sequence[Tier], region: str, origin: str, is_purged: PurgeCheck) -> None:
        self._copies = copies
        self._is_purged = is_purged
        self._tiers = list(tiers)
        self._region = region
        self._origin = origin
        self._writes = TaskSet()
        self.lease_ms = 10_000
        """Fill lease duration."""

    # -- reading

    async def seek(self, service: str, key: bytes, primary: bytes, older: Entry | None, wait_s: float, token: int) -> TierResult:
        """Query the nearest tier, waiting while another agent loads the key, and then the farther tiers. Never raises.

        `token` identifies the fill lease if one is granted.
        """
        until = time.monotonic() + wait_s
        tier, tier_key = self._tiers[0], Key(space_of(service), key)
        seen: Version | None = None
        backoff = Backoff(POLL_FIRST_S, POLL_MAX_S)
        try:
            while True:
                got = await tier.get_or_lease(tier_key, token, self.lease_ms, seen=seen)
                if isinstance(got, Leased):
                    lease = TierLease(key, got.token, _version(got.behind))
                    return await self._query_farther_tiers(service, tier_key, primary, older, lease)
                if isinstance(got, Found):
                    result, version = await self._validate(tier, tier_key, got.record, primary, service, older)
                    if result is not None:
                        return result
                    if version is None:
                        await tier.drop(tier_key)
                    elif seen == version:
                        return TierResult()  # the record is unusable here and cannot be replaced
                    seen = version
                elif isinstance(got, Wait):
                    left_s = until - time.monotonic()
                    if left_s <= 0.0:
                        return TierResult()
                    await asyncio.sleep(min(backoff.next_s() * random.uniform(0.5, 1.0), left_s, got.left_ms / 1000.0 + 0.001))
        except TierError:
            return TierResult(down=True)

    async def break_lease(self, service: str, key: bytes, token: int) -> None:
        """Release another agent's abandoned fill lease. Never raises."""
        with contextlib.suppress(TierError):  # the lease expires anyway
            await self._tiers[0].release(Key(space_of(service), key), token)

    async def _query_farther_tiers(self, service: str, tier_key: Key, primary: bytes, older: Entry | None, lease: TierLease) -> TierResult:
        """Query the farther tiers while holding the fill lease."""
        down = False
        for tier in self._tiers[1:]:
            try:
                record = await tier.get(tier_key)
                if record is None:
                    continue
                result, version = await self._validate(tier, tier_key, record, primary, service, older)
            except TierError:
                down = True
                continue
            if result is not None:
                self._copies.stats.wrote(self._tiers[0].name, "promoted")
                self._spawn(self._promote(tier_key, record, result, lease.token))
                return result
            if version is not None and (lease.behind is None or version.newest > lease.behind.newest):
                lease = TierLease(lease.key, lease.token, version)
        return TierResult(lease=lease, down=down)

    async def _promote(self, tier_key: Key, record: bytes, result: TierResult, token: int) -> None:
        left_s = result.copy.entry.fresh_until - time.time() if result.copy is not None else TTL_S_MAX
        record = await _with_generation(self._tiers[0], tier_key.namespace, record)
        await self._tiers[0].put(tier_key, record, max(int(min(left_s, TTL_S_MAX) * 1000), 1), token=token)

    async def _validate(
        self, tier: Tier, tier_key: Key, record: bytes, primary: bytes, service: str, older: Entry | None
    ) -> tuple[TierResult | None, Version | None]:
        """Validate a record, and return its result if usable and its version (None if malformed)."""
        try:
            version, data = open_record(record)
        except ValueError:
            self._copies.stats.unreadable += 1
            return None, None
        found = self._copies.read(data, 0.0)
        if found is None:
            return None, version
        if not isinstance(found, Copy):
            return TierResult(names=found, data=data, layer=tier.name), version
        if not self._copies.adopt(found, primary, service, older):
            return None, version
        if await self._is_purged(tier, found, version):
            self._copies.stats.void += 1
            return None, version
        return TierResult(copy=found, data=data, layer=tier.name), version

    # -- writing

    async def reserve_stamp(self, service: str) -> None:
        """Before a fetch, make later purges cover its response even if our clock is ahead. Never raises."""
        for tier in self._tiers:
            await tier.reserve_stamp(space_of(service), make(int(time.time() * 1000)), DEPARTURE_MS_MAX)

    def store(self, entry: Entry, data: bytes, lease: TierLease | None) -> None:
        """Write a response to every tier in the background."""
        if len(self._writes) >= WRITES_MAX:
            self._copies.stats.write_drops += 1
            return
        requested_ms = max(int(self._copies.requested_wall(entry) * 1000), 1)
        stamp = make(requested_ms)
        if lease is not None and lease.behind is not None:
            stamp = max(stamp, lease.behind.newest + 1)
        version = first(self._region, stamp, self._origin)
        ttl_ms = max(int(min(entry.fresh_until - time.time(), TTL_S_MAX) * 1000), 1)
        namespace = space_of(entry.service)
        record = make_record(version, data, compress=not any(field.name == b"content-encoding" for field in entry.fields))
        key = entry.key + b"\0" + entry.variant if entry.vary else entry.key
        items = [(Key(namespace, key), record, ttl_ms)]
        if entry.vary:
            items.append((Key(namespace, entry.key), make_record(version, encode_vary_marker(entry.vary), compress=False), ttl_ms))
        self._spawn(self._write(items, lease))

    async def _write(self, items: list[tuple[Key, bytes, int]], lease: TierLease | None) -> None:
        for number, tier in enumerate(self._tiers):
            for key, record, ttl_ms in items:
                held = lease is not None and number == 0 and key.key == lease.key
                try:
                    marked = await _with_generation(tier, key.namespace, record)
                    done = await tier.put(key, marked, ttl_ms, token=lease.token if held and lease is not None else 0)
                except TierError as error:
                    self._copies.stats.wrote(tier.name, error.reason)
                    if held and lease is not None:
                        self._spawn(tier.release(key, lease.token))
                else:
                    self._copies.stats.wrote(tier.name, type(done).__name__.lower())
        if lease is not None and all(key.key != lease.key for key, _, _ in items):
            await self._tiers[0].release(Key(items[0][0].namespace, lease.key), lease.token)  # Vary changed the key

    def release(self, service: str, lease: TierLease) -> None:
        """Release an unused lease in the background."""
        self._spawn(self._tiers[0].release(Key(space_of(service), lease.key), lease.token))

    def _spawn(self, operation: Awaitable[object]) -> None:
        self._writes.start(self._quietly(operation))

    async def _quietly(self, operation: Awaitable[object]) -> None:
        try:
            await operation
        except TierError as error:
            self._copies.stats.wrote(self._tiers[0].name, error.reason)

    @property
    def writes_waiting(self) -> int:
        return len(self._writes)

    async def flush(self, within_s: float) -> None:
        """Wait up to `within_s` for pending writes."""
        if len(self._writes):
            await asyncio.wait(list(self._writes), timeout=within_s)

    async def stop(self) -> None:
        await self._writes.stop()


async def _with_generation(tier: Tier, namespace: str, record: bytes) -> bytes:
    """The record, valid only while the tier keeps its current purge history. Raises TierError."""
    version, end = decode(record, 4)
    stamps = {**dict(version.stamps), GENERATION: await tier.open_generation(namespace)}
    return record[:4] + encode(Version(stamps.items(), version.origin)) + record[end:]


def make_record(version: Version, data: bytes, *, compress: bool) -> bytes:
    """Encode a response as a tier record."""
    flags = 0
    if compress and len(data) >= COMPRESS_FROM_BYTES:
        compressed = zlib.compress(data, 1)
        if len(compressed) < len(data):
            flags, data = COMPRESSED, compressed
    return bytes((MAGIC, FORMAT, flags, 0)) + encode(version) + data


def open_record(record: bytes) -> tuple[Version, bytes]:
    """Decode a tier record into its version and payload. Raises ValueError if it is malformed."""
    if len(record) < 4 or record[0] != MAGIC or record[1] != FORMAT:
        raise ValueError("no record")
    version, end = decode(record, 4)
    data = record[end:]
    if record[2] & COMPRESSED:
        opener = zlib.decompressobj()
        try:
            data = opener.decompress(data, COMPRESSED_BYTES_MAX)
        except zlib.error as error:
            raise ValueError(str(error)) from None
        if opener.unconsumed_tail or not opener.eof:
            raise ValueError("truncated, or over the response size limit")
    return version, data


def _version(record: bytes | None) -> Version | None:
    if record is None:
        return None
    try:
        return decode(record, 4)[0]
    except VersionError:
        return None
