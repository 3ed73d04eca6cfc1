"""Keeps each service's most requested keys in the nearest tier, to warm up a new agent that has no peers."""

import asyncio
import time
from collections.abc import Callable
from itertools import batched
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from agent.cache.http.credentials import is_signed_in
from agent.cache.http.hot import hottest
from agent.cache.objects.core.version import Version, first
from agent.cache.peers.core.response import Copy
from agent.cache.redis.interfaces import Key, Tier, TierError
from agent.core.clocks.hybrid import make
from agent.proxy.remote_cache.copies import ResponseCopies
from agent.proxy.remote_cache.spaces import space_of
from agent.proxy.remote_cache.tiers import PurgeCheck, make_record, open_record

PLACE: Final = b"\0hot"
"""The list's key, which cannot collide with a response key."""
KEYS_MAX: Final = 512
WRITE_S: Final = 30.0
LASTS_S: Final = 3_600.0
BATCH: Final = 64
PAUSES_S: Final = (0.0, 0.05, 0.2)

_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(list[Annotated[bytes, Meta(max_length=65_536)]])


class HotList:
    """Stores and loads the hot key lists of `services`. `ours(service)` selects the one agent that writes each list."""

    def __init__(
        self,
        copies: ResponseCopies,
        tier: Tier,
        region: str,
        origin: str,
        services: Callable[[], list[str]],
        ours: Callable[[str], bool],
        is_purged: PurgeCheck,
    ) -> None:
        self._copies = copies
        self._tier = tier
        self._region = region
        self._origin = origin
        self.services = services
        self._ours = ours
        self._is_purged = is_purged

    async def run(self) -> None:
        """Write the lists periodically until cancelled."""
        while True:
            await asyncio.sleep(WRITE_S)
            await self.write_all()

    async def write_all(self) -> None:
        """Write the lists that this agent is responsible for."""
        for service in self.services():
            if self._ours(service) and self._tier.writable:
                try:
                    await self.write(service)
                except TierError:
                    return  # retry in the next round

    async def write(self, service: str) -> None:
        """Raises TierError."""
        store = self._copies.path.store
        now = time.time()
        keys: list[bytes] = []
        for key in hottest(store, now, KEYS_MAX):
            slot = store.find(key)
            if slot is None:
                continue
            wanted = [entry for entry in slot.entries() if entry.service == service and not is_signed_in(entry.variant)]
            keys.extend(key + b"\0" + entry.variant if slot.vary else key for entry in wanted)
        if keys:
            record = make_record(first(self._region, make(int(now * 1000)), self._origin), _encoder.encode(keys[:KEYS_MAX]), compress=True)
            await self._tier.put(Key(space_of(service), PLACE), record, int(LASTS_S * 1000))

    async def fetch(self, service: str, bytes_left: int, on_loaded: Callable[[int], None]) -> bool:
        """Cache the listed responses, calling `on_loaded` with each size. Returns False if they exceed `bytes_left`. Raises TierError."""
        for batch in batched(await self._list(service), BATCH, strict=False):
            records = await self._records([Key(space_of(service), key) for key in batch])
            copies = [opened for opened in [self._decode(record, service) for record in records] if opened is not None]
            purged = await asyncio.gather(*(self._is_purged(self._tier, copy, version) for copy, version, _ in copies))
            for (copy, _, size), is_purged in zip(copies, purged, strict=True):
                if is_purged:
                    continue
                if size > bytes_left:
                    return False
                bytes_left -= size
                self._copies.path.store.put(copy.entry)
                on_loaded(size)
        return True

    async def _records(self, names: list[Key]) -> list[bytes]:
        """Fetch the records that exist. Misses are retried, because a tier node that is still connecting reports a miss."""
        found: list[bytes] = []
        for pause_s in PAUSES_S:
            await asyncio.sleep(pause_s)
            answers = await self._tier.get_many(names)
            found.extend(record for record in answers if record is not None)
            names = [name for name, record in zip(names, answers, strict=True) if record is None]
            if not names:
                break
        return found

    async def _list(self, service: str) -> list[bytes]:
        record = await self._tier.get(Key(space_of(service), PLACE))
        try:
            return _decoder.decode(open_record(record)[1]) if record is not None else []
        except ValueError, msgspec.DecodeError:
            self._copies.stats.unreadable += 1
            return []

    def _decode(self, record: bytes, service: str) -> tuple[Copy, Version, int] | None:
        """Decode a record into its response, version and size."""
        try:
            version, data = open_record(record)
        except ValueError:
            return None
        found = self._copies.read(data, 0.0)
        if not isinstance(found, Copy) or not self._copies.adopt(found, found.entry.key, service, None):
            return None
        return found, version, len(data)
