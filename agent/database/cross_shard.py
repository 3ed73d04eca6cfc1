"""Runs a statement that needs several shards, following the plans of `agent.database.sql.gather`.

The statement must see every transaction whole. So each shard reads all its rows in one query, and `agent.database.snapshot` makes those
queries' snapshots agree. Usually the final statement reads only gathered rows, and the snapshots are taken before any query runs.

A final statement that also reads unsharded or reference tables *in place* is its shard's one query, but can start only after the gathering.
Commits across shards may have to wait that long. So if gathering is slow, those tables are gathered too.

An UPDATE, DELETE or MERGE gets its snapshots through `agent.database.cross_shard`.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Final

import msgspec

from agent.database import requests
from agent.database.backends import Lease
from agent.database.commit import together
from agent.database.cursors import Cursor, JoinedPortal, Work, close_all
from agent.database.gathering import GatheredRows, collect, distribute
from agent.database.plan_cache import parsing
from agent.database.postgres import wire
from agent.database.postgres.connection import ServerConnection
from agent.database.requests import Request
from agent.database.snapshot import take_agreeing
from agent.database.sql.errors import SqlError
from agent.database.sql.gather import Gather, Source, for_shard, inner_sql, plan_gather, writes_span_shards
from agent.database.sql.long_lists import rewritten
from agent.database.sql.plan import MANY_SHARDS, QUERY, Arguments, StatementPlan
from agent.database.sql.type_oids import FIRST_USER_OID
from agent.database.sql.write_barrier import OWN_ROWS, shared_rows
from agent.database.transaction import Transaction

_IN_PLACE_MAX_S: Final = 0.2
"""The longest gathering for which a statement makes commits wait."""
_PSEUDO_TYPES: Final = {2249, 2278, 2287}  # record, void and record[] cannot be read back from text
_INTEGER_TYPES: Final = (20, 21, 23)
_TYPE_NAMES: Final = f"""SELECT pg_catalog.json_agg(CASE WHEN t < {FIRST_USER_OID} THEN pg_catalog.format_type(t, m) ELSE (
    SELECT pg_catalog.format('%s.%I', typnamespace::regnamespace, typname) FROM pg_catalog.pg_type WHERE oid = t) END)
    FROM (VALUES {{values}}) types (t, m)"""
_NO_ROWS: Final = b"SELECT ''::pg_catalog.text, ''::pg_catalog.text WHERE false"
_READS: Final = StatementPlan(QUERY)
_READS.uses_rows = True
# `pilotfish.pass_barrier` and `pilotfish.send_row` have the same lock keys and SQLSTATEs.
_DISMISSAL_KEY: Final = 1885957223
_BARRIER_KEYS: Final = (1885957224, 1885957225)
_ARRIVED: Final = b"\0CPF001\0"
_ROW: Final = b"\0CPF002\0M"
_BUFFER_BYTES_MAX: Final = 1024 * 1024


class _HeldWrite:
    """One shard's write and its barriers."""

    def __init__(self, server: ServerConnection, observer: Lease, has_sources: bool) -> None:
        self.server = server
        self.observer = observer.server
        self._lease = observer
        self._keys = _BARRIER_KEYS if has_sources else _BARRIER_KEYS[:1]
        self._closed: list[int] = []
        self._write: asyncio.Future[Cursor] | None = None
        self._news = asyncio.Event()
        self._has_arrived = False
        self._rows: list[tuple[bytes, bytes]] = []
        self._row_bytes = 0
        server.hides_notice = self._on_notice

    @property
    def is_waiting(self) -> bool:
        """A write that cannot match a row on its shard may end without reaching the barrier."""
        return self._write is not None and not self._write.done()

    def _on_notice(self, notice: bytes) -> bool:
        if _ROW in notice:
            text = notice.partition(_ROW)[2].partition(b"\0")[0]
            number, row = text[:3], text[3:]
            self._rows.append((number, wire.int32(len(row)) + row))
            self._row_bytes += len(notice)
            if self._row_bytes > _BUFFER_BYTES_MAX:
                self.server.transport.pause_reading()
                self._news.set()
        elif _ARRIVED in notice:
            self._has_arrived = True
            self._news.set()
        else:
            return False
        return True

    def _calls(self, function: bytes, keys: Sequence[int]) -> bytes:
        return b", ".join(b"pg_catalog.%s(%d, %d)" % (function, key, self.server.backend_pid) for key in keys)

    async def close_barriers(self) -> None:
        if not self.server.backend_pid:  # behind a connection pooler, the cancel key has another number
            self.server.backend_pid = int(await self.server.execute(b"SELECT pg_catalog.pg_backend_pid()") or b"")
        self._closed = list(self._keys)
        await self.observer.query(b"SELECT " + self._calls(b"pg_advisory_lock", self._keys))

    async def _open_barrier(self) -> None:
        self._has_arrived = False
        await self.observer.query(b"SELECT " + self._calls(b"pg_advisory_unlock", self._closed[:1]))
        del self._closed[0]

    async def start(self, opening: Awaitable[Cursor]) -> None:
        """Return once the write has its snapshot."""
        self._has_arrived = False
        self._write = asyncio.ensure_future(opening)
        self._write.add_done_callback(lambda _: self._news.set())
        await self._wait_for_arrival([])

    async def send_rows(self, by_source: list[GatheredRows]) -> None:
        await self._open_barrier()
        await self._wait_for_arrival(by_source)

    async def _wait_for_arrival(self, by_source: list[GatheredRows]) -> None:
        assert self._write is not None
        while self._rows or (self.is_waiting and not self._has_arrived):
            await self._news.wait()
            self._news.clear()
            await distribute(self._take_rows(), by_source)
        if self._write.done():
            self._write.result()

    def _take_rows(self) -> list[tuple[bytes, bytes]]:
        if self._row_bytes > _BUFFER_BYTES_MAX and not self.server.closed:
            self.server.transport.resume_reading()
        rows, self._rows, self._row_bytes = self._rows, [], 0
        return rows

    async def finish(self) -> Cursor:
        assert self._write is not None
        await self._open_barrier()
        write, self._write = self._write, None
        return await write

    async def dismiss(self) -> None:
        """End the write, if it has started, without a change."""
        if not self._closed:
            return
        dismissal = self._calls(b"pg_advisory_xact_lock", [_DISMISSAL_KEY])
        await self.observer.execute(b"SELECT %s FROM %s" % (self._calls(b"pg_advisory_unlock", self._closed), dismissal))
        while self.is_waiting:
            self._take_rows()
            await self._news.wait()
            self._news.clear()
        self._take_rows()
        await self.observer.exchange(wire.SYNC)
        self._closed = []
        write, self._write = self._write, None
        if write is not None:
            write.result().close()

    def release(self) -> None:
        self.server.hides_notice = None
        if self._write is not None and self._write.cancel():
            self.server.close()  # without its observer, the write goes ahead
        if self._closed:
            self._lease.discard()
        else:
            self._lease.release()


