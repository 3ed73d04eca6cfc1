"""Runs a client's DDL and maintenance statements on the shards."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from string.templatelib import Template
from time import monotonic
from typing import Final

from agent.database.commit import together
from agent.database.plan_cache import PlanCache
from agent.database.postgres import wire
from agent.database.routing import RoutingTable
from agent.database.sql import concurrent_index, table_locks
from agent.database.sql.calls import Call, Procedure, run_once
from agent.database.sql.ddl import ROLE_STATEMENTS, adapt, existence_query, named_relations, partitioning_hint, with_partitions
from agent.database.sql.effects import words_of
from agent.database.sql.errors import SqlError
from agent.database.sql.quoting import joined, render, verbatim
from agent.database.sql.restarts import skip_stored_ids
from agent.database.sql.schema_change import SchemaChange
from agent.database.sql.shard_map import Schema
from agent.database.sql.syntax import deparse, kind_of, parse
from agent.database.transaction import Transaction

_OPERATOR_WAIT_S: Final = 5.0
_RESTORE_IN_TURN: Final = b"SELECT pg_catalog.pg_advisory_xact_lock(1885957222, 6)"
"""The workers of pg_restore --jobs change the schema in turn. Each change reads the whole schema, so concurrent ones deadlock."""
_SERVER_IDENTITY: Final = t"SELECT concat(extract(epoch FROM pg_postmaster_start_time()), ' ', current_setting('port'))"


async def change_schema(transaction: Transaction, sql: bytes) -> bytes:
    """Returns the command tag."""
    backends, node = transaction.backends, parse(sql).stmts[0].stmt
    home = await transaction.join(backends.table.home)
    tags: list[bytes] = []
    if home.shard in transaction.pins.pools and await _names_temporary(transaction, named_relations(node)):
        transaction.decider = home.shard
        await transaction.run(_on_each([home.shard], sql), tags)
    elif kind_of(node) in ROLE_STATEMENTS:
        transaction.decider = home.shard
        await transaction.run(_once_per_server(backends.shard_names(), sql), tags)
    elif await _exists_everywhere(transaction, existence_query(node)):
        # Applications send these at every start, which must also work during a move.
        await transaction.run(_on_each([home.shard], adapt(sql, Schema()).home_sql.encode()), tags)
    else:
        if transaction.settings.application == "pg_restore" and kind_of(node) != "truncate_stmt":
            await home.execute(_RESTORE_IN_TURN)
        await _exclude_operations(transaction)
        if node.index_stmt.concurrent or node.drop_stmt.concurrent:
            return await _change_index_concurrently(transaction, sql)
        if kind_of(node) == "truncate_stmt":
            await _truncate(transaction, sql, tags)
        else:
            await _apply(transaction, sql, tags)
    return tags[0] if tags else b"ALTER TABLE"


async def _lock_first(transaction: Transaction, sql: bytes) -> Callable[[Call], Procedure[None]]:
    """Lock the distributed tables that a statement names. Returns the way to run it on the home shard that locks the rest."""
    schema = transaction.plans.table.map.schema
    shards = transaction.backends.shard_names()
    if not schema.distributed or len(shards) == 1:
        return run_once
    node = parse(sql).stmts[0].stmt
    locks = table_locks.lock_statements(node, schema)
    may_lock_more = table_locks.may_lock_unnamed_tables(node)
    patience_s = transaction.backends.config.deadlock_timeout
    if locks or may_lock_more:
        for server in await transaction.join_all(shards):
            server.has_written = True
            if transaction.client.status == wire.IDLE:
                await server.execute(b"BEGIN")  # an implicit transaction cannot have savepoints
    if locks:
        await transaction.run(table_locks.lock_everywhere(locks, shards, patience_s))
    return partial(table_locks.run_and_lock, shards=shards, patience_s=patience_s) if may_lock_more else run_once


async def _truncate(transaction: Transaction, sql: bytes, tags: list[bytes]) -> None:
    transaction.writes_rows_elsewhere = True
    run_on_home = await _lock_first(transaction, sql)
    statement = verbatim(with_partitions(sql, transaction.plans.table.map.schema).decode())
    home, *others = transaction.backends.shard_names()
    await transaction.run(run_on_home(Call(home, statement, is_clients=True)), tags)
    for shard in others:
        await transaction.run(run_once(Call(shard, statement)))
    # Another table may draw from a restarted sequence.
    await transaction.run(skip_stored_ids(words_of(sql.decode()), transaction.plans.table.map.schema, [home, *others]))
    await transaction.check_atomic()


async def _apply(transaction: Transaction, sql: bytes, tags: list[bytes], on_home: bool = True) -> None:
    run_on_home = await _lock_first(transaction, sql)
    change = SchemaChange(transaction.plans.table.map, transaction.backends.config.shard_keys(), run_on_home)
    try:
        await transaction.run(change.apply(sql, on_home), tags)
    except SqlError as error:
        error.hint = error.hint or partitioning_hint(error)
        raise
    plans = PlanCache(RoutingTable())
    plans.resize(transaction.plans.bytes_max)
    plans.use(change.map)
    pending = transaction.pending
    isolated = None
    if change.isolated_tables and pending.isolated_tables is not None:
        isolated = pending.isolated_tables | change.isolated_tables
    transaction.pending = pending._replace(plans=plans, steps=(*pending.steps, *change.steps), isolated_tables=isolated)
    for severity, text in change.notices:
        transaction.client.send(wire.notice(severity, text))


async def _exists_everywhere(transaction: Transaction, query: Template | None) -> bool:
    if query is None:
        return False
    servers = await transaction.join_all(transaction.backends.shard_names())
    return all(await together(server.execute(render(query).encode()) for server in servers))


async def _names_temporary(transaction: Transaction, relations: list[str]) -> bool:
    oids = [t"pg_catalog.to_regclass({name})" for name in relations] or [t"NULL"]
    sql = render(t"SELECT 1 FROM pg_catalog.pg_class WHERE relpersistence = 't' AND oid IN ({joined(oids):q})")
    return bool(await (await transaction.join(transaction.backends.table.home)).execute(sql.encode()))


async def _exclude_operations(transaction: Transaction) -> None:
    """Share the operator lock, so that no move or migration runs, and make sure that the map is current."""
    backends, deadline = transaction.backends, monotonic() + _OPERATOR_WAIT_S
    home = await transaction.join(backends.table.home)
    if transaction.pending.plans is not None:
        return
    busy = SqlError("55006", "the schema cannot change while an operation is running or unfinished", "See `pilotfish database status`.")
    while await home.execute(b"SELECT pg_catalog.pg_try_advisory_xact_lock_shared(1885957222, 1)") != b"t":
        if monotonic() > deadline or backends.table.map.fencing:  # a pause would wait for this transaction
            raise busy
        await asyncio.sleep(0.05)
    backends.adopt(await home.execute(b"SELECT document FROM pilotfish.map WHERE version > %d" % backends.table.map.version))
    if backends.table.map.step or backends.table.map.distributing:
        raise busy


def _on_each(shards: list[str], sql: bytes, tolerant: bool = False) -> Procedure[None]:
    """The client gets the first shard's reply. If `tolerant`, the others may lack the statement's objects."""
    first, *others = shards
    text = sql.decode()
    yield Call(first, verbatim(text), is_clients=True)
    for shard in others:
        yield Call(shard, t"SELECT pilotfish.attempt({text})" if tolerant else verbatim(text))


def _once_per_server(shards: list[str], sql: bytes) -> Procedure[None]:
    """Roles belong to a server, which may hold several shards."""
    servers: dict[bytes | None, str] = {}
    for shard in shards:
        servers.setdefault((yield Call(shard, _SERVER_IDENTITY)), shard)
    yield from _on_each(list(servers.values()), sql)


async def lock_tables(transaction: Transaction, sql: bytes) -> None:
    if transaction.client.status != wire.IDLE:
        await _lock_first(transaction, sql)
    await transaction.run(_on_each(transaction.backends.shard_names(), sql, tolerant=True))


async def maintain(transaction: Transaction, sql: bytes) -> bytes:
    """VACUUM and its like run on one shard after another, and need no common commit."""
    client, tag = transaction.client, b""
    alone = client.status == wire.IDLE and not transaction.servers
    for server in await transaction.join_all(transaction.backends.shard_names()):
        try:
            if alone:
                messages = await server.exchange(wire.query(sql))
            else:
                messages = await server.exchange(wire.execute(_for_later_shard(sql) if tag else sql) + wire.FLUSH, 3)
        except SqlError as error:
            if not (alone and tag and error.sqlstate in ("42P01", "42704", "3F000")):  # only the home shard has it
                raise
            continue
        if not tag:  # only the first shard's notices
            client.send(b"".join(wire.message(kind, body) for kind, body in messages if kind == b"N"))
        tag = tag or dict(messages)[b"C"][:-1]
    return tag


def _for_later_shard(sql: bytes) -> bytes:
    """A bare ANALYZE also locks the catalogs that a server's databases share. A second shard there would wait for the first forever."""
    tree = parse(sql)
    statement = tree.stmts[0].stmt
    if kind_of(statement) != "vacuum_stmt" or statement.vacuum_stmt.rels:
        return sql
    statement.vacuum_stmt.options.add().def_elem.defname = "skip_locked"
    return deparse(tree, verify=False)


