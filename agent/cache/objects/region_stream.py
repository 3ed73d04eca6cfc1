"""Cross-region invalidation through a Redis stream in L3.

Every region publishes its writes. One agent per region consumes the stream and invalidates L2, which invalidates L1 through client
tracking. The consumer keeps a heartbeat key in L2 that expires `region_horizon` after it was last caught up. While that key is missing,
shared namespaces are not fresh in L1 or L2, and reads go to L3.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from itertools import islice
from random import Random
from typing import Any, Final, Protocol

from agent.cache.objects.core import region_stream
from agent.cache.objects.core.invalidation import Invalidation
from agent.cache.objects.core.region_stream import StreamCursor
from agent.cache.objects.core.version import VersionError
from agent.cache.redis.interfaces import TierError

READER_MS: Final = 3_000
"""Duration of the lease that makes an agent its region's consumer."""
RENEW_S: Final = 1.0
"""Renewal interval of that lease."""
POLL_S: Final = 0.02
"""Delay after an empty read of the stream."""
BATCH: Final = 500
PUBLISH_BATCH: Final = 256
WAITING_MAX: Final = 32_768
"""Maximum invalidations queued while the stream is unreachable. Overflow becomes one namespace-wide invalidation."""
RETRY_S: Final = 0.25
SETTLE_S: Final = 0.5
"""Delay before the sweep after a gap, so that in-flight promotions from L3 reach L2 and are swept too."""
UNNAMED_REGIONS: Final = ("", "local")
"""Agents that leave `agent.region` unset may still have different L2s."""
_RENEW: Final = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('PEXPIRE', KEYS[1], ARGV[2]) else return 0 end"
_ADD_WHEN_FULL: Final = "redis.call('DEL', KEYS[2]) return redis.call('XADD', KEYS[1], unpack(ARGV))"
"""A full server accepts the rest of a script once it has run a write that needs no memory. The stream's length is bounded."""
STREAM_ENTRIES: Final = 100_000
"""Approximate length of the stream. A region that falls further behind removes all cross-region objects from its L2."""


class Redis(Protocol):
    """Sends commands to the node that serves a key in one tier."""

    async def call(self, key: bytes, words: tuple[bytes | str | int, ...], write: bool) -> Any:
        """Return the reply, with Redis errors as values. Raises TierError."""
        ...


class StreamStats:
    def __init__(self) -> None:
        self.published = 0
        self.published_late = 0
        """Invalidations published late because the stream was unreachable."""
        self.received = 0
        self.applied = 0
        self.gaps = 0
        self.failures = 0
        self.lag_s = 0.0
        """Delay between another region's latest write and its invalidation here."""
        self.reading = False
        self.place = ""
        self.on_event: Callable[[str], None] = lambda event: None
        """Called with `reading` when this agent becomes its region's consumer, and with `gap` when entries were missed."""