async def write_agreeing(transaction: Transaction, work: Work, sources: Work, by_source: list[GatheredRows]) -> list[Cursor]:
    """Give a write that uses several shards snapshots that agree, while it still locks its rows on one shard after another.

    PostgreSQL takes a write's snapshot only when the write starts. So the router starts it on all shards at once, with a condition that
    waits at a barrier before the first row. The barrier is an advisory lock that an *observer*, a second connection to that shard, holds.
    If the snapshots agree, the router opens the barriers in order. Otherwise it dismisses the writes: the condition is false, and no row
    changes.

    If the write has sources, only the write itself can read them in its snapshot. Between its barrier and a second one, it sends its
    shard's rows as notices. The router stores the rows of all shards on every target, where the write then reads them. Run a write on its
    targets, in their order. `sources` has a query for each shard with rows of the sources, for `by_source`.
    """
    writes: list[_HeldWrite] = []
    cursors: list[Cursor] = []

    async def take_snapshots() -> None:
        await together(write.dismiss() for write in writes)
        close_all(cursors)
        cursors.extend(await Cursor.bind_all(transaction, sources))
        await together(write.close_barriers() for write in writes)
        openings = await Cursor.openings(transaction, work, executes=True)
        await together(write.start(opening) for write, opening in zip(writes, openings, strict=True))

    try:
        for server, _ in work:
            writes.append(_HeldWrite(server, await transaction.borrow(shard=server.shard), bool(sources)))
        for rows in by_source:
            rows.observers = [write.observer for write in writes]
        targets = [write.server for write in writes]
        others = [server for server, _ in sources if server not in targets]
        await take_agreeing(transaction, [*(write.observer for write in writes), *others], take_snapshots)
        if sources:
            senders = [write.server for write in writes if write.is_waiting]
            await collect([cursor for (server, _), cursor in zip(sources, cursors, strict=True) if server not in senders], by_source)
            await _share_rows(writes, by_source)
        results = [await write.finish() for write in writes]
    except SqlError:
        with suppress(SqlError):
            await together(write.dismiss() for write in writes)
        raise
    finally:
        for write in writes:
            write.release()
    close_all(cursors)
    return results


