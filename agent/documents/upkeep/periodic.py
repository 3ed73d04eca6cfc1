"""The local store's periodic work: heartbeats, leases, a new store's first steps and a clean departure."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import SystemRandom
from typing import Final

from agent.documents.engine import backfill
from agent.documents.engine.jobs import Phase
from agent.documents.erasure import sweeper
from agent.documents.partitions.leases import LEASE_S, NO_ADDRESS, RENEW_S, Candidate, LeaseKeeper, Leases, sole_lease
from agent.documents.partitions.store import PartitionedStore
from agent.documents.replica import ERASURES
from agent.documents.replication.network import Advertisement
from agent.documents.replication.replicator import HEARTBEAT_S
from agent.documents.replication.streams import peer_name
from agent.documents.service import READER_S, DocumentService
from agent.documents.status import Status
from agent.documents.storage.database import ReadOnlyError, RefusedError, StorageError
from agent.documents.storage.formats import FORMAT
from agent.documents.store import DEPARTURE, FAILOVER, JOINING, NotOwnerError
from agent.documents.stored_names import FlagPrefix
from agent.documents.upkeep.bootstrap import start_serving
from agent.runtime.api.errors import ApiError
from agent.runtime.ticks import IDLE_TICK_S, until_tick

LONE_TICK_S: Final = 1.0
SETTLING_POLL_S: Final = 0.1
SKEW_LOG_S: Final = 60.0
FAILOVER_WAIT_S: Final = 30.0
MEASURE_S: Final = 60.0
COLLECT_S: Final = 10.0
REMOVAL_RETRY_S: Final = 0.1
REMOVAL_PAUSE_S: Final = 0.003
"""Lets a request that needs several jobs run them all between two steps."""
FAILED_WORK_PAUSE_S: Final = 2.0
"""Each failed attempt reopens the store."""
DEPARTURE_S: Final = 10.0
RIVAL_WAIT_S: Final = 2 * LEASE_S
"""A lease that lasts this long is being renewed, unlike the one that this agent has left behind in a crash."""
_SQLITE: Final = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
_POSTGRES: Final = """
SELECT coalesce(sum(relation.relpages + coalesce(toast.relpages, 0)), 0) * current_setting('block_size')::bigint
FROM pg_class relation LEFT JOIN pg_class toast ON toast.oid = relation.reltoastrelid
WHERE relation.relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('@replica'))
"""


def stored_bytes(store: PartitionedStore) -> int:
    """Measure the store for a metric, from the database's own statistics, so that it needs no scan and no lock on a table.

    The size of the tables and indexes on the servers that work. Call it on the storage thread.
    """
    databases = [server.database for index, server in enumerate(store.servers) if index not in store.down]
    return sum(int(database.query(_POSTGRES if database.shared else _SQLITE)[0][0]) for database in databases)


class Upkeep:
    """Everything that the local store does without a request.

    `start` opens the store, and `run` repeats each duty in a task of its own: `tick` drives replication, `renew` the lease, `_advance` the
    end of joining, and the others expiry, removals and indexes. The work itself is submitted to the storage thread. On shutdown,
    `hand_over` passes the partitions on, `depart` the last writes, and `release` gives up the lease.
    """

    def __init__(self, service: DocumentService, status: Status) -> None:
        self.accepts_partitions = True
        self.refused_since: float | None = None
        """Since when the lease of an agent with which this one cannot share the database has been in the way."""
        self._service = service
        self._status = status
        self._worker = service.worker
        self._engine = service.worker.engine
        self._engine.migration.may_begin = service.network is None
        self._loop = asyncio.get_running_loop()
        self._keeper = LeaseKeeper(service.database, SystemRandom()) if service.database.shared else None
        self._renewing = asyncio.Lock()
        self._leases: Leases | None = None
        self._gives_way = False
        self._lease_job: asyncio.Future[None] | None = None
        self._joining_since: float | None = None
        self._needs_heartbeats = True
        self._is_quiet = False
        self._situation: object = None
        """At the last tick."""
        self._lone_tick_at = 0.0
        self._purged: object = None
        self._counted: object = None
        self._measured_at = -MEASURE_S
        self._skew_logged_at = -SKEW_LOG_S
        self._reissues_logged = 0

    def advertisement(self) -> Advertisement:
        state = self._service.state
        has_store = state.is_open or self._service.migrated is not None  # an empty replica must wait for one that is being migrated
        return Advertisement(FORMAT if has_store else 0, state.id, JOINING in state.flags)

    async def start(self) -> None:
        """Open the store. Raises ApiError, also if that takes a migration, which continues in the background."""
        with suppress(NotOwnerError):
            await self._service.refresh()
            await self.renew()
            if self._service.state.flags.get(JOINING) == "":  # a new store without a cluster serves at once
                await self._advance()
            await self.tick()

    async def run(self) -> None:
        """Repeat each periodic task until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for work, interval_s in (
                (self.renew, RENEW_S),
                (self._watch_outages, 1.0),
                (self._count_watchers, READER_S / 3),
                (self._maintain, 1.0),
                (self._retry_servers, 1.0),
                (self._retry_writing, 1.0),
                (self._delete_expired, 1.0),
                (self._collect, min(COLLECT_S, max(self._service.config.history / 2, 0.5))),
                (self._build_indexes, 1.0),
            ):
                tasks.create_task(_repeat(work, interval_s))
            tasks.create_task(self._send_heartbeats())
            tasks.create_task(self._repeat_while(self._is_settling, self._advance, SETTLING_POLL_S))
            tasks.create_task(self._repeat_while(self._has_removals, self._continue_removals, REMOVAL_RETRY_S))

    async def _repeat_while(self, is_needed: Callable[[], bool], work: Callable[[], Awaitable[None]], interval_s: float) -> None:
        """Otherwise the task sleeps, until a commit makes the work needed again."""
        while True:
            await self._service.wait_for(is_needed, None)
            await _run_at_tick(work, interval_s)

    # -- heartbeats and leases

    async def _send_heartbeats(self) -> None:
        while True:
            interval_s = max(HEARTBEAT_S, IDLE_TICK_S) if self._is_quiet else HEARTBEAT_S
            await _run_at_tick(self._tick_if_needed, interval_s)

    async def _tick_if_needed(self) -> None:
        """A replica that is alone, and in which nothing changes, ticks only every LONE_TICK_S."""
        service = self._service
        state = service.state
        connected = frozenset(service.network.connected) if service.network is not None else None
        situation = connected, state.owned, state.flags, state.id_verified, state.replicas, state.links
        is_linked = service.network is not None and bool(service.network.leaders())
        self._is_quiet = not (self._needs_heartbeats or is_linked) and situation == self._situation
        if not self._is_quiet or self._loop.time() >= self._lone_tick_at:
            self._situation = situation
            self._lone_tick_at = self._loop.time() + LONE_TICK_S - IDLE_TICK_S / 2
            await self.tick()

    async def tick(self) -> None:
        network = self._service.network
        connected = set(network.connected) if network is not None else set()
        leaders = network.leaders() if network is not None else set()

        awaits_seeds = self._awaits_seeds()
        is_crowded = self.accepts_partitions and self._service.is_crowded()

        def tick() -> bool:
            replicator = self._engine.replicator
            replicator.awaits_seeds = awaits_seeds
            replicator.is_crowded = is_crowded
            replicator.tick(connected, leaders)
            return replicator.needs_heartbeats

        # A leader's progress must be read after the beats that it echoes were received. Those arrive before the batch reads.
        self._needs_heartbeats = True  # if the batch fails
        self._needs_heartbeats = await self._worker.submit(tick, Phase.WRITE, fresh=0 in self._service.state.owned)
        if is_crowded:
            _leave_running(self._worker.submit(self._engine.replicator.trim_logs, Phase.WRITE, is_deferred=True))

    async def renew(self) -> None:
        """Renew this agent's lease, and hand the current leases to the replicator."""
        service = self._service
        if not service.state.is_open or service.database.is_read_only:
            return
        place = service.network.place if service.network is not None else NO_ADDRESS
        name = peer_name(service.region, service.agent)
        gave_way = self._gives_way
        self._gives_way = self._should_give_way(name)
        accepts = self.accepts_partitions and not self._gives_way
        candidate = Candidate(name, place, len(service.config.servers), accepts, has_readers=self._engine.replicator.has_readers)
        if self._keeper is None:
            self._leases = sole_lease(candidate)
            if not service.state.owned or service.state.owners.addresses != {candidate.name: place}:
                await self._worker.submit(self._use_leases, Phase.WRITE, fresh=True)
            return
        if not service.health.runs_batches or (service.state.down and service.is_replaced):
            return  # the lease ends, so that another owner takes over
        async with self._renewing:
            if self._gives_way and not gave_way:
                self._keeper.abandon()  # quicker than a hand-over, which needs several slow commits
            try:
                self._leases = await asyncio.to_thread(self._keeper.renew, candidate)
            except ReadOnlyError:
                service.health.on_renewal("")
                await self._worker.submit(self._engine.reopen, Phase.ALONE)
                return
            except RefusedError as error:
                self._on_rival(error)
                return
            except StorageError as error:
                service.health.on_renewal(str(error))
                return
        self.refused_since = None
        service.health.on_renewal("")
        if self._lease_job is None or self._lease_job.done():  # a long batch must not delay the next renewal
            self._lease_job = self._worker.submit(self._use_leases, Phase.WRITE, fresh=True)
            _leave_running(self._lease_job)

    def _on_rival(self, error: RefusedError) -> None:
        """A starting agent exits. One that has served keeps its proxy running, and takes a lease again when it can."""
        if self.refused_since is None:
            self.refused_since = self._loop.time()
        if self._loop.time() - self.refused_since < RIVAL_WAIT_S:
            return
        self._service.health.on_renewal(str(error))
        if self._leases is None:
            self._service.on_refused(str(error))

    def _should_give_way(self, name: str) -> bool:
        """An owner with a slow path to the database can renew its lease, but not serve under it. It leaves the partitions to others."""
        if self._keeper is None or self._leases is None or not self._keeper.is_slow:
            return False
        others_accept = any(other.accepts and other.name != name for other in self._leases.candidates.values())
        return others_accept and (self._gives_way or self._service.is_replaced)

    def _use_leases(self) -> None:
        if self._leases is not None:
            self._engine.replicator.use_leases(self._leases)

    async def _retry_servers(self) -> None:
        """Try the servers that are down on another thread, since a hung one would hold up the other partitions."""
        service = self._service
        for index in service.state.down:
            try:
                await asyncio.to_thread(service.databases[index].check_reachable, may_be_read_only=service.database.is_read_only)
            except StorageError:
                service.stats.storage_errors += 1
            else:
                await self._worker.submit(partial(self._engine.store.reopen_server, index), Phase.ALONE)

    async def _retry_writing(self) -> None:
        database = self._service.database
        if database.is_read_only:
            with suppress(StorageError):
                await asyncio.to_thread(database.check_reachable)
                await self._worker.submit(self._engine.reopen, Phase.ALONE)

    # -- joining

    def _is_settling(self) -> bool:
        was_joining = self._joining_since is not None
        return not self._engine.migration.may_begin or JOINING in self._service.state.flags or was_joining

    async def _advance(self) -> None:
        """Allow the store's migration, and end the joining state, when each is due."""
        service = self._service
        flags = service.state.flags
        self._note_joining(flags.get(JOINING))
        if FlagPrefix.AWAITS_ERASURES in flags and service.residency is None:  # only other cells could send any
            await self._worker.submit(lambda: self._engine.store.clear_flag(FlagPrefix.AWAITS_ERASURES), Phase.WRITE)
        if service.network is not None and service.network.has_settled:
            self._engine.migration.may_begin = True
        if JOINING not in flags:
            return
        agents = service.network.agents if service.network is not None else {}
        stores = [agent.store for agent in agents.values() if agent.store.format]
        is_first = all(store.joining for store in stores) and self._may_bootstrap(stores)
        has_failed_over = service.state.flags[JOINING] == FAILOVER
        if has_failed_over and self._has_waited_enough():
            await self._worker.submit(partial(self._join, set()), Phase.WRITE)
        elif is_first:
            # Another starting replica may have been restored. An empty one never serves without knowing.
            gives_up = bool(service.state.flags[JOINING]) and self._has_waited_enough()
            awaited = set() if gives_up else {store.replica for store in stores}
            await self._worker.submit(partial(self._join, awaited), Phase.WRITE)

    def _join(self, awaited: set[str]) -> None:
        """End the joining state if the store has these replicas' data. It runs on the storage thread."""
        store = self._engine.store
        is_empty = store.flags.get(JOINING) == ""
        if self._engine.replicator.has_caught_up_with(awaited - {store.id}) and not (is_empty and self._knows_of_data(awaited)):
            start_serving(store)

    def _knows_of_data(self, starting: set[str]) -> bool:
        """Whether a replica has been serving, or one of the starting ones waits for a seed. It runs on the storage thread."""
        others = [known.progress for known in self._engine.replicator.roster.active()]
        return any(not other.joining or (other.awaits_seeds and other.replica in starting) for other in others)

    def _awaits_seeds(self) -> bool:
        """Whether this store is empty, and an agent that does not answer may have the documents."""
        service = self._service
        if service.network is None or service.config.bootstrap_expect is not None:
            return False
        return service.state.flags.get(JOINING) == "" and not service.network.has_heard_seeds

    def _may_bootstrap(self, stores: list[Advertisement]) -> bool:
        """Whether this agent has seen enough of the cluster to start it without data."""
        service = self._service
        if service.network is None:
            return True
        replica_ids = {service.state.id, *(store.replica for store in stores)}
        has_everyone = len(replica_ids) >= (service.config.bootstrap_expect or 1)
        return service.network.has_settled and has_everyone and not self._awaits_seeds()

    def _note_joining(self, cause: str | None) -> None:
        if cause is None:
            self._joining_since = None
        elif self._joining_since is None:
            self._joining_since = self._loop.time()
            if cause not in ("", DEPARTURE):
                text = (
                    "after a failover, restore, copy or change of agent.id, the store may lack recent writes, "
                    "so it has a new replica ID and catches up before it serves"
                )
                self._service.log.warning("documents_store_replaced", cause=cause, text=text)

    def _has_waited_enough(self) -> bool:
        """A store that has data must not stop its region for as long as a partition lasts."""
        since = self._joining_since
        return since is not None and self._loop.time() - since > FAILOVER_WAIT_S

    # -- maintenance

    async def _watch_outages(self) -> None:
        self._status.watch_silent()
        self._service.watch_outage()

    async def _count_watchers(self) -> None:
        """A long poll is a reader for as long as it waits."""
        if self._service.has_watchers:
            self._service.note_reader()

    async def _maintain(self) -> None:
        stats = self._service.stats
        for text in stats.failures.take_unlogged():
            self._service.log.error("documents_job_failed", text=text)
        if reissued := stats.reissued_changes - self._reissues_logged:
            self._reissues_logged += reissued
            text = "a store was rolled back and reused its change numbers; this replica has sent the affected changes again"
            self._service.log.warning("documents_fork_repaired", changes=reissued, text=text)
        if stats.skew is not None and self._loop.time() - self._skew_logged_at > SKEW_LOG_S:
            clock, ahead_s = stats.skew
            stats.skew = None
            self._skew_logged_at = self._loop.time()
            text = f"the clock of {clock} is ahead of the others; check the hosts' time synchronization"
            self._service.log.warning("documents_clock_ahead", ahead_s=round(ahead_s, 1), text=text)
        await self._worker.submit(self._maintain_store, Phase.ALONE)

    async def _delete_expired(self) -> None:
        is_due = self._service.state.leads or bool(self._service.state.owned)
        while is_due:
            is_due = await self._worker.submit(self._engine.store.delete_expired, Phase.WRITE, fresh=True)

    async def _collect(self) -> None:
        is_due = bool(self._service.state.owned)
        while is_due:
            is_due = await self._worker.submit(self._engine.collect, Phase.WRITE, fresh=True)

    def _has_removals(self) -> bool:
        return self._engine.store.has_removals and bool(self._service.state.owned)

    async def _continue_removals(self) -> None:
        while self._has_removals():
            await self._service.wait_verified()
            await self._worker.submit(lambda: sweeper.step(self._engine.store), Phase.WRITE, fresh=True)
            await asyncio.sleep(REMOVAL_PAUSE_S)

    async def _build_indexes(self) -> None:
        state = self._service.state
        engine = self._engine
        if not state.leads and not state.owned:
            return
        is_due = await self._worker.submit(lambda: bool(backfill.pending(engine.store.replicas())))
        while is_due:
            is_due = await self._worker.submit(lambda: backfill.step(engine.store.replicas()), Phase.WRITE)

    def _maintain_store(self) -> None:
        """Count the conflicts, purge erased data from the database's files, and give back free space."""
        store = self._engine.store
        applied = store.applied()
        if not self._engine.replicator.active:  # the leader counts for all owners
            store.stats.conflicts = 0
            self._counted = None
        elif applied != self._counted:
            store.stats.conflicts = store.count_conflicts()
            self._counted = applied
        erasures = [clocks.get(ERASURES) for clocks in applied], store.confirmed_erasures()
        if erasures != self._purged and store.database.purge():
            self._purged = erasures
        store.database.reclaim()
        self._measure_store()

    def _measure_store(self) -> None:
        """Only the leader reports the size, so that a sum counts a shared database once."""
        store = self._engine.store
        if not self._service.state.leads:
            store.stats.stored_bytes = 0
        elif time.monotonic() - self._measured_at >= MEASURE_S:
            self._measured_at = time.monotonic()
            store.stats.stored_bytes = stored_bytes(store)

    # -- departure

    async def hand_over(self, deadline: float) -> None:
        """Pass this agent's partitions to the others. Requests are then forwarded to them."""
        service = self._service
        self.accepts_partitions = False
        self._worker.release_deferred()
        if service.state.batched_peers:
            with suppress(ApiError, NotOwnerError):
                await self.tick()  # sends what they have waiting, and ends the batching
        if not service.shares_partitions:
            return
        with suppress(ApiError):
            await self.renew()
        await service.wait_for(lambda: not service.state.owned or not self._has_successor, deadline)

    @property
    def _has_successor(self) -> bool:
        leases = self._leases
        if leases is None or not self._service.health.works:
            return False
        return any(candidate.accepts for candidate in leases.candidates.values())

    async def depart(self) -> None:
        """Give an embedded replica's last writes to the others, in case its disk does not come back.

        It then retires, unless it is its region's last: the others could not tell that one's return during a partition from its absence.
        """
        service = self._service
        deadline = self._loop.time() + DEPARTURE_S
        if service.database.shared or not service.replicas:
            return
        service.is_leaving = True

        def announce() -> None:
            self._engine.replicator.leaving = True

        def retire() -> None:
            self._engine.store.set_flag(JOINING, DEPARTURE)  # if it returns, it accepts no write before the others wait for it again
            self._engine.replicator.left = True

        with suppress(ApiError, NotOwnerError):
            await self._worker.submit(announce, Phase.WRITE)
            await service.wait_for(lambda: not self._status.lacking_our_writes(), deadline)
            regions = self._status.staying_regions()
            if self._status.lacking_our_writes() or not regions:
                text = "not every replica is known to have this one's latest writes; keep its volume and start it again"
                service.log.warning("documents_not_handed_over", text=text)
            elif service.region in regions:
                await self._worker.submit(retire, Phase.WRITE)
                await self.tick()

    async def release(self) -> None:
        """Give up the lease. Call after the storage thread has stopped."""
        if self._keeper is not None:
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.to_thread(self._keeper.release), 2.0)


def _leave_running(job: asyncio.Future[None]) -> None:
    """The service logs its failure."""
    job.add_done_callback(lambda _: job.cancelled() or job.exception())


async def _repeat(work: Callable[[], Awaitable[None]], interval_s: float) -> None:
    while True:
        await _run_at_tick(work, interval_s)


async def _run_at_tick(work: Callable[[], Awaitable[None]], interval_s: float) -> None:
    """Work that is due together shares one wake-up and one batch."""
    await asyncio.sleep(until_tick(asyncio.get_running_loop().time(), interval_s))
    try:
        await work()
    except NotOwnerError:
        pass
    except ApiError as error:  # the service logs storage failures
        if error.code == "internal":
            await asyncio.sleep(FAILED_WORK_PAUSE_S)
