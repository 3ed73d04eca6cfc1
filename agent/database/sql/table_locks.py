"""Takes the table locks of a DDL statement on all shards, without deadlocking with the transactions that use those tables.

A transaction may hold a table on one shard while it queues behind the DDL on another, which no server can see. So the DDL waits as usual
for one shard only. If another is not free soon, it releases everything and starts again with that one.

The tables that a statement names are locked before it runs. It finds its other locks, such as those of a DO block or a cascade, by
running on the home shard.

If another shard cannot grant those soon, the statement is rolled back, and runs again when all are locked. A query of several shards
likewise locks its tables on the first before it uses the others.
"""

from collections.abc import Sequence
from string.templatelib import Template
from typing import Final

from postgast import pg_query_pb2 as pg

from agent.database.sql.calls import Call, Procedure
from agent.database.sql.quoting import render, verbatim
from agent.database.sql.shard_map import Schema
from agent.database.sql.syntax import find, kind_of, names

_FIRST_WAIT_MS: Final = 50
_WAIT_GROWTH: Final = 1.2
_BLOCKS_ALL: Final = "ACCESS EXCLUSIVE"
_BLOCKS_WRITES: Final = "SHARE ROW EXCLUSIVE"
_MODES: Final = {
    "index_stmt": "SHARE",
    "create_trig_stmt": _BLOCKS_WRITES,
    **dict.fromkeys(("rename_stmt", "truncate_stmt", "drop_stmt", "create_policy_stmt", "alter_policy_stmt"), _BLOCKS_ALL),
}
_LOCK_MODES: Final = {5: "SHARE", 6: _BLOCKS_WRITES, 7: "EXCLUSIVE", 8: _BLOCKS_ALL}
"""By PostgreSQL's numbers, the modes that block ordinary statements."""
_DISTRIBUTED: Final = t"SELECT pg_catalog.json_object_agg(relid, name) FROM pilotfish.distributed()"
_NONBLOCKING_COMMANDS: Final = (
    *(pg.AT_ValidateConstraint, pg.AT_SetStatistics, pg.AT_SetOptions, pg.AT_ResetOptions),
    *(pg.AT_SetRelOptions, pg.AT_ResetRelOptions, pg.AT_ClusterOn, pg.AT_DropCluster),
)
_TRIGGER_COMMANDS: Final = (
    *(pg.AT_EnableTrig, pg.AT_EnableAlwaysTrig, pg.AT_EnableReplicaTrig, pg.AT_EnableTrigAll, pg.AT_EnableTrigUser),
    *(pg.AT_DisableTrig, pg.AT_DisableTrigAll, pg.AT_DisableTrigUser),
)


def lock_statements(node: pg.Node, schema: Schema) -> str:
    """The LOCK statements for the distributed tables that the DDL names, in the modes that PostgreSQL would take."""
    mode = _mode(node)
    locks = [(name, mode) for name in _changed_tables(node)] if mode else []
    locks += [(constraint.pktable.relname, _BLOCKS_WRITES) for constraint in find(node, pg.Constraint)]
    return "".join(render(t"LOCK public.{name:i} IN {verbatim(mode):q} MODE;") for name, mode in locks if name in schema.distributed)


def _mode(node: pg.Node) -> str:
    if node.HasField("lock_stmt"):
        return "" if node.lock_stmt.nowait else _LOCK_MODES.get(node.lock_stmt.mode, "")
    mode = _MODES.get(kind_of(node), "")
    for command in (item.alter_table_cmd for item in node.alter_table_stmt.cmds):
        if command.subtype in _TRIGGER_COMMANDS or getattr(command, "def").constraint.contype == pg.CONSTR_FOREIGN:
            mode = _BLOCKS_WRITES
        elif command.subtype not in _NONBLOCKING_COMMANDS:
            return _BLOCKS_ALL
    return mode


