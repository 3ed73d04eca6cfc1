"""Chooses the servers for a statement, and does the work that its plan asks for before and after it."""

import random

import msgspec

from agent.database import computed_settings
from agent.database.commit import together
from agent.database.postgres import wire
from agent.database.postgres.connection import ServerConnection
from agent.database.sql import reference_tables
from agent.database.sql.effects import ANY_NAME, COMPUTED_NAMES
from agent.database.sql.errors import NOT_READY, SqlError, unsupported
from agent.database.sql.plan import ANY_SHARD, MANY_SHARDS, Arguments, StatementPlan
from agent.database.sql.planner import is_blocked
from agent.database.sql.quoting import render, text_array
from agent.database.sql.system_columns import check_system_columns
from agent.database.supplied_ids import START_RECORDING
from agent.database.transaction import Transaction


class Outdated(Exception):
    """The map changed while the statement waited for a connection, so it must be planned again."""


class Blocked(SqlError):
    def __init__(self) -> None:
        super().__init__(
            "55006", "an operation is copying a table that the statement uses", "Retry when `pilotfish database` has finished."
        )


async def route(
    transaction: Transaction, plan: StatementPlan, arguments: Arguments, standalone: bool = False
) -> ServerConnection | list[str]:
    """The server for a statement, or the shards whose rows it needs. A `standalone` statement ends its request."""
    table = transaction.plans.table
    version = table.schema_version
    transaction.drawing_servers.clear()
    if standalone and transaction.settings.max_lag_s:
        replica = await _replica(transaction, plan, arguments)
        if replica is not None:
            return replica
    while True:
        owners = table.owners
        shard = plan.route(arguments, owners, table.home)
        if shard == MANY_SHARDS and plan.connection_function:
            hint = "Select its value first, or restrict the statement to one shard key. For a new row's id, use INSERT ... RETURNING."
            raise unsupported(f"{plan.connection_function}() differs between shards, and the statement needs several", hint)
        if shard == MANY_SHARDS:
            shards = plan.shards(arguments, owners)
            if plan.inserts and not transaction.servers:
                await transaction.any_server()
            elif not plan.inserts:
                needed = {*shards, table.home} if plan.needs_home else set(shards)
                servers = await transaction.join_all(sorted(needed, key=lambda name: (name != table.home, name)))
        else:
            server = await _one_server(transaction, plan, shard)
        if owners == table.owners:
            break
    if version != table.schema_version:
        raise Outdated
    if is_blocked(plan, table.map):
        raise Blocked
    check_system_columns(plan, arguments, shard, len(owners))
    if shard == MANY_SHARDS and plan.keyed_routine:
        hint = "Call it on its own. To call it for the rows of several shards, declare it STABLE and pass their shard key column."
        raise unsupported(f"{plan.keyed_routine}() runs on the shard of its key, but the statement needs others", hint)
    if shard == MANY_SHARDS:
        transaction.backends.table.stats.cross_shard += 1
        if not plan.inserts:  # those join a shard when they have rows for it
            await transaction.see_earlier_commits(servers)
        return shards
    await transaction.see_earlier_commits([server])
    await transaction.admit([server], plan)
    transaction.backends.table.stats.count_single_shard(plan, arguments)
    return server


async def _one_server(transaction: Transaction, plan: StatementPlan, shard: str) -> ServerConnection:
    owners = transaction.plans.table.owners
    if plan.reads_last_value:
        server = await _last_drawer(transaction)
        if shard not in (ANY_SHARD, server.shard):
            raise SqlError("0A000", "the session's last value is on another shard than these rows", "Use INSERT ... RETURNING.")
        schema = transaction.plans.table.map.schema
        if any(transaction.client.last_values.is_stale(name, schema) for name in plan.last_values):
            raise unsupported("the session drew that sequence's last value on another server connection", "Use INSERT ... RETURNING.")
        return server
    if shard != ANY_SHARD:
        return await transaction.join(shard)
    if not plan.generates_key:
        return await transaction.any_server(plan.prefers_home)
    active = [server for server in transaction.servers if server.has_written or server.has_read]
    used = [server for server in active if server.shard in owners]
    if used:
        return max(used, key=lambda server: server.has_written)
    return await transaction.backends.on_any_shard(transaction.account, transaction.join, random.choice(owners))


