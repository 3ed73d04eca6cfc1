"""Runs a statement that needs several shards, following the plans of `agent.database.sql.gather`.

Rows travel between shards as a text array parameter, or above 4 MiB through an unlogged table. Rows that stay there for a day are deleted,
so the statement that reads them checks their number.
"""

import secrets
from collections import Counter
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from agent.database import requests
from agent.database.commit import together
from agent.database.cursors import Cursor, JoinedPortal
from agent.database.plan_cache import parsing
from agent.database.postgres import wire
from agent.database.postgres.connection import ServerConnection
from agent.database.requests import Request, text_array
from agent.database.sql.errors import LIMIT_EXCEEDED, SqlError
from agent.database.sql.gather import Gather, Source, for_shard, inner_sql, plan_gather, writes_span_shards
from agent.database.sql.plan import MANY_SHARDS, QUERY, Arguments, StatementPlan
from agent.database.sql.type_oids import FIRST_USER_OID
from agent.database.transaction import Transaction

INLINE_BYTES_MAX: Final = 4 * 1024 * 1024
"""More gathered rows than this go through a table on the receiving shard, which bounds the router's memory."""
_PSEUDO_TYPES: Final = {2249, 2278, 2287}  # record, void and record[] cannot be read back from text
_INTEGER_TYPES: Final = (20, 21, 23)
_TYPE_NAMES: Final = f"""SELECT pg_catalog.json_agg(CASE WHEN t < {FIRST_USER_OID} THEN pg_catalog.format_type(t, m) ELSE (
    SELECT pg_catalog.format('%s.%I', typnamespace::regnamespace, typname) FROM pg_catalog.pg_type WHERE oid = t) END)
    FROM (VALUES {{values}}) types (t, m)"""
