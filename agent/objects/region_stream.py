"""Cross-region invalidation through a Redis stream in L3.

Every region publishes its writes. One agent per region consumes the stream and invalidates L2, which invalidates L1 through client
tracking. The consumer keeps a heartbeat key in L2 that expires `region_horizon` after it was last caught up. While that key is missing,
shared namespaces are not fresh in L1 or L2, and reads go to L3.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Any, Final, Protocol

from agent.core.objects import region_stream
from agent.core.objects.invalidation import Invalidation
from agent.core.objects.region_stream import StreamCursor
from agent.core.objects.version import VersionError
from agent.runtime.redis.interfaces import TierError

READER_MS: Final = 3_000
"""The right to read for a region lasts so long unless it is renewed…"""
RENEW_S: Final = 1.0
"""…as it is so often."""
POLL_S: Final = 0.02
"""Between two looks at the stream where the last one brought nothing."""
BATCH: Final = 500
WAITING_MAX: Final = 1_024
"""Words that wait because the stream could not be reached; more become one for their namespace."""
RETRY_S: Final = 0.25
SETTLE_S: Final = 0.5
"""Copies from L3 that were read before a gap was noticed have come to L2 by then, and are swept with the rest."""
_RENEW: Final = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('PEXPIRE', KEYS[1], ARGV[2]) else return 0 end"


class Redis(Protocol):
    """Calls to one tier's Redis, wherever the key is."""

    async def call(self, key: bytes, words: tuple[bytes | str | int, ...], write: bool) -> Any:
        """The answer; an error of Redis as a value. Raises TierError."""
        ...


class StreamStats:
    def __init__(self) -> None:
        self.said = 0
        self.said_late = 0
        """Words that the stream got only later, since it could not be reached when there was a write."""
        self.heard = 0
        self.carried_out = 0
        self.gaps = 0
        self.failures = 0
        self.lag_s = 0.0
        """From the last write of another region that was carried out to that."""
        self.reading = False
        self.place = ""
        self.told: Callable[[str], None] = lambda event: None
        """Hears of `reading` (this agent has begun to read for its region) and of `gap`."""


class StreamPublisher:
    """Puts this agent's writes into the stream. A write waits for `say`, so that what is acknowledged stands there; where the stream is
    out of reach, the word waits here, within bounds, and goes later."""

    def __init__(self, region: str, l3: Redis, stream: bytes, entries_max: int, stats: StreamStats) -> None:
        self._region = region
        self._l3 = l3
        self._stream = stream
        self._entries_max = entries_max
        self._stats = stats
        self._waiting: dict[tuple[str, bytes], Invalidation] = {}
        self._retrying: asyncio.Task[None] | None = None

    async def say(self, word: Invalidation) -> None:
        """Never raises TierError."""
        if not self._waiting and await self._add(word):
            self._stats.said += 1
            return
        self._wait(word)

    def _wait(self, word: Invalidation) -> None:
        if len(self._waiting) >= WAITING_MAX:
            # One word of the namespace stands for all of it.
            for name in [name for name in self._waiting if name[0] == word.namespace]:
                del self._waiting[name]
            word = Invalidation(word.namespace, b"", None)
        self._waiting[word.namespace, word.key + word.tag] = word
        if self._retrying is None:
            self._retrying = asyncio.get_running_loop().create_task(self._retry())

    async def _retry(self) -> None:
        while self._waiting:
            name, word = next(iter(self._waiting.items()))
            if await self._add(word):
                self._stats.said_late += 1
                if self._waiting.get(name) is word:
                    del self._waiting[name]
            else:
                await asyncio.sleep(RETRY_S)
        self._retrying = None

    async def _add(self, word: Invalidation | None) -> bool:
        try:
            return isinstance(await self._l3.call(self._stream, self._words(word), True), bytes)
        except TierError:
            self._stats.failures += 1
            return False

    def _words(self, word: Invalidation | None) -> tuple[bytes | str | int, ...]:
        return ("XADD", self._stream, "MAXLEN", "~", self._entries_max, "*", *region_stream.fields(self._region, word))

    async def stand(self) -> bytes:
        """An entry that says nothing, to stand on; its id. Raises TierError."""
        answer = await self._l3.call(self._stream, self._words(None), True)
        if not isinstance(answer, bytes):
            raise TierError("protocol", f"XADD: {answer!r:.100}")
        return answer

    async def close(self) -> None:
        if self._retrying is not None:
            self._retrying.cancel()


