"""Enforces the four consistency levels on top of the local replica.

Strong requests keep a version, never data, in a consensus register. Each waits until the local replica has that version, and publishes
the version that it wrote or read before it returns. Strong reads therefore form one chain that includes every completed strong write. A
version is published only once a second replica has it. Values stay out of the consensus log, where they could be neither restricted nor
erased.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NamedTuple
from weakref import WeakValueDictionary
from zlib import crc32

from agent.core.backoff import Backoff
from agent.core.clocks.session_token import decode_token, encode_token
from agent.core.clocks.vector import descends, merge
from agent.documents.config import LEVELS, Level
from agent.documents.consistency.claims import Claim, Claims
from agent.documents.consistency.durability import Durability
from agent.documents.consistency.fences import REVOKED, FenceGuard, Fences
from agent.documents.consistency.registers import LastingOutage, LevelUnavailable, NotConfigured, Registers, Takeover, within
from agent.documents.engine.jobs import State
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.keys import DocumentKey, public
from agent.documents.replica import FENCES, Replica, Write
from agent.documents.replication.core.partitions import REPLICA_ID_LENGTH, partition_of_origin, unapplied
from agent.documents.replication.core.roster import KnownReplica
from agent.documents.service import DocumentService, Versioned
from agent.documents.status import Status
from agent.documents.store import NotOwnerError
from agent.runtime.api.errors import NO, UNKNOWN, ApiError

REGISTERS: Final = 256
"""Per collection. Documents share them by hash, which bounds the consensus state."""
VERSION_ENTRIES_MAX: Final = 16
POLL_S: Final = (0.002, 0.1)
LOSS_LOG_S: Final = 10.0
NOTHING: Final = {"0": 0}
"""A version that every replica has. An empty token would not replace a client's earlier one."""
DEGRADED_S: Final = 5.0
Guard = Callable[[Replica], None]
type GuardedWrite[T] = Callable[[Guard], Awaitable[Versioned[T]]]


class Requirement(NamedTuple):
    level: Level
    floor: Level
    session: dict[str, int]
    """Entries for writes that no replica has any more are removed from it."""
    fresh_since: float
    """For `bounded`, by `DocumentService.now`."""
    deadline: float
    """In event loop time."""
    partition: int
    """A partition that this agent owns, and the document's if there is one."""
    fails_fast: bool = False
    """In a lasting outage, the request does not wait for its deadline."""
    lists_collection: bool = False
    """The response says which documents exist, so it must not show half of a snapshot."""
    is_write: bool = False


class ReadResult[T](NamedTuple):
    value: T
    level: Level
    session: str
    writes_lost: bool


class Marker(NamedTuple):
    """An empty change, which stands for a long version."""

    replica: str
    version: dict[str, int]
    implied: dict[str, int]


class SingleWrite:
    """Runs a request's write at most once, although publishing it or falling back to another level asks for it again."""

    def __init__(self, write: Callable[[Guard | None], Awaitable[Versioned[None]]]) -> None:
        self.applied = NO
        self._write = write
        self._version: dict[str, int] = {}

    async def run(self, guard: Guard | None = None) -> Versioned[None]:
        if self._version:
            return Versioned(None, self._version)
        self.applied = UNKNOWN
        try:
            written = await self._write(guard)
        except ApiError as error:
            if error.code == REVOKED:
                self.applied = NO
            raise
        self._version = dict(written.version)
        return written