async def _change_index_concurrently(transaction: Transaction, sql: bytes) -> bytes:
    """PostgreSQL cannot do that for a partitioned table, but it can for each partition, and the table's index then adopts theirs."""
    backends = transaction.backends
    tags: list[bytes] = []
    has_written = any(server.has_written for server in transaction.servers)
    if transaction.client.status != wire.IDLE or transaction.pending.steps or has_written:
        raise SqlError("25001", "CONCURRENTLY cannot run inside a transaction block")
    home = await transaction.join(backends.table.home)
    shard_map = backends.table.map
    table = await home.execute(render(concurrent_index.table_query(sql)).encode())
    await together(server.exchange(wire.SYNC) for server in transaction.servers)  # a concurrent build cannot start in a transaction
    name = (table or b"").decode()
    if name not in shard_map.schema.distributed:
        messages = await home.exchange(wire.query(sql))
        transaction.client.send(b"".join(wire.message(kind, body) for kind, body in messages if kind == b"N"))
        await _exclude_operations(transaction)
        await _apply(transaction, sql, tags, on_home=False)
        return dict(messages)[b"C"][:-1]
    builds = concurrent_index.partition_builds(sql, name, shard_map)
    try:
        for shard, _, build in builds:
            await (await transaction.join(shard)).query(build)
        await _exclude_operations(transaction)
        await _apply(transaction, sql, tags)
        await transaction.commit()
    except SqlError:
        await transaction.fail()
        for shard, drop, _ in builds:
            with suppress(SqlError):
                await (await transaction.join(shard)).query(drop)
        raise
    return tags[0]