class StreamConsumer:
    """Reads the stream for its region where no other agent of it does, and knows whether anybody does.

    carry_out: takes what these say out of the region's L2. sweep: takes all out of L2 that regions share; both may raise TierError."""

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
        """By the loop's time: until then, what L2 holds is at most `region_horizon` behind the other regions."""
        self._region = region
        self._name = name.encode()
        self._l2 = l2
        self._l3 = l3
        self._stream = stream
        self._reader_key = head + b":reader"
        self._place_key = head + b":place"
        self._alive_key = head + b":alive"
        self._speaker = speaker
        self._horizon_s = horizon_s
        self._beat_s = beat_s
        self._carry_out = carry_out
        self._sweep = sweep
        self._random = random
        self._loop = asyncio.get_running_loop()
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Begin; the tiers have started."""
        self._tasks = [self._loop.create_task(self._watch()), self._loop.create_task(self._take_turns())]

    @property
    def trusted(self) -> bool:
        return self._loop.time() < self.trusted_until

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _watch(self) -> None:
        """See on each beat whether the region has a reader that keeps up."""
        while True:
            asked_at = self._loop.time()
            with contextlib.suppress(TierError):
                left_ms = await self._l2.call(self._alive_key, ("PTTL", self._alive_key), False)
                if isinstance(left_ms, int) and left_ms > 0:
                    self.trusted_until = max(self.trusted_until, asked_at + left_ms / 1000.0)
                elif isinstance(left_ms, int):
                    self.trusted_until = 0.0
            await asyncio.sleep(self._beat_s)

    async def _take_turns(self) -> None:
        while True:
            try:
                answer = await self._l2.call(self._reader_key, ("SET", self._reader_key, self._name, "NX", "PX", READER_MS), True)
                if answer == b"OK":
                    await self._read()
            except TierError:
                self.stats.failures += 1
            finally:
                self.stats.reading = False
            await asyncio.sleep(RENEW_S * (0.5 + self._random.random()))

    async def _read(self) -> None:
        """Until the right to is lost. Raises TierError."""
        place = await self._l2.call(self._place_key, ("GET", self._place_key), False)
        reader = StreamCursor(place if isinstance(place, bytes) else b"")
        renewed_at = self._loop.time()
        self.stats.reading = True
        self.stats.told("reading")
        while True:
            now = self._loop.time()
            if now - renewed_at >= RENEW_S:
                if await self._l2.call(self._reader_key, ("EVAL", _RENEW, 1, self._reader_key, self._name, READER_MS), True) != 1:
                    return
                renewed_at = now
            if not await self._read_on(reader):
                await asyncio.sleep(POLL_S)

    async def _read_on(self, reader: StreamCursor) -> bool:
        """One look; whether there was something."""
        asked_at = self._loop.time()
        entries = await self._l3.call(self._stream, ("XRANGE", self._stream, reader.start, "+", "COUNT", BATCH), False)
        if not isinstance(entries, list):
            raise TierError("protocol", f"XRANGE: {entries!r:.100}")
        before = reader.place
        gap, new = reader.take([(entry[0], entry[1]) for entry in entries])
        if gap or not await self._carry(new):
            self.stats.gaps += 1
            self.stats.told("gap")
            await self._l2.call(self._alive_key, ("DEL", self._alive_key), True)
            await asyncio.sleep(SETTLE_S)
            await self._sweep()
            if not reader.place:
                reader.place = await self._speaker.stand()
        if reader.place != before:
            await self._l2.call(self._place_key, ("SET", self._place_key, reader.place), True)
            self.stats.place = reader.place.decode("ascii", "replace")
        left_ms = round((self._horizon_s - (self._loop.time() - asked_at)) * 1000)
        if left_ms > 0 and len(entries) < BATCH:
            await self._l2.call(self._alive_key, ("SET", self._alive_key, "1", "PX", left_ms), True)
        return bool(new)

    async def _carry(self, entries: Sequence[region_stream.Entry]) -> bool:
        """What other regions said. The newest of several words on a key is enough. False: one of them had more to say than it could keep
        (`StreamPublisher`), and did not say which keys."""
        latest: dict[tuple[str, bytes, bytes], Invalidation] = {}
        for _, given in entries:
            try:
                region, word = region_stream.told(given)
            except VersionError:
                continue  # of a newer agent, or somebody else's
            if word is None or region == self._region:
                continue
            self.stats.heard += 1
            if word.version is None and not word.stamp:
                return False
            name = (word.namespace, word.key, word.tag)
            before = latest.get(name)
            if before is None or before.version is None or word.version is None or word.version.rank > before.version.rank:
                latest[name] = word
        if latest:
            await self._carry_out(list(latest.values()))
            self.stats.carried_out += len(latest)
        return True