_READS: Final = StatementPlan(QUERY)
_READS.uses_rows = True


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
        self._spilled_parts: Counter[str] = Counter()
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
        gather = await self.gather_plan(gateway, scatters)
        if gather.spreads_write and gather.sources:
            last = gateway if plan.needs_home or plan.prefers_home else servers[-1]
            await transaction.admit([last, *servers], plan)
            return JoinedPortal(partial(self._run_last, gather, last))
        writes_one_shard = plan.written_keys and not gather.spreads_write
        targets = [await transaction.join(self._written_shard())] if writes_one_shard else servers
        await transaction.admit(targets if gather.everywhere or gather.locks else [gateway], plan)
        await transaction.admit([gateway, *servers], _READS)
        if gather.everywhere:
            return JoinedPortal(partial(self._run_everywhere, gather, targets), limit if scatters else None)
        [request] = await self._final_requests(gather, [gateway], local=True)
        return gateway, request

    def _written_shard(self) -> str:
        writes, table = StatementPlan(QUERY), self._plans.table
        writes.keys = self._plan.written_keys
        if (shard := writes.route(self._arguments, table.owners, table.home)) == MANY_SHARDS:
            raise writes_span_shards()
        return shard or self._shards[0]

    async def gather_plan(self, gateway: ServerConnection, scatters: bool) -> Gather:
        """The statement's sources and final statement, from the cache if it has run before."""
        request = self._request
        plans = self._plans
        shard_map = plans.table.map
        key = b"%a%a%s" % (scatters, request.declared_types, request.sql)
        found: tuple[Gather, tuple[int, ...]] | None = plans.rewrites.get(key)
        request.reused |= found is not None
        if scatters and not shard_map.step:
            unchanged = Gather("each shard", request.sql, everywhere=True)
            plans.store(plans.rewrites, key, (unchanged, ()))  # if it comes again, the servers will keep it prepared
            return unchanged
        if found is None:
            version = plans.table.schema_version
            found = await self._make_plan(gateway, scatters)
            is_current = version == plans.table.schema_version and bool(shard_map.step) == bool(plans.table.map.step)
            # Another session's temporary table may have other columns.
            may_be_temporary = any(source.only_on_home for source in found[0].sources)
            if is_current and not may_be_temporary:
                plans.store(plans.rewrites, key, found)
        gather, request.parameters.types = found
        request.check_parameter_count()
        return gather

    async def _make_plan(self, gateway: ServerConnection, scatters: bool) -> tuple[Gather, tuple[int, ...]]:
        """Also returns the parameters' types. If a pushed-down query returns a type that cannot travel, gather whole tables instead."""
        sql = self._request.sql
        shard_map = self._plans.table.map
        query = await parsing(sql, lambda: inner_sql(sql))
        types, description = await requests.describe(self._transaction, gateway, query, self._request.declared_types)
        output_names = [name.decode() for name, _ in wire.read_columns(description or bytes(2))]
        for names in (output_names, []):
            gather = await parsing(sql, partial(plan_gather, sql, shard_map, names, scatters))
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
        finals = await self._final_requests(gather, servers, local=False)
        # Writers lock the shards in one order, so that two of them cannot deadlock.
        return await Cursor.open_all(self._transaction, list(zip(servers, finals, strict=True)), in_order=self._plan.writes)

    async def _run_last(self, gather: Gather, server: ServerConnection) -> list[Cursor]:
        """Run the final statement once the other shards have written, which they must not do before the client executes it."""
        [request] = await self._final_requests(gather, [server], local=True)
        return [await Cursor.open(self._transaction, server, request)]

    async def _final_requests(self, gather: Gather, targets: list[ServerConnection], local: bool) -> list[Request]:
        """With `local`, the one target reads its own rows itself."""
        shard_map, request = self._plans.table.map, self._request
        if not gather.sources and not shard_map.step:
            return [request] * len(targets)
        rows, arrays = [], []
        for source in gather.sources:
            gathered = await self._collect(source, targets, local, gather.takes_parameters)
            if isinstance(gathered, str):
                rows.append(self._spilled_rows_sql(gathered))
            else:
                arrays.append(gathered)
                rows.append(b"pg_catalog.unnest($%d::pg_catalog.text[])" % (len(request.parameters.values) + len(arrays)))
        sql = gather.final_sql(rows, local)
        finals = [request.derive(for_shard(sql, server.shard, shard_map), arrays, keeps_formats=True) for server in targets]
        has_spilled = len(arrays) < len(rows)
        if has_spilled or gather.strategy == "gathered tables":  # the best join depends on the row counts
            for final in finals:
                final.reused = False
        return finals

    def _spilled_rows_sql(self, token: str) -> bytes:
        return b"pilotfish.spilled_rows('%s', %d)" % (token.encode(), self._spilled_parts[token])

    async def _collect(self, source: Source, targets: list[ServerConnection], local: bool, inline: bool) -> bytes | str:
        """A source's rows as a text array, or the token under which the targets have stored them."""
        transaction, shard_map = self._transaction, self._plans.table.map
        shards = self._shards
        if source.on_home:
            shards = [shard_map.home]
        elif local:
            shards = [shard for shard in shards if shard != targets[0].shard]
        sql = source.packed()
        servers = await transaction.join_all(shards)
        work = [(server, self._request.derive(for_shard(sql, server.shard, shard_map))) for server in servers]
        token = ""
        count = 0
        elements = bytearray()
        for cursor in await Cursor.open_all(transaction, work, in_order=source.writes):
            while rows := await cursor.take():
                count += len(rows)
                elements += b"".join([row[2:] for row in rows])  # without its column count, a row is an array element
                if len(elements) > INLINE_BYTES_MAX:
                    token = await self._spill(token, targets, text_array(count, bytes(elements)))
                    count, elements = 0, bytearray()
        array = text_array(count, bytes(elements))
        return await self._spill(token, targets, array) if token or not inline else array

    async def _spill(self, token: str, targets: list[ServerConnection], array: bytes) -> str:
        """Uses connections outside the transaction, which may be read-only."""
        transaction = self._transaction
        if transaction.has_snapshot:
            raise SqlError(LIMIT_EXCEEDED, "a dump cannot merge this many rows from several shards", "Dump with COPY in text format.")
        if not token:
            token = secrets.token_hex(16)
            transaction.cleanups += [
                partial(_write_outside, transaction, server.shard, Request(b"SELECT pilotfish.unspill('%s')" % token.encode()))
                for server in targets
            ]
        request = Request(b"").derive(b"SELECT pilotfish.spill('%s', $1)" % token.encode(), [array])
        await together(_write_outside(transaction, server.shard, request) for server in targets)
        self._spilled_parts[token] += 1
        return token


async def _write_outside(transaction: Transaction, shard: str, request: Request) -> None:
    lease = await transaction.borrow(shard=shard)
    try:
        statement = (
            wire.parse(b"", request.sql, request.declared_types) + wire.bind(b"", b"", request.parameters, b"") + wire.EXECUTE_PORTAL
        )
        await lease.server.exchange(wire.execute(b"BEGIN READ WRITE") + statement + wire.execute(b"COMMIT") + wire.SYNC)
    finally:
        lease.release()
