"""An in-memory tier. It passes the same contract tests as the real tiers."""

from collections.abc import Callable, Sequence
from time import time

from agent.cache.objects.core.record import NEGATIVE, TOMBSTONE
from agent.cache.objects.core.version import Version
from agent.cache.redis import layout
from agent.cache.redis.interfaces import (
    LOG_END,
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
    Reason,
    Stored,
    TierError,
    Void,
    Wait,
)
from agent.cache.redis.tier import TierStats
from tests.harness.redis.leases import split

FLOOR = TOMBSTONE | NEGATIVE


class MemoryTier:
    """`failing`: set to a reason, every call raises it."""

    def __init__(self, name: str = "l2", wall_s: Callable[[], float] = time) -> None:
        self.name = name
        self.stats = TierStats()
        self.failing: Reason | None = None
        self.failing_writes: Reason | None = None
        self._wall_s = wall_s
        self._values: dict[Key, tuple[bytes, float]] = {}
        self._logs: dict[str, dict[int, Purge]] = {}
        self._reserved: dict[str, int] = {}
        self._relayed: dict[str, int] = {}
        self._position = 0
        self.failover_callbacks: list[Callable[[], None]] = []

    @property
    def available(self) -> bool:
        return self.failing is None

    @property
    def writable(self) -> bool:
        return self.failing is None and self.failing_writes is None

    async def get(self, key: Key) -> bytes | None:
        self._check()
        return layout.record_in(self._value(key))

    async def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        self._check()
        return [layout.record_in(self._value(key)) for key in keys]

    async def get_or_lease(self, key: Key, token: int, lease_ms: int, *, seen: Version | None = None) -> Found | Leased | Wait:
        self._check()
        now_ms = int(self._wall_s() * 1000)
        lease_ms = min(lease_ms, layout.LEASE_MS_MAX)
        value = self._value(key)
        held, until_ms, record = split(value or b"")
        rank = layout.rank(record)
        if rank is None:
            record = b""
        elif not layout.is_tombstone(record) and (seen is None or rank != _rank(seen)):
            return Found(record)
        if now_ms < until_ms and held == token:
            return Leased(token, record or None)
        if now_ms < until_ms <= now_ms + layout.LEASE_MS_MAX:
            return Wait(until_ms - now_ms, record or None, held)
        self._check(writes=True)
        ends = self._values[key][1] if value is not None and record else (now_ms + lease_ms) / 1000
        self._values[key] = (layout.leased(token, now_ms + lease_ms, record), ends)
        return Leased(token, record or None)

    async def release(self, key: Key, token: int) -> bool:
        self._check(writes=True)
        held, _, record = split(self._value(key) or b"")
        if held != token:
            return False
        self._settle(key, record)
        return True

    async def put(
        self, key: Key, record: bytes, ttl_ms: int, *, token: int = 0, expect: Version | Absent | None = None
    ) -> Stored | Older | Void | Mismatch:
        self._check(writes=True)
        rank = layout.rank(record)
        if rank is None:
            raise ValueError("not a record")
        held, _, found = split(self._value(key) or b"")
        there = layout.rank(found)
        if there is None:
            found = b""
        if token and held != token:
            return Void()
        if expect is not None and not _as_expected(found, there, expect):
            if token:
                self._settle(key, found)
            return Mismatch(found or None)
        fills_floor = there == rank and found[2] & FLOOR == FLOOR and not record[2] & TOMBSTONE
        if there is not None and there >= rank and not fills_floor:
            if token:
                self._settle(key, found)
            return Older(found) if there > rank else Stored()
        self._values[key] = (record, self._wall_s() + ttl_ms / 1000 if ttl_ms else float("inf"))
        return Stored()

    async def put_many(self, items: Sequence[tuple[Key, bytes, int]]) -> list[Stored | Older | TierError]:
        answers: list[Stored | Older | TierError] = []
        for key, record, ttl_ms in items:
            answer = await self.put(key, record, ttl_ms)
            assert isinstance(answer, Stored | Older)
            answers.append(answer)
        return answers

    async def delete(self, key: Key, tombstone: bytes, ttl_ms: int) -> Stored | Older:
        answer = await self.put(key, tombstone, ttl_ms)
        assert isinstance(answer, Stored | Older)
        held, _, record = split(self._value(key) or b"")
        if held:
            self._settle(key, record)
        return answer

    async def drop(self, key: Key) -> None:
        self._check(writes=True)
        self._values.pop(key, None)

    async def append_purges(self, namespace: str, purges: Sequence[Purge], ttl_ms: int, *, relayed: int = 0) -> None:
        self._check(writes=True)
        log = self._logs.setdefault(namespace, {})
        known = set(log.values())
        for purge in purges:
            if purge not in known:
                self._position += 1
                log[self._position] = purge
        self._relayed[namespace] = max(relayed, self._relayed.get(namespace, 0))

    async def read_purges(self, namespace: str, position: int) -> PurgePage:
        self._check()
        log, relayed = self._logs.get(namespace, {}), self._relayed.get(namespace, 0)
        head = max(log, default=0)
        if position == LOG_END:
            return PurgePage([], head, Continuity.SKIPPED, relayed=relayed)
        continuity = Continuity.COMPLETE if position == 0 or position in log else Continuity.LOST
        return PurgePage([purge for at, purge in log.items() if at > position], head, continuity, relayed=relayed)

    async def last_purges(self, namespace: str, tags: Sequence[str]) -> LastPurges:
        self._check()
        stamps = dict(sorted(self._logs.get(namespace, {}).values()))
        return LastPurges([stamps.get(tag, 0) for tag in tags], 1)

    async def newest_stamp(self, namespace: str) -> int:
        self._check()
        records = [layout.record_in(value) for key, (value, _) in self._values.items() if key.namespace == namespace]
        return max([self._reserved.get(namespace, 0), *(layout.stamp(record) for record in records if record and layout.rank(record))])

    async def reserve_stamp(self, namespace: str, stamp: int, margin_ms: int = 0) -> None:
        self._reserved[namespace] = max(stamp, self._reserved.get(namespace, 0))

    async def open_generation(self, namespace: str) -> int:
        self._check(writes=True)
        return 1

    def on_failover(self, callback: Callable[[], None]) -> bool:
        self.failover_callbacks.append(callback)
        return True

    def forget_purges(self) -> None:
        """Drop purge records, like a server that is low on memory."""
        self._logs.clear()
        self._relayed.clear()

    def set_raw(self, key: Key, data: bytes) -> None:
        """Store arbitrary bytes, as another program might."""
        self._values[key] = (data, float("inf"))

    def _value(self, key: Key) -> bytes | None:
        value, ends = self._values.get(key, (None, 0.0))
        if value is not None and ends <= self._wall_s():
            del self._values[key]
            return None
        return value

    def _settle(self, key: Key, record: bytes) -> None:
        """End the lease; the underlying record keeps its expiry."""
        ends = self._values.pop(key)[1]
        if record:
            self._values[key] = (record, ends)

    def _check(self, writes: bool = False) -> None:
        reason = self.failing or (self.failing_writes if writes else None)
        if reason is not None:
            raise TierError(reason, "as the test wants it")


def _rank(version: Version) -> tuple[bytes, bytes]:
    return version.newest.to_bytes(8, "big"), version.origin.encode()


def _as_expected(found: bytes, rank: tuple[bytes, bytes] | None, expect: Version | Absent) -> bool:
    living = rank is not None and not layout.is_tombstone(found)
    return not living if isinstance(expect, Absent) else living and rank == _rank(expect)
