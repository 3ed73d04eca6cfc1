"""Hands out server connections that hold the fence lock, and keeps the shard map current."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from string.templatelib import Template
from time import monotonic
from typing import Final, NamedTuple

from agent.database.addresses import configured_password, configured_url, shard_address
from agent.database.config import DatabaseConfig
from agent.database.plan_cache import PlanCache
from agent.database.pool import UNLOCK_FENCE, Pool
from agent.database.postgres import wire
from agent.database.postgres.connect import connect
from agent.database.postgres.connection import ServerConnection
from agent.database.postgres.url import ServerUrl, parse_url
from agent.database.routing import RoutingTable
from agent.database.sql.errors import CANNOT_CONNECT, NOT_READY, SqlError
from agent.database.sql.quoting import render, verbatim
from agent.database.sql.shard_map import decode_map

_AVOID_FAILED_S: Final = 30.0
_PRIMARY_RETRY_S: Final = 5.0
"""How long replica reads leave a failed primary alone, if they can do without it."""
_RESET: Final = b"RESET ALL; RESET SESSION AUTHORIZATION; RESET ROLE; "
SUSPECT_SWEEPS: Final = 2
FROZEN_SWEEPS: Final = 6
"""Sweeps come once a second. Counting them keeps a stall of this process from looking like one of the server."""
PROBE_S: Final = 5.0


class Liveness:
    """Ends the statements that wait for a frozen server, whose kernel still acknowledges packets.

    A long statement is just as silent. So a server counts as frozen only if it does not answer a new login either.
    """

    def __init__(self) -> None:
        self._probes: dict[Pool | str, asyncio.Task[None]] = {}

    def start_probe(self, subject: Pool | str, probe: Callable[[], Coroutine[None, None, None]]) -> None:
        """Each pool, and each shard that is down, has at most one probe at a time."""
        if subject not in self._probes:
            self._probes[subject] = asyncio.create_task(probe())
            self._probes[subject].add_done_callback(lambda _: self._probes.pop(subject))

    def check(self, pool: Pool, connect_timeout_s: float) -> None:
        """Call after each sweep of the pool."""
        for server in pool.opened:
            if server.is_busy() and server.silent_sweeps >= SUSPECT_SWEEPS:
                self.start_probe(pool, partial(_probe, pool, server.address, max(PROBE_S, connect_timeout_s)))
                return

    def stop(self) -> None:
        for probe in self._probes.values():
            probe.cancel()


async def _probe(pool: Pool, address: tuple[str, int], timeout_s: float) -> None:
    url = pool.url._replace(hosts=(address,))
    if pool.current_password is not None:
        url = url._replace(password=pool.current_password())
    try:
        async with asyncio.timeout(timeout_s):
            with suppress(SqlError):  # a refusal is an answer too
                server = await connect(pool.shard, url, 2 * timeout_s)
                server.close()
    except TimeoutError:
        if all(server.silent_sweeps >= FROZEN_SWEEPS for server in pool.opened if server.address == address):
            pool.abandon(address)
    else:
        await asyncio.sleep(PROBE_S)  # a long statement must not cause a login every second


class OutdatedShards(SqlError):
    def __init__(self) -> None:
        hint = "The coordinator migrates them by itself. Without one, run `pilotfish database resume`."
        super().__init__(NOT_READY, "the shards still have the layout of an earlier release", hint)


@dataclass(eq=False)
class Account:
    """The pools that clients with the same credentials share."""

    user: str
    password: str = field(repr=False)
    pools: dict[str, Pool] = field(default_factory=dict)
    replica_pools: dict[str, Pool] = field(default_factory=dict)
    dedicated_pools: set[Pool] = field(default_factory=set)
    decided: dict[str, list[str]] = field(default_factory=dict)
    """By shard, the ids of finished commits, whose decision rows can be deleted."""
    isolation: dict[bytes, bytes] = field(default_factory=dict)
    """The default isolation level, by settings."""
    clients: int = 0
    follows_configured_password: bool = False
    """Set once a shard has accepted the client's own password."""
    login_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    full_server_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """The queue of the statements that have found a server full."""
    verified_at: float = -1e9
    parameters: dict[bytes, dict[bytes, bytes]] = field(default_factory=dict)
    """The ParameterStatus values that recent logins received, by their settings."""

    def login_at(self, address: ServerUrl) -> ServerUrl:
        return address._replace(user=self.user, password=self.password)

    def all_pools(self) -> list[Pool]:
        return [*self.pools.values(), *self.replica_pools.values(), *self.dedicated_pools]


class Lease(NamedTuple):
    pool: Pool
    server: ServerConnection

    def release(self) -> None:
        self.pool.put(self.server)

    def discard(self) -> None:
        self.server.close()
        self.release()