async def _last_drawer(transaction: Transaction) -> ServerConnection:
    """currval and lastval need the connection that drew the session's last value, if no other client has drawn one there since."""
    client = transaction.client
    wanted = client.last_values.server
    if wanted is not None and wanted.last_drawer is client.last_values:
        idle = transaction.backends.pool(transaction.account, wanted.shard).idle
        if wanted in idle and wanted.settings == client.settings:
            idle.remove(wanted)
            idle.append(wanted)  # the next to be taken
        if await transaction.join(wanted.shard) is wanted and wanted.last_drawer is client.last_values:
            return wanted
    raise SqlError(NOT_READY, "the last value is not defined in this session", "Ask in the same transaction, or use INSERT ... RETURNING.")


async def _replica(transaction: Transaction, plan: StatementPlan, arguments: Arguments) -> ServerConnection | None:
    table, client = transaction.backends.table, transaction.client
    owners = table.owners
    is_alone = client.status == wire.IDLE and not transaction.servers and not transaction.pins.pools
    if not is_alone or plan.writes or plan.needs_primary or plan.needs_session:
        return None
    shard = plan.route(arguments, owners, table.home)
    settings = transaction.settings
    lease = await transaction.backends.acquire_replica(
        transaction.account, shard, client.settings, settings.max_lag_s, settings.outage_lag_s
    )
    if lease is None:
        return None
    if owners != table.owners:
        lease.discard()
        return None
    transaction.adopt(lease)
    table.stats.replica += 1
    return lease.server


async def before(transaction: Transaction, plan: StatementPlan, server: ServerConnection) -> None:
    """Prepare a server, and the transaction, for a statement's side effects."""
    transaction.settings_before_spread.pop(plan, None)
    if plan.pin:
        transaction.pin(server, plan.pin)
    if plan.cannot_prepare:
        transaction.decider = server.shard
    transaction.may_unpin |= plan.may_unpin
    if plan.writes_references:
        await server.execute(render(reference_tables.START_CAPTURE).encode())
    if plan.runs_generated_sql:
        await server.execute(b"SELECT pilotfish.note_definitions()")


async def before_spread(transaction: Transaction, plan: StatementPlan, arguments: Arguments) -> None:
    """Record the settings with which a statement on several shards starts, since its triggers may change them on any."""
    if not plan.settings:
        return
    server = await transaction.any_server()
    earlier = await _setting_values(server, await _setting_names(plan, arguments, server))
    if computed_settings.is_needed(plan):
        earlier |= await computed_settings.read_values(transaction, plan, arguments, server)
    transaction.settings_before_spread[plan] = earlier


async def after(transaction: Transaction, plan: StatementPlan, arguments: Arguments, server: ServerConnection) -> None:
    """Pass on what a statement has done beyond its own shard's rows."""
    others = sorted(transaction.plans.table.map.shards.keys() - {server.shard})
    if plan.runs_generated_sql:
        await server.execute(b"SELECT pilotfish.check_definitions()")
    if plan.writes_references:
        await _update_reference_copies(transaction, plan, server, others)
        await transaction.confirm_reference_reads()
    if plan.sets_sequences:
        await _repeat_setval(transaction, server, others)
    if plan.settings:
        await _follow_settings(transaction, plan, arguments, server)
    if plan.writes:
        await transaction.check_atomic()


async def _follow_settings(transaction: Transaction, plan: StatementPlan, arguments: Arguments, server: ServerConnection) -> None:
    if not plan.local:
        for used in transaction.servers:
            if used.shard not in transaction.pins.pools:
                used.settings = None  # the next client must not inherit what the code has set, on any shard where it ran
    earlier = transaction.settings_before_spread.pop(plan, None)
    if earlier is None:
        await transaction.follow_settings(server, await _names_to_follow(transaction, plan, arguments, server), plan.local)
    else:
        await _follow_spread_settings(transaction, plan, arguments, earlier)