class StreamPublisher:
    """Publishes this agent's writes to the stream before they are acknowledged.

    If the stream is unreachable, invalidations wait in a bounded queue and are retried in batches. Their order does not matter, so
    new ones do not wait behind them.
    """

    def __init__(self, region: str, l3: Redis, stream: bytes, entries_max: int, stats: StreamStats) -> None:
        self._region = region
        self._l3 = l3
        self._stream = stream
        self._entries_max = entries_max
        self._stats = stats
        self._waiting: dict[tuple[str, bytes, bytes, bool], Invalidation] = {}
        """By namespace, key, tag and whether it is a purge."""
        self._retrying: asyncio.Task[None] | None = None

    async def publish(self, message: Invalidation) -> str:
        """Publish an invalidation. If that fails, queue it and return the reason. Never raises TierError."""
        failure = await self._add(message)
        if failure:
            self._enqueue(message)
        else:
            self._stats.published += 1
        return failure

    def _enqueue(self, message: Invalidation) -> None:
        if len(self._waiting) >= WAITING_MAX:
            # One invalidation of unknown keys replaces the namespace's. Its purges are also in L3's purge log.
            self._waiting = {name: each for name, each in self._waiting.items() if each.namespace != message.namespace}
            message = Invalidation(message.namespace, b"", None)
        name = (message.namespace, message.key, message.tag, bool(message.stamp))
        queued = self._waiting.get(name)
        if queued is None or queued.newest <= message.newest:
            self._waiting[name] = message
        if self._retrying is None:
            self._retrying = asyncio.get_running_loop().create_task(self._retry())

    async def _retry(self) -> None:
        size = 1
        while self._waiting:
            batch = list(islice(self._waiting.items(), size))
            failures = await asyncio.gather(*(self._add(message) for _, message in batch))
            added = [not failure for failure in failures]
            for (name, message), is_added in zip(batch, added, strict=True):
                self._stats.published_late += is_added
                if is_added and self._waiting.get(name) is message:
                    del self._waiting[name]
            size = PUBLISH_BATCH if any(added) else 1
            if not any(added):
                await asyncio.sleep(RETRY_S)
        self._retrying = None

    async def _add(self, message: Invalidation) -> str:
        """Return the reason for a failure, if any."""
        try:
            await self._append(message)
        except TierError as error:
            self._stats.failures += 1
            return error.reason
        return ""

    async def add_anchor(self) -> bytes:
        """Add an empty entry to anchor the cursor, and return its ID. Raises TierError."""
        return await self._append(None)

    async def _append(self, message: Invalidation | None) -> bytes:
        entry: tuple[bytes | str | int, ...] = ("MAXLEN", "~", self._entries_max, "*", *region_stream.fields(self._region, message))
        try:
            reply = await self._l3.call(self._stream, ("XADD", self._stream, *entry), write=True)
        except TierError as error:
            if "full" not in (error.reason, error.why):
                raise
            absent_key = b"%b:{%b}" % (self._stream, self._stream)  # in the stream's slot
            reply = await self._l3.call(self._stream, ("EVAL", _ADD_WHEN_FULL, 2, self._stream, absent_key, *entry), write=False)
        if not isinstance(reply, bytes):
            raise TierError("protocol", f"XADD: {reply!r:.100}")
        return reply

    async def drain(self, timeout_s: float) -> int:
        """Wait for the queued invalidations, and return the number that remain."""
        if self._retrying is not None:
            await asyncio.wait([self._retrying], timeout=timeout_s)
        return len(self._waiting)

    async def close(self) -> None:
        if self._retrying is not None:
            self._retrying.cancel()


def _outranks(message: Invalidation, other: Invalidation) -> bool:
    return message.version is not None and other.version is not None and message.version.rank > other.version.rank