class Consistency:
    """Runs a read or write once its consistency level is met, and falls back to a weaker one if the request allows that."""

    def __init__(
        self, service: DocumentService, status: Status, forwarder: Forwarder, registers: Registers | None, takeover: Takeover | None = None
    ) -> None:
        self._service = service
        self._status = status
        self._registers = registers
        self._takeover = takeover
        self._taken_over: set[str] = set()
        """The collections whose writes from before the takeover this replica has."""
        self._loop = asyncio.get_running_loop()
        self._loss_logged_at = -LOSS_LOG_S
        self._publishing: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self.claims = Claims()
        self.durability = Durability(service, status, forwarder)
        self._fences = Fences(service, forwarder)
        self._failed_at: dict[Level, float] = {}
        self._probing: set[Level] = set()
        self._markers: dict[str, Marker] = {}
        """The latest of each collection."""

    async def read[T](self, key: DocumentKey, required: Requirement, read: Callable[[], Awaitable[Versioned[T]]]) -> ReadResult[T]:
        return await self._serve(key, required, read, lambda: NO)

    async def write(self, key: DocumentKey, required: Requirement, write: Callable[[], Awaitable[Versioned[None]]]) -> ReadResult[None]:
        single = SingleWrite(lambda guard: write())
        return await self._serve(key, required._replace(is_write=True), single.run, lambda: single.applied)

    async def write_conditional(self, key: DocumentKey, required: Requirement, write: Write) -> ReadResult[None]:
        """At level strong, no other replica commits a conditional write to the document between this one's check and its commit."""
        single = SingleWrite(lambda guard: self._service.write(key, write.guarded_by(guard)))
        return await self._serve(key, required._replace(is_write=True), single.run, lambda: single.applied, single.run)

    async def exchange(self, partition: int, deadline: float) -> None:
        """Wait until every replica has the partition's log so far, and this one what they wrote before. Raises LevelUnavailable."""
        service = self._service
        service.note_reader()
        if not await service.wait_for(lambda: not self._status.undiscovered(FENCES), deadline):
            raise LevelUnavailable(f"waiting for {', '.join(self._status.undiscovered(FENCES))}")
        if not service.replicas:
            return
        try:
            await self._fences.fence(partition, FENCES, deadline)
        except LevelUnavailable:
            raise LevelUnavailable("waiting for a replica (see `pilotfish documents status`)") from None
        since = service.now()
        if not await service.wait_for(lambda: not self._status.unsynced_in_any(since), deadline):
            raise LevelUnavailable(f"not in sync with {', '.join(self._status.unsynced_in_any(since))}")

    async def _serve[T](
        self,
        key: DocumentKey,
        required: Requirement,
        run: Callable[[], Awaitable[Versioned[T]]],
        applied: Callable[[], str],
        exclusive: GuardedWrite[T] | None = None,
    ) -> ReadResult[T]:
        """Try each level down to the floor. A level above the floor gets half of the remaining time.

        At level strong, `exclusive` runs under a claim in place of `run`.
        """
        self._service.note_reader()
        requests = self._service.stats.requests
        foreign: dict[str, int] = {}
        if (residency := self._service.residency) is not None and required.session:
            await residency.classify(required.session, required.deadline)
            foreign = residency.foreign_part(required.session)
            required = required._replace(session=dict(required.session.items() - foreign.items()))
        session_entries = len(required.session)
        reason = ""
        details: dict[str, bool] = {}
        acceptable = LEVELS[LEVELS.index(required.floor) : LEVELS.index(required.level) + 1]
        for level in reversed(acceptable):
            now = self._loop.time()
            deadline = required.deadline
            probe = False
            if level != required.floor:
                # While a level keeps failing, one request at a time waits for it and the others fall back at once.
                failing = level in self._failed_at and now - self._failed_at[level] < DEGRADED_S
                probe = failing and level not in self._probing
                deadline = now if failing and not probe else (now + deadline) / 2
            if probe:
                self._probing.add(level)
            try:
                attempt = required if level == required.floor else required._replace(deadline=deadline)
                result = await self._attempt(key, level, attempt, run, exclusive)
            except LevelUnavailable as error:
                self._failed_at[level] = self._loop.time()
                reason = f"consistency level {level} cannot be met: {error}"
                details = {"lasting": True} if isinstance(error, LastingOutage) else {}
                if isinstance(error, NotConfigured):
                    details["permanent"] = True
                continue
            finally:
                if probe:
                    self._probing.discard(level)
            self._failed_at.pop(level, None)
            requests[required.level, "met" if level == required.level else "degraded"] += 1
            if result.is_new and level != "eventual":
                version = result.version  # the write implies the session's earlier versions
            else:
                version = await self._shorten(key.collection, required, merge(required.session, result.version))
            writes_lost = len(required.session) < session_entries
            if not version:
                version = NOTHING if writes_lost else {}
            return ReadResult(result.value, level, encode_token(key.collection, version | foreign), writes_lost)
        requests[required.level, "unavailable"] += 1
        raise ApiError(503, "consistency_unavailable", reason, applied(), **details)

    async def _attempt[T](
        self,
        key: DocumentKey,
        level: Level,
        required: Requirement,
        run: Callable[[], Awaitable[Versioned[T]]],
        exclusive: GuardedWrite[T] | None,
    ) -> Versioned[T]:
        """Run the request at one level. Raises LevelUnavailable."""
        service = self._service
        collection = key.collection
        if level != "eventual" and required.session:
            await self._catch_up(collection, required.session, required, "writes that this session has seen")
        if level != "eventual" and (required.lists_collection or level == "strong"):
            await self._wait_merged(collection, required.deadline)
        if level == "strong" and service.network is not None:
            await self._check_strong(collection, required)
            if exclusive is not None:
                return await self._exclusive(key, required, exclusive)
            return await self._strong(key, required, run)
        if level in ("bounded", "strong"):
            await self._sync(collection, required.fresh_since, required)
        return await run()

    async def _check_strong(self, collection: str, required: Requirement) -> None:
        """Raise LevelUnavailable before a request changes anything, if it could not complete."""
        registers = self._registers_for(collection)
        if required.fails_fast and registers.has_lost_leader:
            raise LastingOutage("the consensus group has had no leader for several seconds (see `pilotfish doctor`)")
        for known in self._service.state.possibly_running:
            remedy = f"start it, or run `pilotfish documents retire {known.progress.replica}` if it is gone for good"
            raise LastingOutage(f"{known.label()} has long been silent, but may be serving on its own; {remedy}")
        if required.is_write:
            await self.durability.wait_possible(collection, required.deadline, fails_fast=required.fails_fast)

    async def _wait_merged(self, collection: str, deadline: float) -> None:
        service = self._service

        def has_stopped_merging() -> bool:
            return collection not in service.state.merging or service.database.is_full

        if not await service.wait_for(has_stopped_merging, deadline):
            raise LevelUnavailable("this replica is merging what it has missed")

    async def _sync(self, collection: str, since: float, required: Requirement) -> None:
        """Wait until this replica has the other replicas' writes from before `since`. Raises LevelUnavailable."""
        if refusal := self._service.health.refusal:
            raise LevelUnavailable(refusal)
        if required.fails_fast:
            lost = [known for known in self._status.lost(collection) if known.synced(collection) < since]
            if lost:
                raise LastingOutage(_describe_lost(lost))
        if not await self._service.wait_for(lambda: not self._status.unsynced(collection, since), required.deadline):
            raise LevelUnavailable(f"not in sync with {', '.join(self._status.unsynced(collection, since))}")
        await self._service.refresh()
        if self._service.state.down and self._service.replicas:
            raise LevelUnavailable(self._service.storage_error)  # received changes may be waiting for that server's partitions

    async def _exclusive[T](self, key: DocumentKey, required: Requirement, write: GuardedWrite[T]) -> Versioned[T]:
        """Write under the document's claim, and take the claim again whenever a fence has refused the write."""
        while True:
            try:
                return await self._write_claimed(key, required, write)
            except ApiError as error:
                if error.code != REVOKED:
                    raise

    async def _write_claimed[T](self, key: DocumentKey, required: Requirement, write: GuardedWrite[T]) -> Versioned[T]:
        partition = key.partition
        guard = FenceGuard(self._service, partition)
        claim = Claim(f"{_register_name(key)}/claim", partition, guard.note_fences, partial(self._revoke, key, required))

        registers = self._registers_for(key.collection)

        async def run() -> Versioned[T]:
            self._confirm(registers, key.collection)
            claim.is_settled = False
            try:
                return await write(guard.check)
            except ApiError as error:
                claim.is_settled = error.applied == NO
                raise
            except NotOwnerError:
                claim.is_settled = not guard.has_admitted
                raise

        async def write_and_publish() -> Versioned[T]:
            result = await self._strong(key, required, run)
            claim.is_settled = True
            return result

        return await self.claims.run(registers, claim, required.deadline, write_and_publish)

    async def _revoke(self, key: DocumentKey, required: Requirement, partition: int) -> None:
        """Fence a former holder's partition. Then publish an empty change that follows everything that any replica has written."""
        service = self._service
        collection = key.collection
        if not self._status.is_sole_replica(collection):
            await self._sync(collection, 0.0, required)  # a replica that has not reported yet would not be asked to confirm the fence
        if required.fails_fast and (lost := self._status.lost(collection)):
            raise LastingOutage(f"a claim on the document was abandoned, and this replica is {_describe_lost(lost)}")
        await self._fences.fence(partition, collection, required.deadline)
        if not self._status.is_sole_replica(collection):
            await self._sync(collection, service.now(), required)
        marker = Write(lambda editor: None)
        await self._strong(key, required, lambda: service.write(DocumentKey(collection, ""), marker, required.partition))

    async def _catch_up(self, collection: str, version: dict[str, int], required: Requirement, what: str) -> None:
        """Wait until this replica has applied the version. Removes the entries that it never can."""
        service = self._service
        deadline = required.deadline
        backoff = Backoff(*POLL_S)
        if not version or not service.unapplied(collection, version):
            return
        since = service.now()

        def is_decided() -> bool:
            return not service.unapplied(collection, version) or not self._status.unsynced(collection, since)

        while True:
            has_synced = not self._status.unsynced(collection, since)
            await service.refresh()  # nothing announces what the other owners apply
            if has_synced and not service.state.down:
                self._drop_lost(collection, version)
            if not service.unapplied(collection, version):
                return
            if required.fails_fast and (lost := self._lost_origins(collection, version)):
                raise LastingOutage(f"this replica has not received {what}; it is {_describe_lost(lost)}")
            if self._loop.time() >= deadline:
                unsynced = ", ".join(self._status.unsynced(collection, since))
                advice = f"; it is not in sync with {unsynced} (see `pilotfish documents status`)" if unsynced else ""
                advice += "".join(f"; {reason}" for reason in service.state.down.values())
                raise LevelUnavailable(f"this replica has not received {what}{advice}")
            next_poll = min(deadline, self._loop.time() + backoff.next_s())
            await service.wait_for((lambda: False) if has_synced else is_decided, next_poll)
            if not service.unapplied(collection, version):
                return

    def _lost_origins(self, collection: str, version: dict[str, int]) -> list[KnownReplica]:
        """The replicas in a lasting outage that wrote a part of the version which has not arrived here."""
        missing = unapplied(self._service.state.received, collection, version)
        authors = {origin[:REPLICA_ID_LENGTH] for origin in missing}
        return [known for known in self._status.lost(collection) if known.progress.replica in authors]

    def _drop_lost(self, collection: str, version: dict[str, int]) -> None:
        """Remove the lost writes from the version.

        Call once this replica holds everything that the others had after the version was issued. What it still lacks is lost.
        An unknown origin may instead be a new replica that is cut off, unless this store has been restored and so may have forgotten it.
        """
        service = self._service
        state = service.state
        missing = unapplied(state.received, collection, version)
        if missing and service.network is not None and state.id == state.lineage:
            known = service.known_replica_ids()
            missing = {origin: sequence for origin, sequence in missing.items() if origin[:REPLICA_ID_LENGTH] in known}
        for origin in missing:
            del version[origin]
        if not missing:
            return
        service.stats.lost_sessions += 1
        if self._loop.time() - self._loss_logged_at > LOSS_LOG_S:
            self._loss_logged_at = self._loop.time()
            text = "a client has seen writes that no replica holds; a failover, a restore or a retired replica has lost them"
            service.log.error("documents_writes_lost", writes=encode_token(collection, missing), text=text)

    async def _shorten(self, collection: str, required: Requirement, version: dict[str, int]) -> dict[str, int]:
        """Replace a long version by a short one that implies it: the local heads, or an empty change after all partitions' heads.

        That change serves later requests too, until they see a newer write.
        """
        service = self._service
        if len(version) <= VERSION_ENTRIES_MAX:
            return version
        marker = self._markers.get(collection)
        if marker is not None and marker.replica == service.state.id and descends(marker.implied, version):
            return marker.version
        try:
            if service.unapplied(collection, version):
                await service.refresh()
            missing = service.unapplied(collection, version)
            if len(version) - len(missing) < VERSION_ENTRIES_MAX:
                return version
            before = service.state
            written = await service.write(DocumentKey(collection, ""), Write(lambda editor: None), required.partition)
            self._markers[collection] = Marker(before.id, written.version, merge(_applied_version(before, collection), written.version))
            return merge(missing, written.version)
        except ApiError:  # a read must not fail because the disk is full
            return version

    async def _strong[T](self, key: DocumentKey, required: Requirement, run: Callable[[], Awaitable[Versioned[T]]]) -> Versioned[T]:
        """Run the request at the version in the document's register, and publish the result's version if that is newer."""
        collection = key.collection
        deadline = required.deadline
        registers = self._registers_for(collection)
        name = _register_name(key)
        if registers is not self._registers and collection not in self._taken_over:
            await self._take_over(registers, collection, required)

        async def run_at_published_version() -> tuple[Versioned[T], int, str]:
            published, revision = await self._catch_up_with(registers, name, collection, required)
            result = await run()
            if descends(published, result.version):
                return result, revision, ""
            await self.durability.wait_copied(required.partition, collection, result.version, deadline)
            if result.is_new:
                version = result.version
            else:
                version = await self._shorten(collection, required, merge(published, result.version))
            return result, revision, encode_token(collection, version)

        result, revision, unpublished = await run_at_published_version()
        if unpublished:
            lock = self._publishing.setdefault(name, asyncio.Lock())
            await within(deadline, lock.acquire())
            try:
                while unpublished:
                    is_published = await within(deadline, registers.replace(name, revision, unpublished))
                    if is_published:
                        break
                    result, revision, unpublished = await run_at_published_version()
            finally:
                lock.release()
        self._confirm(registers, collection)
        return result

    async def _catch_up_with(self, registers: Registers, name: str, collection: str, required: Requirement) -> tuple[dict[str, int], int]:
        """Wait until this replica has the version in a register. Return that version, and the register's revision."""
        token, revision = await within(required.deadline, registers.read(name))
        try:
            published = decode_token(collection, token)
        except ValueError:
            raise LevelUnavailable(f"the consensus key {name} holds a foreign value") from None
        await self._catch_up(collection, published, required, f"the writes recorded in the consensus key {name}")
        return published, revision

    async def _take_over(self, registers: Registers, collection: str, required: Requirement) -> None:
        """Catch up with the strong writes that regions completed on their own, of which the global registers know nothing.

        The first request waits for every replica, and publishes a version that follows their writes. Later ones need only that version.
        """
        service = self._service
        name = f"pilotfish/documents/{collection}/takeover"
        _, revision = await self._catch_up_with(registers, name, collection, required)
        if not revision:
            await self._sync(collection, service.now(), required)
            marker = await service.write(DocumentKey(collection, ""), Write(lambda editor: None), required.partition)
            await within(required.deadline, registers.replace(name, 0, encode_token(collection, marker.version)))
        self._taken_over.add(collection)

    def _confirm(self, registers: Registers, collection: str) -> None:
        """A request must not begin under the region's registers and end after the takeover."""
        if self._takeover is not None and self._registers_for(collection) is not registers:
            raise LevelUnavailable("the global group has just taken over from this region's; try again")

    def _registers_for(self, collection: str) -> Registers:
        service = self._service
        if self._registers is None:
            raise NotConfigured("it needs `consensus` in the agent's configuration")
        assert service.network is not None
        is_confined = set(service.config.policy(collection).regions) == {service.region}
        if self._takeover is not None and not is_confined and self._takeover.has_begun():
            return self._takeover.registers
        if self._registers.spans_regions:
            return self._registers
        replica_regions = {known.progress.region for known in service.replicas}
        others = {*service.network.regions, *replica_regions} - {service.region}
        if any(service.config.allows(collection, region) for region in others):
            if self._takeover is not None:
                raise LevelUnavailable("the regions have not formed a global group yet (see `pilotfish consensus regions`)")
            raise NotConfigured("across regions it needs `consensus.hierarchy` in the agent's configuration")
        return self._registers


def _applied_version(state: State, collection: str) -> dict[str, int]:
    """Leaves out the origins that name no partition, since each partition counts those by itself."""
    seen = merge(*(clocks[collection].seen for clocks in state.applied if collection in clocks))
    return {origin: sequence for origin, sequence in seen.items() if partition_of_origin(origin) is not None}


def _describe_lost(replicas: list[KnownReplica]) -> str:
    labels = ", ".join(known.label() for known in replicas)
    return f"not in sync with {labels}, unreachable for several seconds (see `pilotfish documents status`)"


def _register_name(key: DocumentKey) -> str:
    number = crc32(public(key.id).encode()) % REGISTERS
    return f"pilotfish/documents/{key.collection}/{number}"