async def _follow_spread_settings(transaction: Transaction, plan: StatementPlan, arguments: Arguments, earlier: dict[str, str]) -> None:
    """Follow each setting from a shard on which its value has changed."""

    async def read(server: ServerConnection) -> dict[str, str]:
        if computed_settings.is_needed(plan):
            transaction.earlier_settings[server] = earlier
        return await _setting_values(server, await _names_to_follow(transaction, plan, arguments, server))

    servers = transaction.servers
    found = dict(zip(servers, await together(map(read, servers)), strict=True))
    for name in computed_settings.in_order(set().union(*found.values())):
        values = {server: own[name] for server, own in found.items() if name in own}
        changed = {server: value for server, value in values.items() if value != earlier.get(name, "")}
        source = next(reversed(changed or values))
        if len(set(changed.values())) > 1 and await _may_decide_row_security(transaction, name, source):
            raise unsupported(f'the statement gave "{name}" different values on different shards', "Write one shard key at a time.")
        if not plan.local:
            for server in values:
                transaction.setting_changes.add(name, server, changed.get(server, values[source]))
        await transaction.follow_settings(source, [name], plan.local)


async def _may_decide_row_security(transaction: Transaction, name: str, server: ServerConnection) -> bool:
    if "." in name and name not in transaction.plans.table.map.schema.read_settings:
        return False
    return await server.execute(b"SELECT EXISTS (SELECT FROM pg_catalog.pg_policy)") == b"t"


async def _setting_values(server: ServerConnection, names: list[str]) -> dict[str, str]:
    """The values of those settings that the server has."""
    query = t"""SELECT pg_catalog.json_object_agg(name, value)
        FROM pg_catalog.unnest({text_array(names):q}) name, pg_catalog.current_setting(name, true) value WHERE value IS NOT NULL"""
    return msgspec.json.decode(await server.execute(render(query).encode()) or b"{}", type=dict[str, str])


async def _names_to_follow(transaction: Transaction, plan: StatementPlan, arguments: Arguments, server: ServerConnection) -> list[str]:
    names = await _setting_names(plan, arguments, server)
    if not computed_settings.is_needed(plan):
        return names
    changed = await computed_settings.changed(transaction, plan, arguments, server)
    return [name for name in names if name not in changed] + changed


async def _setting_names(plan: StatementPlan, arguments: Arguments, server: ServerConnection) -> list[str]:
    names = [source.constant for source in plan.settings if source.index < 0]
    names += [arguments.values[source.index] for source in plan.settings if 0 <= source.index < len(arguments.values)]
    if COMPUTED_NAMES.encode() in names:
        computed = await server.execute(f"SELECT pg_catalog.current_setting('{COMPUTED_NAMES}', true)".encode()) or b""
        names = [name for name in dict.fromkeys([*names, *computed.split(b",")]) if name != COMPUTED_NAMES.encode()]
    return [name.decode(errors="replace").lower() for name in names if name and ANY_NAME.encode() not in name]


async def _repeat_setval(transaction: Transaction, server: ServerConnection, others: list[str]) -> None:
    calls = await server.execute(b"SELECT pg_catalog.current_setting('pilotfish.setval', true)")
    if not calls:
        return
    for other in await transaction.join_all(others):
        await other.execute(render(t"SELECT pilotfish.run_all(ARRAY[{calls.decode()}])").encode())
        other.last_drawer = None  # it may have drawn values
    await server.execute(b"SET LOCAL pilotfish.setval = ''")


async def _update_reference_copies(transaction: Transaction, plan: StatementPlan, home: ServerConnection, others: list[str]) -> None:
    """Repeat a statement's changes to reference tables on the other shards."""
    changes = await home.execute(render(reference_tables.TAKE_CHANGES).encode())
    if not changes:
        return
    home.has_written = True
    transaction.writes_rows_elsewhere = transaction.writes_references = True
    servers = await transaction.join_all(others)
    await transaction.see_earlier_commits(servers)
    if plan.supplies_ids:  # a foreign key's action may fire triggers there
        for server in servers:
            await server.execute(START_RECORDING)
    await transaction.run(reference_tables.replicate(changes, home.shard, others))
