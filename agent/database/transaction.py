"""A client's transaction, explicit or implicit. It may read from several shards and write to one.

A shard joins when a statement first needs it, by replaying the BEGIN, SET and SAVEPOINT statements so far.
"""

import random
from contextlib import suppress
from typing import Final

from agent.core.sql import plan as kinds
from agent.core.sql.errors import LIMIT_EXCEEDED, SqlError, unsupported
from agent.core.sql.plan import ANY_SHARD, MANY_SHARDS, Arguments, Plan
from agent.database.backends import Account, Backends, Lease
from agent.database.client import ClientConnection
from agent.database.session_settings import SessionSettings
from agent.runtime.postgres import wire
from agent.runtime.postgres.connection import ServerConnection

_ONE_KEY: Final = "Use a separate transaction for each shard key."
_LOG_BYTES_MAX: Final = 1024 * 1024


def multi_shard_write(plan: Plan) -> SqlError:
    return unsupported("a statement that writes or locks rows must use a single shard", plan.key_hint or _ONE_KEY)


class Transaction:
    def __init__(self, client: ClientConnection, backends: Backends, account: Account, settings: SessionSettings) -> None:
        self._client = client
        self._backends = backends
        self._account = account
        self._settings = settings
        self._leases: dict[str, Lease] = {}
        self._log: list[tuple[Plan, bytes]] = []
        self._log_bytes = 0
        self._gateways: set[ServerConnection] = set()
        """The servers that have run a cross-shard read."""
        self._reported: dict[bytes, bytes] = {}
        self.portals: dict[bytes, ServerConnection | tuple[Plan, bytes]] = {}
        """Portals and cursors: their server, or the statement that the session will execute."""

    @property
    def servers(self) -> list[ServerConnection]:
        """The writer comes last, so that nothing can fail after it has committed."""
        return sorted((lease.server for lease in self._leases.values()), key=lambda server: server.has_written)

    def take_over(self) -> None:
        """Continue a transaction that the fast path opened."""
        client = self._client
        if client.owns_transaction:
            self._record(Plan(kinds.BEGIN), b"BEGIN")
            if client.borrowed_from is not None and client.pinned is not None:
                self._leases[client.pinned.shard] = Lease(client.borrowed_from, client.pinned)
            client.owns_transaction, client.borrowed_from = False, None

    async def _join(self, shard: str) -> ServerConnection:
        if shard not in self._leases:
            lease = await self._backends.acquire(self._account, shard, self._client.settings, urgent=bool(self._leases))
            try:
                await self._replay(lease.server)
            except BaseException:
                lease.discard()
                raise
            self._leases[shard] = lease
        return self._leases[shard].server

    async def _replay(self, server: ServerConnection) -> None:
        for plan, sql in self._log:
            await self._apply(server, plan, sql)

    async def _renew_foreign_snapshots(self, server: ServerConnection) -> None:
        """postgres_fdw keeps its snapshots until the transaction ends, but READ COMMITTED needs new ones for each statement."""
        if server in self._gateways:
            if any(name and portal is server for name, portal in self.portals.items()):
                hint = "It would see the first one's snapshot. Close the cursor, or use another connection."
                raise unsupported("a second cross-shard read cannot run while a cursor is open", hint)
            try:
                await server.query(b"ROLLBACK")  # the transaction has not written
                await self._replay(server)
            except SqlError:
                server.close()  # its state no longer matches the client's transaction
                raise
        self._gateways.add(server)

    async def _apply(self, server: ServerConnection, plan: Plan, sql: bytes) -> None:
        if plan.kind in (kinds.SET, kinds.RESET) and not plan.name.startswith("transaction"):
            server.settings = None
            server.prepared.clear()
        await server.execute(sql)
        if plan.kind == kinds.RESET:
            for statement in self._settings.restore(plan.name, plan.local):
                await server.execute(statement)

    async def any_server(self, prefer_home: bool = False) -> ServerConnection:
        if self._leases and not prefer_home:
            return self.servers[-1]
        return await self._backends.on_any_shard(self._account, self._join)

    async def borrow(self, refresh: bool = False) -> Lease:
        """A connection outside the transaction."""
        backends, account, urgent = self._backends, self._account, bool(self._leases)
        return await backends.on_any_shard(account, lambda shard: backends.acquire(account, shard, self._client.settings, urgent, refresh))

    async def route(self, plan: Plan, arguments: Arguments, standalone: bool = False) -> tuple[ServerConnection, bool]:
        """The server for a statement, and whether it must read across shards. A `standalone` statement ends its request."""
        table = self._backends.table
        if standalone and self._settings.max_lag_s and (replica := await self._replica(plan, arguments)) is not None:
            return replica, False
        schema_version = table.schema_version
        while True:
            owners = table.owners
            shard = plan.route(arguments, owners, table.home)
            if shard == MANY_SHARDS and plan.writes:
                raise multi_shard_write(plan)
            if shard == ANY_SHARD and plan.generates_key:
                used = [server for server in self.servers if server.has_written or (server.has_read and server.shard in owners)]
                server = used[-1] if used else await self._backends.on_any_shard(self._account, self._join, random.choice(owners))
            elif shard in (ANY_SHARD, MANY_SHARDS):
                server = await self.any_server(plan.prefers_home)
            else:
                server = await self._join(shard)
            if owners == table.owners:
                break
        if schema_version < table.map.schema.last_drop:
            raise SqlError("40001", "a migration dropped a table while the statement was waiting", "Retry the transaction.")
        if shard or plan.writes:
            await self._admit(server, plan.writes, shard == MANY_SHARDS)
        if shard == MANY_SHARDS:
            await self._renew_foreign_snapshots(server)
            table.stats.cross_shard += 1
        else:
            table.stats.count_single_shard(plan, arguments)
        return server, shard == MANY_SHARDS

    async def _replica(self, plan: Plan, arguments: Arguments) -> ServerConnection | None:
        table = self._backends.table
        owners = table.owners
        if self._client.status != wire.IDLE or self._leases or plan.writes or plan.needs_primary:
            return None
        shard = plan.route(arguments, owners, table.home)
        lease = await self._backends.acquire_replica(self._account, shard, self._client.settings, self._settings.max_lag_s)
        if lease is None:
            return None
        if owners != table.owners:
            lease.discard()
            return None
        self._leases[shard] = lease
        table.stats.replica += 1
        return lease.server

    async def _admit(self, server: ServerConnection, writes: bool, cross_shard: bool) -> None:
        """Refuse what the transaction cannot do atomically, or at its isolation level."""
        servers = self.servers
        writer = servers[-1] if servers[-1].has_written else None
        if writer is not None and cross_shard:
            raise unsupported("a cross-shard read cannot see this transaction's writes", "Commit first, or filter by the shard key.")
        if writer is not None and writes and writer is not server:
            raise unsupported(f'a transaction cannot write to both shard "{writer.shard}" and shard "{server.shard}"', _ONE_KEY)
        if cross_shard or (not server.has_read and any(other.has_read for other in servers)):
            isolation = await server.execute(b"SHOW transaction_isolation") or b""
            if not isolation.startswith(b"read "):
                hint = "Shards have no common snapshot. Use READ COMMITTED, or a single shard key."
                raise unsupported(f"a {isolation.decode()} transaction cannot read from several shards", hint)
        server.has_read = True
        server.has_written |= writes

    async def control(self, plan: Plan, sql: bytes) -> str:
        """Run a transaction or SET statement on every shard of the transaction, and return its command tag."""
        client = self._client
        if plan.kind in (kinds.COMMIT, kinds.ROLLBACK):
            return await self._end(plan)
        if self._log_bytes + len(sql) > _LOG_BYTES_MAX:
            raise SqlError(LIMIT_EXCEEDED, "the transaction has over 1 MiB of SET and SAVEPOINT statements", "Release savepoints.")
        self._settings.check(plan, sql)
        if plan.kind != kinds.BEGIN:
            await self.any_server()
        for server in self.servers:
            await self._apply(server, plan, sql)
        self._record(plan, sql)
        if plan.kind in (kinds.BEGIN, kinds.ROLLBACK_TO):
            client.status = wire.IN_TRANSACTION
        return plan.tag

    def _record(self, plan: Plan, sql: bytes) -> None:
        if plan.kind not in (kinds.RELEASE, kinds.ROLLBACK_TO):
            self._log.append((plan, sql))
            self._log_bytes += len(sql)
            return
        undone: list[tuple[Plan, bytes]] = []
        while not undone or (undone[-1][0].kind, undone[-1][0].name) != (kinds.SAVEPOINT, plan.name):
            undone.append(self._log.pop())
            self._log_bytes -= len(undone[-1][1])
        kept = undone[-1:] if plan.kind == kinds.ROLLBACK_TO else [entry for entry in undone if entry[0].kind != kinds.SAVEPOINT]
        for entry in reversed(kept):
            self._record(*entry)

    async def _end(self, plan: Plan) -> str:
        client = self._client
        if plan.chain and client.status == wire.IDLE:
            raise SqlError("25P01", f"{plan.tag} AND CHAIN can only be used in transaction blocks")
        opening = [(old, sql) for old, sql in self._log if old.kind == kinds.BEGIN or (old.local and old.name.startswith("transaction"))]
        commits = plan.kind == kinds.COMMIT and client.status != wire.FAILED
        client.status = wire.IDLE
        if commits:
            for server in self.servers:
                await server.query(b"COMMIT")
            self._committed()
        else:
            await self.fail()
        if plan.chain:
            for entry in opening:
                await self.control(*entry)
        return "COMMIT" if commits else "ROLLBACK"

    async def sync(self) -> None:
        """End a request, which commits an implicit transaction."""
        for server in self.servers:
            if not server.synced and not (server.closed and self._client.status == wire.FAILED):
                await server.exchange(wire.SYNC)
            if self._client.status == wire.IDLE and server.status != wire.IDLE:
                raise SqlError("XX000", f'the transaction on shard "{server.shard}" did not commit')
        if self._client.status == wire.IDLE:
            self._committed()
        elif self._leases:
            self.report(self.servers[0].parameters)
        self._client.pinned = self.servers[0] if len(self._leases) == 1 else None

    async def fail(self) -> None:
        """After an error, roll an implicit transaction back, or mark an explicit one as failed."""
        explicit = self._client.status != wire.IDLE
        for server in self.servers:
            with suppress(SqlError):
                if server.error is not None and not server.synced:
                    await server.exchange(wire.SYNC)
                if not explicit and (server.status != wire.IDLE or not server.synced):
                    await server.query(b"ROLLBACK")
        if explicit:
            self._client.status = wire.FAILED
        else:
            self.release()

    def _committed(self) -> None:
        changes = [(plan, sql) for plan, sql in self._log if plan.kind in (kinds.SET, kinds.RESET) and not plan.local]
        for change in changes:
            self._settings.commit(*change)
        if changes:
            self._client.settings = self._settings.sql()
        self.release()

    def release(self) -> None:
        """Return the connections. A pool closes those that are still in a transaction."""
        if self._leases and self._log:
            self.report(self.servers[0].parameters)
        for lease in self._leases.values():
            lease.release()
        self._leases.clear()
        self._gateways.clear()
        self._log.clear()
        self._log_bytes = 0
        self.portals.clear()
        self._client.pinned = None

    def report(self, parameters: dict[bytes, bytes]) -> None:
        """Send ParameterStatus for the values that changed."""
        if parameters != self._reported:
            for name, value in parameters.items() - self._reported.items():
                self._client.send(wire.message(b"S", name + b"\0" + value + b"\0"))
            self._reported = dict(parameters)
