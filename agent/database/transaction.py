"""A client's transaction, explicit or implicit, on any number of shards.

A shard joins when a statement first needs it, by replaying the BEGIN, SET and SAVEPOINT statements so far.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from typing import Final, NamedTuple

import msgspec

from agent.database.backends import Account, Backends, Lease
from agent.database.client import ClientConnection
from agent.database.commit import ROLE_SETTINGS, Commit, together, unable_to_prepare, writers_among
from agent.database.commit_gate import CommitGate
from agent.database.commit_order import CommitOrder
from agent.database.last_values import discard_last_values
from agent.database.pins import Pins
from agent.database.plan_cache import PlanCache
from agent.database.pool import Pool
from agent.database.postgres import wire
from agent.database.postgres.connection import ServerConnection, last_value
from agent.database.recovery import read_outcome
from agent.database.session_settings import SessionSettings, assignment
from agent.database.setting_changes import SettingChanges
from agent.database.sql import plan as kinds
from agent.database.sql.calls import Driver, Procedure
from agent.database.sql.column_origins import ORIGINS_QUERY
from agent.database.sql.errors import CANCELED, LIMIT_EXCEEDED, LOCK_NOT_AVAILABLE, TOO_MANY_CONNECTIONS, SqlError, unsupported
from agent.database.sql.plan import StatementPlan
from agent.database.sql.quoting import render, text_array
from agent.database.sql.schema_change import Step
from agent.database.sql.two_phase import needs_prepared_transactions
from agent.database.supplied_ids import START_RECORDING, IdCheck

_LOG_BYTES_MAX: Final = 1024 * 1024
_AFFECT_LITERALS: Final = ("timezone", "datestyle", "intervalstyle", "timezone_abbreviations", "lc_monetary", "array_nulls")
_LIMIT_LOCK_WAITS: Final = (
    b"SELECT pg_catalog.set_config('lock_timeout', '%d', true) WHERE pg_catalog.current_setting('lock_timeout') = '0'"
)


class _Logged(NamedTuple):
    """A statement that each shard runs when it joins."""

    plan: StatementPlan
    sql: bytes
    pending: Pending
    """As it was before the statement."""
    setting_changes: int
    """Their position before the statement."""


class ServerFull(SqlError):
    """A server has no second connection for a statement, which has not started."""


class Pending(NamedTuple):
    """What the router must do at the commit. A savepoint restores it."""

    plans: PlanCache | None = None
    """For the changed schema."""
    steps: tuple[Step, ...] = ()
    isolated_tables: frozenset[str] | None = frozenset()
    """The unsharded tables that the steps change. None if they may change more."""
    actions: tuple[Callable[[], Awaitable[None]], ...] = ()
    checks_ids: bool = False


class Transaction:
    """A session's current transaction on any number of shards. One object serves all of the session's transactions in turn.

    `join` leases a shard's connection when a statement first needs it, and replays the BEGIN, SET and SAVEPOINT statements that `control`
    has logged. Before each statement, `admit` enforces the isolation level and notes which servers read and write. `commit` hands those
    servers to `Commit`. An implicit transaction ends in `sync` instead, or in `fail` after an error. Every ending leads to `release`, which
    returns the connections and resets the state.
    """

    def __init__(
        self, client: ClientConnection, backends: Backends, gate: CommitGate, account: Account, settings: SessionSettings, pins: Pins
    ) -> None:
        self.client = client
        self.backends = backends
        self.gate = gate
        self.account = account
        self.settings = settings
        self.pins = pins
        self.portals: dict[bytes, object] = {}
        """Portals and cursors."""
        self._leases: dict[str, Lease] = {}
        self._reserved: dict[str, Lease] = {}
        self._log: list[_Logged] = []
        self._reported: dict[bytes, bytes] = {}
        self._waits: set[asyncio.Timeout] = set()
        self._reset()

    def _reset(self) -> None:
        self.pending = Pending()
        self.has_snapshot = False
        """All shards have joined, with snapshots that agree."""
        self.decider = ""
        """A shard that has done something that rules out PREPARE."""
        self.drawing_servers: set[ServerConnection] = set()
        """Those on which the current statement may draw from sequences."""
        self.writes_rows_elsewhere = False
        self.writes_references = False
        self.reference_reads: list[Callable[[Transaction, ServerConnection], Awaitable[None]]] = []
        """Each confirms one read on a given server. See `agent.database.reference_reads`."""
        self.may_unpin = False
        self.cleanups: list[Callable[[], Awaitable[None]]] = []
        self.earlier_settings: dict[ServerConnection, dict[str, str]] = {}
        """See `agent.database.computed_settings`."""
        self.settings_before_spread: dict[StatementPlan, dict[str, str]] = {}
        """The values with which a statement on several shards has started."""
        self.setting_changes = SettingChanges()
        self._log_bytes = 0
        self._isolation = b""
        self._timed: set[ServerConnection] = set()
        self._limits_waits = False
        self.commit_order = CommitOrder(self.backends.config.deadlock_timeout, self._may_have_committed)

    @property
    def servers(self) -> list[ServerConnection]:
        return [lease.server for lease in self._leases.values()]

    @property
    def plans(self) -> PlanCache:
        return self.pending.plans or self.backends.plans

    @property
    def is_plain(self) -> bool:
        """Whether the one server can end the transaction without the router."""
        return len(self._leases) == 1 and self.pending == Pending() and not (self.setting_changes.servers or self.cleanups)

    def take_over(self) -> None:
        """Continue a transaction that the fast path opened."""
        client = self.client
        if client.owns_transaction:
            self._record(StatementPlan(kinds.BEGIN), b"BEGIN")
            if client.borrowed_from is not None and client.pinned is not None:
                self._leases[client.pinned.shard] = Lease(client.borrowed_from, client.pinned)
            client.owns_transaction, client.borrowed_from = False, None

    def interrupt_waits(self) -> None:
        """Make the statement fail if it is waiting in the router."""
        for wait in self._waits:
            if not wait.expired():
                wait.reschedule(0)

    @asynccontextmanager
    async def interruptible(self) -> AsyncIterator[None]:
        """A wait in the router, which a cancel request ends."""
        wait = asyncio.timeout(None)
        try:
            async with wait:
                self._waits.add(wait)
                yield
        except TimeoutError:
            if not wait.expired():
                raise
            raise SqlError(CANCELED, "canceling statement due to user request") from None
        finally:
            self._waits.discard(wait)

    async def _acquire(self, shard: str, refresh: bool = False, pool: Pool | None = None) -> Lease:
        urgent = bool(self._leases)
        if pool is not None:  # interrupting a pinned connection would lose the session's state
            return await self.backends.acquire(self.account, shard, self.client.settings, urgent, refresh, pool)
        async with self.interruptible():
            return await self.backends.acquire(self.account, shard, self.client.settings, urgent, refresh)

    async def join(self, shard: str) -> ServerConnection:
        """The transaction's connection to a shard, which it opens if needed."""
        if shard not in self._leases:
            lease = await self._acquire(shard, pool=self.pins.pools.get(shard))
            try:
                for entry in self._log:
                    await self._apply(lease.server, entry.plan, entry.sql)
            except BaseException:
                lease.discard()
                raise
            self._leases[shard] = lease
        return self._leases[shard].server

    async def join_all(self, shards: Iterable[str]) -> list[ServerConnection]:
        return [await self.join(shard) for shard in shards]

    async def leave(self) -> None:
        """Give back the connections of a transaction that has run no statement yet."""
        while self._leases:
            lease = self._leases.popitem()[1]
            try:
                await lease.server.query(b"ROLLBACK")
            finally:
                lease.release()

    def adopt(self, lease: Lease) -> None:
        self._leases[lease.server.shard] = lease

    def pin(self, server: ServerConnection, level: int) -> None:
        self._leases[server.shard] = self.pins.pin(self._leases[server.shard], level)

    async def _apply(self, server: ServerConnection, plan: StatementPlan, sql: bytes) -> None:
        """Run a transaction or SET statement on one server, and note how it changes the connection."""
        if plan.kind in (kinds.SET, kinds.RESET) and not plan.name.startswith("transaction"):
            if not plan.local:
                server.settings = None
            if not plan.name or plan.name in _AFFECT_LITERALS:
                server.settings = None  # prepared statements keep literals as they were read
                server.prepared.clear()
        await server.execute(sql)
        if plan.kind == kinds.RESET:
            for statement in self.settings.restore(plan.name, plan.local):
                await server.execute(statement)

    async def any_server(self, prefer_home: bool = False) -> ServerConnection:
        """The server that the transaction has used most, or else the first that is reachable, starting with the home shard."""
        if self._leases and not prefer_home:
            return max(self.servers, key=lambda server: (server.has_written, server.has_read))
        return await self.backends.on_any_shard(self.account, self.join, self.backends.table.home)

    async def borrow(self, refresh: bool = False, shard: str = "") -> Lease:
        """A connection outside the transaction."""
        if shard in self._reserved and not refresh:
            return self._reserved.pop(shard)
        if shard:
            return await self._acquire(shard, refresh)
        return await self.backends.on_any_shard(self.account, lambda name: self._acquire(name, refresh))

    async def reserve(self, servers: list[ServerConnection]) -> None:
        """Set aside a second connection to each, for `borrow`. Raises ServerFull, since those who wait for one could fill the server."""
        try:
            async with self.interruptible():
                for shard in [server.shard for server in servers if server.shard not in self._reserved]:
                    self._reserved[shard] = await self.backends.acquire(
                        self.account, shard, self.client.settings, urgent=True, waits_for_server=False
                    )
        except SqlError as error:
            self._release_reserved()
            if error.sqlstate == TOO_MANY_CONNECTIONS:
                raise ServerFull(error.sqlstate, error.message, "A write on several shards needs two connections to each.") from None
            raise

    def _release_reserved(self) -> None:
        while self._reserved:
            self._reserved.popitem()[1].release()

    async def see_earlier_commits(self, servers: list[ServerConnection]) -> None:
        """Apply the commit-order rule before a statement runs on these servers."""
        if len(self._leases) > 1:
            await self.commit_order.before_statement(servers, self.servers, self.backends.table.map)

    async def _may_have_committed(self, name: str) -> bool:
        try:
            async with asyncio.timeout(self.backends.config.connect_timeout):
                return bool(await read_outcome(self.backends, self.account, name))
        except SqlError, TimeoutError:
            return True

    async def run[T](self, procedure: Procedure[T], tags: list[bytes] | None = None) -> T:
        """Run a procedure's calls in this transaction. `tags` receives the command tags of the client's own statements."""
        self.commit_order.note_activity()
        driver = Driver(procedure)
        for call in driver:
            server = await self.join(call.shard)
            server.has_written = True
            await self.limit_lock_waits()
            messages = await server.exchange(wire.execute(render(call.sql).encode()) + wire.FLUSH, 3)
            driver.value = last_value(messages)
            if not call.is_clients:
                continue
            for kind, body in messages:
                if kind == b"N":
                    self.client.send(wire.message(kind, body))
                elif kind == b"C" and tags is not None:
                    tags.append(body[:-1])
        return driver.result

    async def isolation(self, server: ServerConnection) -> bytes:
        """The transaction's isolation level. The default for the session's settings is cached."""
        settings = self.client.settings
        usual = not any(b"isolation" in entry.sql.lower() for entry in self._log)
        if not self._isolation:
            known = self.account.isolation.get(settings) if usual else None
            self._isolation = known or await server.execute(b"SHOW transaction_isolation") or b""
            if usual and len(self.account.isolation) < 1000:
                self.account.isolation[settings] = self._isolation
        return self._isolation

    async def admit(self, servers: list[ServerConnection], plan: StatementPlan) -> None:
        """Refuse what the transaction cannot do at its isolation level, and note what the statement does on these servers."""
        readers = {server for server in self.servers if server.has_read}.union(servers)
        if plan.uses_rows and len(readers) > 1 and not self.has_snapshot:
            level = await self.isolation(servers[0])
            if not level.startswith(b"read "):
                hint = "Shards have no common snapshot. Use READ COMMITTED, or a single shard key."
                raise unsupported(f"a {level.decode()} transaction cannot read from several shards", hint)
        for server in servers:
            if plan.hidden_last_values is not None:
                await self.client.last_values.discard_stale(server, plan.hidden_last_values, self.backends.table.map.schema)
            if plan.settings and not plan.local:
                await self.setting_changes.mark(server)
            server.has_read |= plan.uses_rows
            if plan.writes:
                await self._admit_write(server, plan)
        if plan.draws:
            self.drawing_servers.update(servers)
            if len(self.drawing_servers) > 1:
                self.client.last_values.server = None
        holds_locks_elsewhere = any(server.has_written and server not in servers for server in self.servers)
        await self.limit_lock_waits(always=plan.takes_session_lock and holds_locks_elsewhere)
        if plan.uses_rows:
            await self.confirm_reference_reads()

    async def _admit_write(self, server: ServerConnection, plan: StatementPlan) -> None:
        self.writes_rows_elsewhere |= server.shard != self.backends.table.home
        if self.client.record_write(server, plan):
            await discard_last_values(server)
        if plan.supplies_ids:
            self.pending = self.pending._replace(checks_ids=True)
            await server.execute(START_RECORDING)

    async def check_supplied_ids(self, *, is_last: bool = False) -> None:
        """Refuse the ids supplied so far if they repeat a primary key. See `agent.database.supplied_ids`."""
        if not self.pending.checks_ids:
            return
        writers = [server for server in self.servers if server.has_written]
        if is_last:  # deferred triggers may supply ids too
            await together(server.execute(b"SET CONSTRAINTS ALL IMMEDIATE") for server in writers)
        level = await self.isolation(writers[0])
        check = IdCheck(writers, lambda shard: self.borrow(shard=shard), self.backends.config.deadlock_timeout)
        await check.run(sorted(set(self.backends.table.owners)), reads_committed=level.startswith(b"read "))

    async def confirm_reference_reads(self) -> None:
        """Repeat the reads of reference tables on the shards where they must also hold."""
        for server in self.servers:
            if server.has_read:
                for confirm in self.reference_reads:
                    await confirm(self, server)

    async def _take_tickets(self) -> None:
        """Order the SERIALIZABLE writers of reference tables alike on all shards. See `agent.database.reference_reads`."""
        if not self.writes_references or len(self._leases) == 1:
            return
        if await self.isolation(self.servers[0]) == b"serializable":
            for server in await self.join_all(self.backends.shard_names()):
                await server.execute(b"SELECT pilotfish.take_ticket()")

    async def limit_lock_waits(self, always: bool = False) -> None:
        """No server can see a deadlock that spans shards, so such a transaction waits for locks only so long."""
        waiting = [server for server in self.servers if server not in self._timed]
        if waiting and (always or self._writes_several_shards()) and self.plans.table.map.schema.distributed:
            # Each waits a different time, so that one of the transactions in a deadlock survives.
            limit_ms = int(self.backends.config.deadlock_timeout * 1000 * random.uniform(1, 1.5))
            applied = await together(server.execute(_LIMIT_LOCK_WAITS % limit_ms) for server in waiting)
            self._timed.update(waiting)
            self._limits_waits |= any(applied)

    def explain_error(self, error: SqlError) -> SqlError:
        if error.sqlstate == LOCK_NOT_AVAILABLE and self._limits_waits and error.fields.get("R") == "ProcessInterrupts":
            hint = "Retry the transaction. If it only waits for a long one, raise database.deadlock_timeout or set lock_timeout."
            return SqlError("40P01", "deadlock suspected: a transaction on several shards waited too long for a lock", hint)
        return error

    async def check_atomic(self) -> None:
        """Fail at the statement that makes an atomic commit impossible, rather than at COMMIT."""
        written = [server for server in self.servers if server.has_written]
        if len(written) <= 1 or not self.writes_rows_elsewhere:
            return
        unable = await unable_to_prepare(written)
        if unable and len(await writers_among(written)) > 1:
            raise needs_prepared_transactions(unable)

    def setting_names(self) -> set[str]:
        """The settings that the session or this transaction has given a value."""
        return self.settings.names() | {plan.name for plan, *_ in self._log if plan.kind == kinds.SET}

    def local_settings(self) -> set[str]:
        """Those whose value is known to end with the transaction."""
        return {plan.name for plan, *_ in self._log if plan.kind == kinds.SET and plan.local} - self.setting_changes.servers.keys()

    async def follow_settings(self, server: ServerConnection, names: list[str], local: bool) -> None:
        """Carry the settings that a function may have changed to the other shards, and later to the session."""
        for name in names:
            value = await server.execute(render(t"SELECT pg_catalog.current_setting({name}, true)").encode())
            if not local:
                self.setting_changes.add(name, server, None if value is None else value.decode())
            if value is not None and not name.startswith("transaction"):
                plan, sql = assignment(name, value.decode(), local=True)
                await together(self._apply(other, plan, sql) for other in self.servers if other is not server)
                if self._log and self._log[-1].plan.local and self._log[-1].plan.name == name:
                    self._log_bytes -= len(self._log.pop().sql)
                self._record(plan, sql)

    async def control(self, plan: StatementPlan, sql: bytes) -> str:
        """Run a transaction or SET statement on every shard of the transaction, and return its command tag."""
        client = self.client
        if plan.kind in (kinds.COMMIT, kinds.ROLLBACK):
            return await self._end(plan)
        self.settings.check(plan, sql)
        if plan.kind in (kinds.SET, kinds.RESET) or plan.may_unpin:
            await self.join_all(list(self.pins.pools))
        if plan.kind != kinds.BEGIN:
            await self.any_server()
        for server in self.servers:
            await self._apply(server, plan, sql)
        self._record(plan, sql)
        self._isolation = b""
        if plan.kind in (kinds.BEGIN, kinds.ROLLBACK_TO):
            client.status = wire.IN_TRANSACTION
            self._timed.clear()
        return plan.tag

    def _record(self, plan: StatementPlan, sql: bytes) -> None:
        """Update the log that later shards replay. RELEASE and ROLLBACK TO shorten it."""
        if plan.kind not in (kinds.RELEASE, kinds.ROLLBACK_TO):
            if self._log_bytes + len(sql) > _LOG_BYTES_MAX:
                raise SqlError(LIMIT_EXCEEDED, "the transaction has over 1 MiB of SET and SAVEPOINT statements", "Release savepoints.")
            self._log.append(_Logged(plan, sql, self.pending, self.setting_changes.position))
            self._log_bytes += len(sql)
            return
        savepoints = [at for at, entry in enumerate(self._log) if entry.plan.kind == kinds.SAVEPOINT]
        start = max(at for at in savepoints if self._log[at].plan.name == plan.name)
        if plan.kind == kinds.ROLLBACK_TO:
            self.pending = self._log[start].pending
            self.setting_changes.roll_back(self._log[start].setting_changes)
            del self._log[start + 1 :]
        else:
            self._log[start:] = [entry for entry in self._log[start:] if entry.plan.kind != kinds.SAVEPOINT]
        self._log_bytes = sum(len(entry.sql) for entry in self._log)

    async def _end(self, plan: StatementPlan) -> str:
        client = self.client
        if plan.chain and client.status == wire.IDLE:
            raise SqlError("25P01", f"{plan.tag} AND CHAIN can only be used in transaction blocks")
        opening = []
        for old, sql, *_ in self._log:
            sets_transaction_mode = old.local and old.name.startswith("transaction")
            if old.kind == kinds.BEGIN or sets_transaction_mode:
                opening.append((old, sql))
        commits = plan.kind == kinds.COMMIT and client.status != wire.FAILED
        client.status = wire.IDLE
        if commits:
            await self.commit()
        else:
            await self.fail()
        if plan.chain:
            for entry in opening:
                await self.control(*entry)
        return "COMMIT" if commits else "ROLLBACK"

    async def commit(self) -> None:
        shard_map, steps = self.backends.table.map, self.pending.steps
        await self._take_tickets()
        await self.check_supplied_ids(is_last=True)
        for action in self.pending.actions:
            await action()
        if steps:
            await self._record_schema(steps)
        role_changers = {server for name in ROLE_SETTINGS for server in self.setting_changes.servers.get(name, ())}
        commit = Commit(self.servers, shard_map, resets_role=len(self._leases) > 1 and self._changes_role(), role_changers=role_changers)
        await commit.run(self._choose_decider(), replayable=not self.writes_rows_elsewhere)
        for warning in commit.warnings:
            self.client.send(wire.notice("WARNING", warning))
        for shard, decision in commit.finished:
            self.account.decided.setdefault(shard, []).append(decision)
        if steps:
            with suppress(SqlError):
                self.backends.adopt(await self._leases[shard_map.home].server.query(b"SELECT document FROM pilotfish.map"))
        await self._committed(commit.roles)

    def _choose_decider(self) -> str:
        """The shard that may be unable to prepare, if there is one."""
        shard_map = self.backends.table.map
        if self.decider or len(self._leases) <= 1:
            return self.decider
        home_may_fail = self.pending.steps or shard_map.home in self.pins.pools or shard_map.schema.may_prevent_prepare()
        return shard_map.home if home_may_fail else ""

    def _writes_several_shards(self) -> bool:
        written = [server for server in self.servers if server.has_written]
        return len(written) > 1

    def _changes_role(self) -> bool:
        changes = b" ".join([self.client.settings, *(entry.sql for entry in self._log)]).lower()
        return b"role" in changes or b"authorization" in changes

    async def _record_schema(self, steps: tuple[Step, ...]) -> None:
        log = msgspec.json.encode(steps).decode()
        version = t"NULL"
        tables = self.pending.isolated_tables
        only_tables = t", {text_array(sorted(tables)):q}" if tables else t""
        servers = await self.join_all(self.backends.shard_names())
        for server in servers:
            server.has_written = True
            if server is not servers[0] and not tables:
                origins = await servers[0].execute(ORIGINS_QUERY) or b""
                await server.execute(render(t"SELECT pg_catalog.set_config('pilotfish.origins', {origins.decode()}, true)").encode())
            recorded = await server.execute(render(t"SELECT pilotfish.record_schema({log}, {version:q}{only_tables:q})").encode())
            version = t"{int(recorded)}" if recorded else t"NULL"

    async def sync(self) -> None:
        """End a request, which commits an implicit transaction."""
        client = self.client
        if client.status == wire.IDLE and (self._writes_several_shards() or self.pending != Pending()):
            await self.commit()
        unsynced = [server for server in self.servers if not server.synced]
        if client.status == wire.FAILED:
            unsynced = [server for server in unsynced if not server.closed]
        for writes in (True, False):  # locks on other shards must outlast the write
            await together(server.exchange(wire.SYNC) for server in unsynced if server.has_written == writes)
        if client.status == wire.IDLE:
            for server in self.servers:
                if server.status != wire.IDLE:
                    raise SqlError("XX000", f'the transaction on shard "{server.shard}" did not commit')
            await self._committed({})
        elif self._leases:
            self.report(self.servers[0].parameters)
        client.pinned = self.servers[0] if len(self._leases) == 1 and self.pending.plans is None else None
        level = self.account.isolation.get(client.settings, b"") if client.status == wire.IDLE else self._isolation
        client.reads_committed = level.startswith(b"read ")

    async def fail(self) -> None:
        """After an error, roll an implicit transaction back, or mark an explicit one as failed."""
        explicit = self.client.status != wire.IDLE
        for server in self.servers:
            with suppress(SqlError):
                if server.error is not None and not server.synced:
                    await server.exchange(wire.SYNC)
                if not explicit and (server.status != wire.IDLE or not server.synced):
                    await server.query(b"ROLLBACK")
        if explicit:
            self.client.status = wire.FAILED
        else:
            await self._ended()

    async def _committed(self, roles: dict[tuple[ServerConnection, str], bytes | None]) -> None:
        """Pass the transaction's settings on to the session. `roles` are those that the commit has reset."""
        changes = [(plan, sql) for plan, sql, *_ in self._log if plan.kind in (kinds.SET, kinds.RESET) and not plan.local]
        for name, servers in self.setting_changes.servers.items():
            query = render(t"SELECT pg_catalog.current_setting({name}, true)").encode()
            committed = {}
            for server in servers:
                found = roles.get((server, name)) or await server.query(query)
                if found is not None:
                    committed[server] = found.decode()
            value = self.setting_changes.session_value(name, committed)
            if value is not None and not name.startswith("transaction"):
                changes.append(assignment(name, value, local=False))
        for change in changes:
            self.settings.commit(*change)
        if changes:
            self.client.settings = self.settings.sql()
        await self._ended()

    async def _ended(self) -> None:
        reset_role = len(self._leases) > 1 and self._changes_role()
        for cleanup in self.cleanups:
            with suppress(SqlError):
                await cleanup()
        for shard, lease in self._leases.items():
            has_every_change = self.setting_changes.are_all_on(lease.server)
            if lease.pool.dedicated and (self._log or self.setting_changes.servers) and has_every_change and not reset_role:
                lease.server.settings = self.client.settings  # it has run every SET, and a reset would lose what functions have set
            if self.may_unpin:
                with suppress(SqlError):
                    self._leases[shard] = await self.pins.unpin_if_unused(lease)
        self.release()

    def release(self) -> None:
        """Return the connections. A pool closes those that are still in a transaction."""
        if self._leases and self._log:
            self.report(self.servers[0].parameters)
        for lease in self._leases.values():
            lease.release()
        self._leases.clear()
        self._release_reserved()
        self._log.clear()
        self.portals.clear()
        self._reset()
        self.client.pinned = None
        self.client.reads_committed = False
        self.client.pools = self.account.pools | self.pins.pools if self.pins.pools else self.account.pools

    def report(self, parameters: dict[bytes, bytes]) -> None:
        """Send ParameterStatus for the values that changed."""
        if parameters != self._reported:
            for name, value in parameters.items() - self._reported.items():
                self.client.send(wire.message(b"S", name + b"\0" + value + b"\0"))
            self._reported = dict(parameters)