def _changed_tables(node: pg.Node) -> list[str]:
    root = getattr(node, kind_of(node))
    if isinstance(root, pg.DropStmt):
        position = {pg.OBJECT_TABLE: -1, pg.OBJECT_TRIGGER: -2, pg.OBJECT_POLICY: -2}.get(root.remove_type)
        return [names(item.list.items)[position] for item in root.objects] if position else []
    if isinstance(root, pg.TruncateStmt | pg.LockStmt):
        return [item.range_var.relname for item in root.relations]
    if isinstance(root, pg.CreatePolicyStmt | pg.AlterPolicyStmt):
        return [root.table.relname]
    return [root.relation.relname]


def may_lock_unnamed_tables(node: pg.Node) -> bool:
    return kind_of(node) not in ("create_stmt", "index_stmt", "create_trig_stmt", "create_function_stmt", "comment_stmt", "grant_stmt")


def _held_locks_query(tables: str) -> Template:
    return t"""
        SELECT pg_catalog.string_agg(pg_catalog.format('LOCK public.%I IN %s MODE;', value, words), '' ORDER BY words, value)
        FROM pg_catalog.pg_locks JOIN pg_catalog.json_each_text({tables}) ON key = relation::pg_catalog.text
        JOIN (VALUES ('ShareLock', 'SHARE'), ('ShareRowExclusiveLock', 'SHARE ROW EXCLUSIVE'), ('ExclusiveLock', 'EXCLUSIVE'),
            ('AccessExclusiveLock', 'ACCESS EXCLUSIVE')) modes (mode, words) USING (mode)
        WHERE locktype = 'relation' AND pid = pg_catalog.pg_backend_pid()"""


def run_and_lock(statement: Call, shards: Sequence[str], patience_s: float) -> Procedure[None]:
    """Run a statement on the first shard, and take the locks that it took on the others. Needs transaction blocks.

    If one of those is not free soon, the statement is rolled back, and runs again once all shards are locked.
    """
    home, *others = shards
    tables = (yield Call(home, _DISTRIBUTED)) or b"{}"
    yield Call(home, t"SAVEPOINT pilotfish_statement")
    yield statement
    locks = ((yield Call(home, _held_locks_query(tables.decode()))) or b"").decode()
    if locks:
        for shard in others:
            yield Call(shard, t"SAVEPOINT pilotfish_statement")
        if busy := (yield from _busy_shard(locks, home, shards, _FIRST_WAIT_MS)):
            for shard in shards:
                yield Call(shard, t"ROLLBACK TO pilotfish_statement")
            yield from lock_everywhere(locks, sorted(shards, key=lambda shard: shard != busy), patience_s)
            yield statement
    for shard in shards if locks else [home]:
        yield Call(shard, t"RELEASE pilotfish_statement")


def lock_everywhere(locks: str, shards: Sequence[str], patience_s: float) -> Procedure[None]:
    """Needs transaction blocks. Once it has waited for `patience_s` in all, it leaves the locking to the statement."""
    for shard in shards:
        yield Call(shard, t"SAVEPOINT pilotfish_locks")
    first = shards[0]
    wait_ms = _FIRST_WAIT_MS
    while patience_s > 0:
        first = yield from _busy_shard(locks, first, shards, wait_ms)
        if not first:
            break
        for shard in shards:
            yield Call(shard, t"ROLLBACK TO pilotfish_locks")
        patience_s -= wait_ms / 1000
        wait_ms = int(wait_ms * _WAIT_GROWTH)
    for shard in shards:
        yield Call(shard, t"RELEASE pilotfish_locks")


def _busy_shard(locks: str, first: str, shards: Sequence[str], wait_ms: int) -> Procedure[str]:
    """Lock the shards, up to one that is not free in time."""
    yield Call(first, t"SELECT pilotfish.try_locks({locks}, NULL)")
    for shard in shards:
        if shard != first and (yield Call(shard, t"SELECT pilotfish.try_locks({locks}, {wait_ms})")) != b"t":
            return shard
    return ""