class Backends:
    def __init__(self, config: DatabaseConfig, region: str, zone: str) -> None:
        self.config = config
        self.table = RoutingTable()
        self.plans = PlanCache(self.table)
        self._failed_pools: dict[str, Pool] = {}
        self.accounts: dict[tuple[str, str], Account] = {}
        self.liveness = Liveness()
        self.in_use = asyncio.Event()
        """Set while the router has server connections."""
        self._region = region
        self._zone = zone
        self._wal_positions: dict[str, tuple[float, str]] = {}

    def pools(self) -> Iterator[Pool]:
        return (pool for account in self.accounts.values() for pool in account.all_pools())

    def adopt(self, document: bytes | None) -> None:
        """Switch to a map if it is newer. Raises OutdatedShards."""
        table = self.table
        if document is None or (shard_map := decode_map(document)).version <= table.map.version:
            return
        if not shard_map.schema.can_be_served:
            raise OutdatedShards
        self.plans.use(shard_map)
        self.update_addresses()
        for pool in self.pools():
            pool.set_fencing(shard_map.fencing)

    def update_addresses(self) -> None:
        for account in self.accounts.values():
            for shard in account.pools.keys() & self.shard_names():
                url = account.login_at(shard_address(self.config, self.table.map, shard))
                pool = account.pools[shard]
                if pool.url != url:
                    pool.url = url
                    pool.sweep(close_all=True)

    def shard_names(self) -> list[str]:
        """The home shard first."""
        return sorted(self.table.map.shards or self.config.shards, key=lambda name: name != self.table.home)

    def pool(self, account: Account, shard: str) -> Pool:
        if shard not in account.pools:
            account.pools[shard] = self._new_pool(account, shard, shard_address(self.config, self.table.map, shard))
            account.pools[shard].set_fencing(self.table.map.fencing)
            account.pools[shard].failed_pools = self._failed_pools
        return account.pools[shard]

    def _new_pool(self, account: Account, shard: str, address: ServerUrl, standby: bool = False) -> Pool:
        pool = Pool(shard, account.login_at(address), self.config, standby)
        pool.current_password = partial(self._current_password, account, shard)
        return pool

    def _current_password(self, account: Account, shard: str) -> str:
        """A client that has logged in as the configured user outlives its password, because the router follows the rotation."""
        url = configured_url(self.config, shard if shard in self.config.shards else "")
        if account.follows_configured_password and account.user == url.user:
            return configured_password(self.config, shard) or account.password
        return account.password

    async def on_any_shard[T](self, account: Account, attempt: Callable[[str], Awaitable[T]], first: str = "") -> T:
        """Try the shards until one is reachable."""
        errors = []
        recently = monotonic() - _AVOID_FAILED_S

        def preference(name: str) -> tuple[bool, bool]:
            has_failed = self.pool(account, name).failed_at > recently
            return has_failed, name != first

        for shard in sorted(self.shard_names(), key=preference):
            try:
                return await attempt(shard)
            except SqlError as error:
                if not error.sqlstate.startswith("08") and error.sqlstate != NOT_READY:
                    raise
                errors.append(error)
        raise errors[0]

    async def acquire(
        self,
        account: Account,
        shard: str,
        settings: bytes,
        urgent: bool = False,
        refresh: bool = False,
        pool: Pool | None = None,
        waits_for_server: bool = True,
    ) -> Lease:
        """A connection on which no bucket can move away. Acquiring it may update the map, so route again afterwards.

        An `urgent` caller already holds a connection, which a move is waiting for.
        """
        pool = pool or self.pool(account, shard)
        lease = Lease(pool, await pool.take(settings, urgent, waits_for_server))
        self.in_use.set()
        try:
            await _apply_settings(lease.server, settings, pool.dedicated)
            if refresh or not lease.server.fenced:
                await self._enter(lease.server, urgent or lease.server.fenced)
        except BaseException:
            lease.discard()
            raise
        return lease

    async def _enter(self, server: ServerConnection, urgent: bool) -> None:
        known = self.table.map
        min_version = known.shards[server.shard].min_version if server.shard in known.shards else 0
        call = t"pilotfish.enter({known.id}, {server.shard}, {known.version}, {min_version}, {urgent})"
        if server.fenced:  # the lock counts how often it was taken
            call += t", {verbatim(UNLOCK_FENCE.decode()):q}"
        try:
            self.adopt(await server.query(render(t"BEGIN ISOLATION LEVEL READ COMMITTED; SELECT {call:q}; COMMIT").encode()))
        except SqlError as error:
            if error.sqlstate == "3F000":
                raise SqlError(NOT_READY, f'shard "{server.shard}" is not initialized', "Run `pilotfish database init`.") from None
            raise
        if self.table.map.importing:
            raise SqlError(NOT_READY, "an import has not finished", "Wait for `pilotfish database import`, or run it again.")
        server.fenced = True

    async def acquire_replica(self, account: Account, shard: str, settings: bytes, max_lag_s: float, outage_lag_s: float) -> Lease | None:
        """A nearby replica that has every commit older than `max_lag_s`, inside an implicit transaction that pins its map.

        While the primary cannot be reached, the limit is `outage_lag_s`.
        """
        nearby = [replica for replica in self.config.replicas.get(shard, ()) if replica.region in ("", self._region)]
        for replica in sorted(nearby, key=lambda replica: replica.zone != self._zone):
            if replica.url not in account.replica_pools:
                account.replica_pools[replica.url] = self._new_pool(account, shard, parse_url(replica.url), standby=True)
            pool = account.replica_pools[replica.url]
            if pool.failed_at > monotonic() - _AVOID_FAILED_S:
                continue
            with suppress(SqlError):
                freshness = await self._freshness_test(account, shard, settings, max_lag_s, outage_lag_s)
                if lease := await self._take_if_current(pool, settings, freshness):
                    return lease
        return None

    async def _take_if_current(self, pool: Pool, settings: bytes, freshness: Template) -> Lease | None:
        lease = Lease(pool, await pool.take(settings, urgent=False))
        known = self.table.map
        has_map = t"pilotfish.replica_is_current({known.id}, {pool.shard}, {known.version}, '0/0')"
        try:
            await _apply_settings(lease.server, settings)
            query = render(t"SELECT {has_map:q} AND ({freshness:q})")
            if await lease.server.execute(query.encode()) == b"t" and known is self.table.map:
                return lease
            await lease.server.exchange(wire.SYNC)
        except BaseException:
            lease.discard()
            raise
        lease.release()
        return None

    async def _freshness_test(self, account: Account, shard: str, settings: bytes, max_lag_s: float, outage_lag_s: float) -> Template:
        """An SQL condition that holds on a replica that is current enough."""
        if position := self._sampled_position(shard, max_lag_s):
            return _has_replayed(position)
        if self.pool(account, shard).failed_at < monotonic() - _PRIMARY_RETRY_S:
            try:
                return _has_replayed(await self._sample_position(account, shard, settings))
            except SqlError as error:
                if not error.sqlstate.startswith("08"):
                    raise
        limit_s = max(max_lag_s, outage_lag_s)
        has_recent_commit = t"pg_catalog.pg_last_xact_replay_timestamp() >= pg_catalog.clock_timestamp() - {limit_s} * interval '1 s'"
        position = self._sampled_position(shard, limit_s)
        return t"{_has_replayed(position):q} OR {has_recent_commit:q}" if position else has_recent_commit

    def _sampled_position(self, shard: str, max_age_s: float) -> str:
        """The primary's latest known WAL position, unless that was read longer ago."""
        sampled_at, position = self._wal_positions.get(shard, (0.0, ""))
        return position if monotonic() - sampled_at <= max_age_s else ""

    async def _sample_position(self, account: Account, shard: str, settings: bytes) -> str:
        started_at = monotonic()
        lease = await self.acquire(account, shard, settings)
        try:
            position = (await lease.server.query(b"SELECT pg_current_wal_flush_lsn()") or b"").decode()
        finally:
            lease.release()
        self._wal_positions[shard] = started_at, position
        return position

    def unavailable(self) -> dict[str, str]:
        """The error of each shard to whose primary the latest connection attempt failed, if that was recent."""
        recently = monotonic() - _AVOID_FAILED_S
        primaries = (pool for account in self.accounts.values() for pool in account.pools.values())
        return {pool.shard: pool.failure for pool in primaries if pool.failed_at > recently}

    def last_seen_down(self) -> dict[str, str]:
        """Like `unavailable`, but a shard stays until a client or a probe has reached it again. Time alone shows no recovery."""
        return {shard: pool.failure for shard, pool in self._failed_pools.items()}

    async def _probe_recovery(self, pool: Pool) -> None:
        """Repeat the login that failed, so that a shard counts as up again even if no client needs it."""
        if pool.shard in self.shard_names():  # otherwise it was drained
            address = shard_address(self.config, self.table.map, pool.shard)
            url = address._replace(user=pool.url.user, password=pool.url.password)
            try:
                server = await connect(pool.shard, url, self.config.connect_timeout)
                server.close()
            except SqlError as error:
                if error.sqlstate == CANNOT_CONNECT:  # any other error is the server's answer
                    await asyncio.sleep(PROBE_S)
                    return
        self._failed_pools.pop(pool.shard, None)

    def sweep(self) -> None:
        for shard, pool in self._failed_pools.items():
            self.liveness.start_probe(shard, partial(self._probe_recovery, pool))
        for key, account in list(self.accounts.items()):
            for pool in account.all_pools():
                pool.sweep(close_all=pool.shard not in self.shard_names())
                self.liveness.check(pool, self.config.connect_timeout)
            if not account.clients and not any(pool.idle or pool.busy for pool in account.all_pools()):
                del self.accounts[key]
        if not any(pool.idle or pool.busy for pool in self.pools()):
            self.in_use.clear()


def _has_replayed(position: str) -> Template:
    return t"pg_catalog.pg_last_wal_replay_lsn() >= {position}"


async def _apply_settings(server: ServerConnection, settings: bytes, dedicated: bool = False) -> None:
    if server.settings != settings:
        # Prepared statements go too: their literals were read under the old time zone and date style.
        server.prepared.clear()
        await server.query(_RESET + (b"" if dedicated else b"DEALLOCATE ALL;") + settings)
        server.settings = settings