class StreamConsumer:
    """Consumes the stream unless another agent in the region does, and monitors whether the region is caught up.

    `carry_out` applies invalidations to L2, and `sweep` removes all cross-region objects from it. Both may raise TierError.
    """

    def __init__(
        self,
        region: str,
        name: str,
        l2: Redis,
        l3: Redis,
        head: bytes,
        stream: bytes,
        speaker: StreamPublisher,
        horizon_s: float,
        beat_s: float,
        carry_out: Callable[[Sequence[Invalidation]], Awaitable[None]],
        sweep: Callable[[], Awaitable[None]],
        random: Random,
        stats: StreamStats,
    ) -> None:
        self.stats = stats
        self.trusted_until = 0.0
        """Loop time until which L2 is known to be at most `region_horizon` behind the other regions."""
        self._region = region
        self._name = name.encode()
        self._l2 = l2
        self._l3 = l3
        self._stream = stream
        self._reader_key = head + b":reader"
        self._cursor_key = head + b":place"
        self._alive_key = head + b":alive"
        self._publisher = speaker
        self._horizon_s = horizon_s
        self._beat_s = beat_s
        self._carry_out = carry_out
        self._sweep = sweep
        self._random = random
        self._loop = asyncio.get_running_loop()
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Start the background tasks. Call this after the tiers have started."""
        self._tasks = [self._loop.create_task(self._watch()), self._loop.create_task(self._campaign())]

    @property
    def trusted(self) -> bool:
        return self._loop.time() < self.trusted_until

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _watch(self) -> None:
        """Check at each heartbeat that the region has a consumer that is caught up."""
        while True:
            sent_at = self._loop.time()
            with contextlib.suppress(TierError):
                left_ms = await self._l2.call(self._alive_key, ("PTTL", self._alive_key), write=False)
                if isinstance(left_ms, int) and left_ms > 0:
                    self.trusted_until = max(self.trusted_until, sent_at + left_ms / 1000.0)
                elif isinstance(left_ms, int):
                    self.trusted_until = 0.0
            await asyncio.sleep(self._beat_s)

    async def _campaign(self) -> None:
        while True:
            try:
                reply = await self._l2.call(self._reader_key, ("SET", self._reader_key, self._name, "NX", "PX", READER_MS), write=True)
                if reply == b"OK":
                    await self._read()
            except TierError:
                self.stats.failures += 1
            finally:
                self.stats.reading = False
            await asyncio.sleep(RENEW_S * (0.5 + self._random.random()))

    async def _read(self) -> None:
        """Consume the stream until the lease is lost. Raises TierError."""
        position = await self._l2.call(self._cursor_key, ("GET", self._cursor_key), write=False)
        reader = StreamCursor(position if isinstance(position, bytes) else b"")
        renewed_at = self._loop.time()
        self.stats.reading = True
        self.stats.on_event("reading")
        while True:
            now = self._loop.time()
            if now - renewed_at >= RENEW_S:
                if await self._l2.call(self._reader_key, ("EVAL", _RENEW, 1, self._reader_key, self._name, READER_MS), write=True) != 1:
                    return
                renewed_at = now
            if not await self._read_batch(reader):
                await asyncio.sleep(POLL_S)

    async def _read_batch(self, reader: StreamCursor) -> bool:
        """Read one batch and return whether it had new entries."""
        sent_at = self._loop.time()
        entries = await self._l3.call(self._stream, ("XRANGE", self._stream, reader.start, "+", "COUNT", BATCH), write=False)
        if not isinstance(entries, list):
            raise TierError("protocol", f"XRANGE: {entries!r:.100}")
        before = reader.place
        gap, new = reader.take([(entry[0], entry[1]) for entry in entries])
        if gap or not await self._apply_entries(new):
            self.stats.gaps += 1
            self.stats.on_event("gap")
            await self._l2.call(self._alive_key, ("DEL", self._alive_key), write=True)
            await asyncio.sleep(SETTLE_S)
            await self._sweep()
            if not reader.place:
                reader.place = await self._publisher.add_anchor()
        if reader.place != before:
            await self._l2.call(self._cursor_key, ("SET", self._cursor_key, reader.place), write=True)
            self.stats.place = reader.place.decode("ascii", "replace")
        left_ms = round((self._horizon_s - (self._loop.time() - sent_at)) * 1000)
        if left_ms > 0 and len(entries) < BATCH:
            await self._l2.call(self._alive_key, ("SET", self._alive_key, "1", "PX", left_ms), write=True)
        return bool(new)

    async def _apply_entries(self, entries: Sequence[region_stream.Entry]) -> bool:
        """Apply other regions' invalidations, only the newest per key.

        Returns False if a publisher's queue overflowed (`StreamPublisher`), so that the affected keys are unknown.
        """
        latest: dict[tuple[str, bytes, bytes], Invalidation] = {}
        for _, given in entries:
            try:
                region, message = region_stream.decode_entry(given)
            except VersionError:
                continue  # a newer or foreign format
            is_own = region == self._region and region not in UNNAMED_REGIONS
            if message is None or is_own:
                continue
            self.stats.received += 1
            if message.version is None and not message.stamp:
                return False
            name = (message.namespace, message.key, message.tag)
            before = latest.get(name)
            if before is None or message.newest > before.newest or _outranks(message, before):
                latest[name] = message
        if latest:
            await self._carry_out(list(latest.values()))
            self.stats.applied += len(latest)
        return True
