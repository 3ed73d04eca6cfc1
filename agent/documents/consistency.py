"""Enforces the four consistency levels on top of the local replica.

Strong requests keep a version, never data, in a consensus register. Each waits until the local replica has that version, and publishes
the version that it wrote or read before it returns. Strong reads therefore form one chain that includes every completed strong write.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, Generic, NamedTuple, Protocol, TypeVar
from weakref import WeakValueDictionary
from zlib import crc32

from agent.core.clocks.vector import Vector, descends, merge
from agent.core.replication.clock import decode_token, encode_token
from agent.documents.cache import DocumentKey
from agent.documents.config import LEVELS, Level
from agent.documents.replica import Write
from agent.documents.service import DocumentService, Versioned
from agent.runtime.api.errors import NO, UNKNOWN, ApiError

T = TypeVar("T")
REGISTERS: Final = 256
"""Per collection. Documents share them by hash, which bounds the consensus state."""
VERSION_ENTRIES_MAX: Final = 8
DISCOVERY_S: Final = 5.0
"""How long a new clustered replica waits for peers before it assumes that it is the only one."""
DEGRADED_S: Final = 5.0


class LevelUnavailable(Exception):
    """A consistency level cannot be met now."""


class Registers(Protocol):
    """Linearizable compare-and-set registers. Both methods raise LevelUnavailable."""

    spans_regions: bool

    async def read(self, name: str) -> tuple[str, int]:
        """The value and its revision."""

    async def replace(self, name: str, revision: int, value: str) -> bool: ...


class Requirement(NamedTuple):
    level: Level
    floor: Level
    session: dict[str, int]
    fresh_since: float
    """For `bounded`, by `DocumentService.now`."""
    deadline: float
    """In event loop time."""


class ReadResult(NamedTuple, Generic[T]):
    value: T
    level: Level
    session: str


class Consistency:
    def __init__(self, service: DocumentService, registers: Registers | None) -> None:
        self._service = service
        self._registers = registers
        self._loop = asyncio.get_running_loop()
        self._started = self._loop.time()
        self._publishing: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._failed_at: dict[Level, float] = {}
        self._probing: set[Level] = set()

    async def read(self, key: DocumentKey, required: Requirement, read: Callable[[], Awaitable[Versioned[T]]]) -> ReadResult[T]:
        return await self._serve(key, required, read, lambda: NO)

    async def write(self, key: DocumentKey, required: Requirement, write: Write) -> ReadResult[None]:
        version: dict[str, int] = {}
        applied = NO

        async def write_once() -> Versioned[None]:
            nonlocal applied
            if not version:
                applied = UNKNOWN
                change = await self._service.write(key, write)
                version[change.origin] = change.sequence
            return Versioned(None, version)

        return await self._serve(key, required, write_once, lambda: applied)

    async def _serve(
        self, key: DocumentKey, required: Requirement, run: Callable[[], Awaitable[Versioned[T]]], applied: Callable[[], str]
    ) -> ReadResult[T]:
        """Try each level down to the floor. A level above the floor gets half of the remaining time."""
        requests, reason = self._service.stats.requests, ""
        for level in reversed(LEVELS[LEVELS.index(required.floor) : LEVELS.index(required.level) + 1]):
            now, deadline, probe = self._loop.time(), required.deadline, False
            if level != required.floor:
                # While a level keeps failing, one request at a time waits for it and the others fall back at once.
                failing = level in self._failed_at and now - self._failed_at[level] < DEGRADED_S
                probe = failing and level not in self._probing
                deadline = now if failing and not probe else (now + deadline) / 2
            if probe:
                self._probing.add(level)
            try:
                result = await self._attempt(key, level, required._replace(deadline=deadline), run)
            except LevelUnavailable as error:
                self._failed_at[level] = self._loop.time()
                reason = f"consistency level {level} cannot be met: {error}"
                continue
            finally:
                if probe:
                    self._probing.discard(level)
            self._failed_at.pop(level, None)
            requests[required.level, "met" if level == required.level else "degraded"] += 1
            return ReadResult(result.value, level, encode_token(key[0], self._shorten(key[0], merge(required.session, result.version))))
        requests[required.level, "unavailable"] += 1
        raise ApiError(503, "consistency_unavailable", reason, applied())

    async def _attempt(
        self, key: DocumentKey, level: Level, required: Requirement, run: Callable[[], Awaitable[Versioned[T]]]
    ) -> Versioned[T]:
        service, collection, deadline = self._service, key[0], required.deadline
        if level != "eventual":
            await self._catch_up(collection, required.session, deadline, "writes that this session has seen")
        if level == "strong" and service.network is not None:
            return await self._strong(key, deadline, run)
        if level in ("bounded", "strong"):
            if not await service.wait_for(lambda: not self.unsynced(collection, required.fresh_since), deadline):
                raise LevelUnavailable(f"not in sync with {', '.join(self.unsynced(collection, required.fresh_since))}")
            await service.refresh()
        return await run()

    def undiscovered(self, collection: str) -> list[str]:
        """Peers that may have data but have not reported yet."""
        service = self._service
        if service.network is None:
            return []
        if not service.replicas and self._loop.time() - self._started < DISCOVERY_S:
            return ["replicas that are still being discovered"]
        silent = service.network.regions - {known.progress.region for known in service.replicas}
        return [f"region {region}" for region in sorted(silent) if service.config.allows(collection, region)]

    def unsynced(self, collection: str, since: float) -> list[str]:
        """The replicas whose writes from before `since` may be missing here."""
        return self.undiscovered(collection) + [
            known.label()
            for known in self._service.replicas
            if known.synced(collection) < since and self._service.config.allows(collection, known.progress.region)
        ]

    async def _catch_up(self, collection: str, version: Vector, deadline: float, what: str) -> None:
        if not await self._service.wait_for(lambda: descends(self._service.clock(collection).seen, version), deadline):
            raise LevelUnavailable(f"this replica has not received {what}")

    def _shorten(self, collection: str, version: dict[str, int]) -> dict[str, int]:
        """Replace a long version by the local heads, if they imply it."""
        clock = self._service.clock(collection)
        return clock.heads if len(version) > VERSION_ENTRIES_MAX and descends(clock.seen, version) else version

    async def _strong(self, key: DocumentKey, deadline: float, run: Callable[[], Awaitable[Versioned[T]]]) -> Versioned[T]:
        collection = key[0]
        registers = self._registers_for(collection)
        name = f"pilotfish/documents/{collection}/{crc32(key[1].encode()) % REGISTERS}"

        async def run_at_published_version() -> tuple[Versioned[T], int, str]:
            token, revision = await _within(deadline, registers.read(name))
            try:
                published = decode_token(collection, token)
            except ValueError:
                raise LevelUnavailable(f"the consensus key {name} holds a foreign value") from None
            await self._catch_up(collection, published, deadline, f"the writes recorded in the consensus key {name}")
            base = self._shorten(collection, published)
            result = await run()
            return result, revision, "" if descends(published, result.version) else encode_token(collection, merge(base, result.version))

        result, revision, unpublished = await run_at_published_version()
        if unpublished:
            lock = self._publishing.setdefault(name, asyncio.Lock())
            await _within(deadline, lock.acquire())
            try:
                while unpublished and not await _within(deadline, registers.replace(name, revision, unpublished)):
                    result, revision, unpublished = await run_at_published_version()
            finally:
                lock.release()
        return result

    def _registers_for(self, collection: str) -> Registers:
        service = self._service
        if self._registers is None:
            raise LevelUnavailable("it needs `consensus` in the agent's configuration")
        assert service.network is not None
        others = {*service.network.regions, *(known.progress.region for known in service.replicas)} - {service.region}
        if not self._registers.spans_regions and any(service.config.allows(collection, region) for region in others):
            raise LevelUnavailable("across regions it needs `consensus.hierarchy` in the agent's configuration")
        return self._registers


async def _within(deadline: float, step: Awaitable[T]) -> T:
    try:
        async with asyncio.timeout_at(deadline):
            return await step
    except TimeoutError:
        raise LevelUnavailable("the consensus group did not respond in time") from None