async def _share_rows(writes: list[_HeldWrite], by_source: list[GatheredRows]) -> None:
    for write in writes:
        await write.send_rows(by_source)
    for rows in by_source:
        await rows.spill()


class _GatheringIsSlow(Exception):
    """The statement must not read in place again."""


def limit_of(plan: StatementPlan, arguments: Arguments) -> int | None:
    """The LIMIT of a statement that scatters. Raises ValueError if only a server can tell its value."""
    source = plan.limit
    if source is None:
        return None
    value = source.constant if source.index < 0 else arguments.values[source.index]
    if value is None:
        return None
    if source.index < 0 or not arguments.is_binary(source.index):
        return max(int(value), 0)
    if arguments.types[source.index] not in _INTEGER_TYPES:
        raise ValueError
    return max(int.from_bytes(value, "big", signed=True), 0)


class CrossShard:
    """One execution. `arguments` are those that routing uses, and `shards` have the rows."""

    def __init__(self, transaction: Transaction, plan: StatementPlan, arguments: Arguments, request: Request, shards: list[str]) -> None:
        self._transaction = transaction
        self._plan = plan
        self._arguments = arguments
        self._request = request
        self._plans = transaction.plans
        home = self._plans.table.home
        self._shards = sorted(shards, key=lambda name: name != home)
        self._gateway = home if plan.needs_home or plan.prefers_home else self._shards[0]

    async def prepare(self) -> tuple[ServerConnection, Request] | JoinedPortal:
        """Either the final statement and its server, with the other shards' rows gathered, or a portal over all shards."""
        transaction, plan = self._transaction, self._plan
        servers = await transaction.join_all(self._shards)
        gateway = await transaction.join(self._gateway)
        limit, scatters = None, False
        with suppress(ValueError, IndexError):
            limit, scatters = limit_of(plan, self._arguments), plan.scatters
        # Parsing locks the tables. DDL starts on the same shard, so neither can hold one shard while it waits for the other.
        await requests.describe(transaction, gateway, self._request.sql, self._request.declared_types)
        only_reads = plan.is_select and not (plan.writes or plan.needs_session)
        gather = await self.gather_plan(gateway, scatters, gathers_all=not only_reads)
        if gather.spreads_write and gather.sources:
            last = gateway if plan.needs_home or plan.prefers_home else servers[-1]
            await transaction.reserve(servers)
            await transaction.admit([last, *servers], plan)
            return JoinedPortal(partial(self._run_last, gather, last))
        writes_one_shard = plan.written_keys and not gather.spreads_write
        targets = [await transaction.join(self._written_shard())] if writes_one_shard else servers
        if not (gather.everywhere or gather.locks):
            targets = [gateway]
        if gather.has_barrier:
            await transaction.reserve(targets)
        await transaction.admit(targets, plan)
        await transaction.admit([gateway, *servers], _READS)
        if gather.has_barrier:
            return JoinedPortal(partial(self._write, gather, targets), server=None if gather.everywhere else gateway)
        if gather.everywhere:
            return JoinedPortal(partial(self._run_everywhere, gather, targets), limit if scatters else None)
        if gather.reads_in_place:
            return JoinedPortal(partial(self._run_in_place, gather, gateway))
        [request] = await self._final_requests(gather, [gateway])
        return gateway, request

    def _written_shard(self) -> str:
        writes, table = StatementPlan(QUERY), self._plans.table
        writes.keys = self._plan.written_keys
        if (shard := writes.route(self._arguments, table.owners, table.home)) == MANY_SHARDS:
            raise writes_span_shards()
        return shard or self._shards[0]

    async def gather_plan(self, gateway: ServerConnection, scatters: bool, gathers_all: bool = False) -> Gather:
        """The statement's sources and final statement, from the cache if it has run before."""
        request = self._request
        plans = self._plans
        shard_map = plans.table.map
        key = b"%a%a%a%s" % (scatters, gathers_all, request.declared_types, request.sql)
        found: tuple[Gather, tuple[int, ...]] | None = plans.rewrites.get(key)
        request.reused |= found is not None
        if scatters and not (shard_map.step or self._plan.needs_barrier):
            unchanged = Gather("each shard", request.sql, everywhere=True)
            plans.store(plans.rewrites, key, (unchanged, ()))  # if it comes again, the servers will keep it prepared
            return unchanged
        if found is None:
            version = plans.table.schema_version
            found = await self._make_plan(gateway, scatters, gathers_all)
            is_current = version == plans.table.schema_version and bool(shard_map.step) == bool(plans.table.map.step)
            # Another session's temporary table may have other columns.
            may_be_temporary = any(source.only_on_home for source in found[0].sources)
            if is_current and not may_be_temporary:
                plans.store(plans.rewrites, key, found)
        gather, request.parameters.types = found
        request.check_parameter_count()
        return gather

    async def _make_plan(self, gateway: ServerConnection, scatters: bool, gathers_all: bool) -> tuple[Gather, tuple[int, ...]]:
        """Also returns the parameters' types. If a pushed-down query returns a type that cannot travel, gather whole tables instead."""
        sql = self._request.sql
        shard_map = self._plans.table.map
        query = await parsing(sql, lambda: rewritten(sql, inner_sql))
        types, description = await requests.describe(self._transaction, gateway, query, self._request.declared_types)
        output_names = [name.decode() for name, _ in wire.read_columns(description or bytes(2))]
        for names in (output_names, []):
            gather = await parsing(sql, partial(plan_gather, sql, shard_map, names, scatters, gathers_all))
            for source in gather.sources:
                await self._describe_source(gateway, source, types)
            if all(source.types for source in gather.sources):
                break
        return gather, types

    async def _describe_source(self, gateway: ServerConnection, source: Source, parameter_types: tuple[int, ...]) -> None:
        sql = for_shard(source.sql, gateway.shard, self._plans.table.map)
        _, description = await requests.describe(self._transaction, gateway, sql, parameter_types)
        source.types = await self._type_names(gateway, wire.read_column_types(description))
        if source.only_on_home:
            source.columns = [name.decode() for name, _ in wire.read_columns(description)]

    async def _type_names(self, server: ServerConnection, types: list[tuple[int, int]]) -> list[bytes]:
        """The SQL names of types, given as the home shard's OIDs and modifiers. Empty if one cannot be read back from text."""
        if any(oid in _PSEUDO_TYPES for oid, _ in types):
            return []
        known = self._plans.type_names
        conversions = await requests.conversions(self._transaction, server)
        own_oids = conversions.from_home.oids if conversions else {}
        missing = [pair for pair in types if pair not in known]
        if missing:
            values = ", ".join(f"({own_oids.get(oid, oid)}::oid, {modifier})" for oid, modifier in missing)
            document = await server.execute(_TYPE_NAMES.format(values=values).encode())
            names = [name.encode() for name in msgspec.json.decode(document or b"[]", type=list[str])]
            known = known | dict(zip(missing, names, strict=True))  # a schema change may clear the cache meanwhile
            self._plans.type_names.update(known)
        return [known[pair] for pair in types]

    async def _run_everywhere(self, gather: Gather, servers: list[ServerConnection]) -> list[Cursor]:
        work = list(zip(servers, await self._final_requests(gather, servers), strict=True))
        # Writers lock the shards in one order, so that two of them cannot deadlock.
        if self._plan.is_select:
            return await self._open_agreeing(work, in_order=self._plan.writes)
        return await Cursor.open_all(self._transaction, work, in_order=self._plan.writes)

    async def _write(self, gather: Gather, targets: list[ServerConnection]) -> list[Cursor]:
        sources = await self._source_queries(gather, self._shards)
        own_rows = {server: request.sql for server, request in sources}
        by_source = [GatheredRows(self._transaction, targets) for _ in gather.sources]
        final_sql = gather.final_sql([shared_rows(rows.token) for rows in by_source], local=False)
        work = []
        for server in targets:
            sql = for_shard(final_sql, server.shard, self._plans.table.map)
            sql = sql.replace(OWN_ROWS.encode(), b"(%s)" % own_rows.get(server, _NO_ROWS))
            request = self._request.derive(sql, keeps_formats=True)
            request.reused &= not sources  # the text has their tokens
            work.append((server, request))
        return await write_agreeing(self._transaction, work, sources, by_source)

    async def _run_last(self, gather: Gather, server: ServerConnection) -> list[Cursor]:
        """Run the final statement once the shards have written, which they must not do before the client executes it."""
        cursors = await write_agreeing(self._transaction, await self._source_queries(gather, self._shards), [], [])
        [request] = await self._with_rows(gather, cursors, [server], local=False)
        return [await Cursor.open(self._transaction, server, request)]

    async def _run_in_place(self, gather: Gather, gateway: ServerConnection) -> list[Cursor]:
        transaction = self._transaction
        cursors: list[Cursor] = []
        gathering_s = 0.0

        async def gather_and_bind() -> None:
            nonlocal gathering_s
            close_all(cursors)
            if gathering_s > _IN_PLACE_MAX_S:
                raise _GatheringIsSlow
            started_at = monotonic()
            request = await self._final_with_own_rows(gather, gateway)
            cursors.extend(await Cursor.bind_all(transaction, [(gateway, request)]))
            gathering_s = monotonic() - started_at

        servers = await transaction.join_all(dict.fromkeys([gateway.shard, *self._shards]))
        try:
            await take_agreeing(transaction, servers, gather_and_bind)
        except _GatheringIsSlow:
            [request] = await self._final_requests(await self.gather_plan(gateway, scatters=False, gathers_all=True), [gateway])
            return [await Cursor.open(transaction, gateway, request)]
        await Cursor.execute_all(cursors)
        return cursors

    async def _open_agreeing(self, work: Work, in_order: bool) -> list[Cursor]:
        """Start a SELECT on each server, with snapshots that agree."""
        cursors: list[Cursor] = []

        async def bind() -> None:
            close_all(cursors)
            cursors.extend(await Cursor.bind_all(self._transaction, work))

        await take_agreeing(self._transaction, [server for server, _ in work], bind)
        await Cursor.execute_all(cursors, in_order)
        return cursors

    async def _final_requests(self, gather: Gather, targets: list[ServerConnection]) -> list[Request]:
        """The final statement for each target, with the rows of all shards."""
        if not gather.sources and not self._plans.table.map.step:
            return [self._request] * len(targets)
        work = await self._source_queries(gather, self._shards)
        cursors = await self._open_agreeing(work, in_order=gather.locks) if work else []
        return await self._with_rows(gather, cursors, targets, local=False)

    async def _final_with_own_rows(self, gather: Gather, target: ServerConnection) -> Request:
        """The final statement with the rows of the other shards. The target reads its own rows itself."""
        work = await self._source_queries(gather, [shard for shard in self._shards if shard != target.shard])
        cursors = await Cursor.open_all(self._transaction, work)
        [request] = await self._with_rows(gather, cursors, [target], local=True)
        return request

    async def _source_queries(self, gather: Gather, shards: list[str]) -> Work:
        """One query for each shard, with its rows of all sources."""
        shard_map = self._plans.table.map
        queries: dict[str, list[bytes]] = {}
        for number, source in enumerate(gather.sources):
            for shard in [shard_map.home] if source.on_home else shards:
                queries.setdefault(shard, []).append(source.packed(number))
        work = []
        for shard, parts in queries.items():
            sql = for_shard(b" UNION ALL ".join(parts), shard, shard_map)
            work.append((await self._transaction.join(shard), self._request.derive(sql)))
        return work

    async def _with_rows(self, gather: Gather, cursors: list[Cursor], targets: list[ServerConnection], local: bool) -> list[Request]:
        """Read the sources' `cursors`, and give their rows to each target's final statement."""
        shard_map, request = self._plans.table.map, self._request
        by_source = [GatheredRows(self._transaction, targets) for _ in gather.sources]
        await collect(cursors, by_source)
        rows, arrays = [], []
        for gathered in by_source:
            if gathered.has_spilled or not gather.takes_parameters:
                await gathered.spill()
                rows.append(gathered.spilled_sql())
            else:
                arrays.append(gathered.take_array())
                rows.append(b"pg_catalog.unnest($%d::pg_catalog.text[])" % (len(request.parameters.values) + len(arrays)))
        sql = gather.final_sql(rows, local)
        finals = [request.derive(for_shard(sql, server.shard, shard_map), arrays, keeps_formats=True) for server in targets]
        has_spilled = len(arrays) < len(rows)
        if has_spilled or gather.strategy == "gathered tables":  # the best join depends on the row counts
            for final in finals:
                final.reused = False
        return finals
