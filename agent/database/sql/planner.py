"""Classifies a statement and builds its plan."""

from collections import Counter
from typing import Final

from postgast import pg_query_pb2 as pg

from agent.database.sql import plan as kinds
from agent.database.sql.analysis import Analysis, Literals, TableUse
from agent.database.sql.effects import (
    apply_calls,
    apply_definition,
    apply_usage,
    code_block,
    follow_settings,
    is_temporary,
    note_hidden_last_values,
    redirect_setval,
    reference_tables_of,
    refuse_field_calls,
)
from agent.database.sql.errors import SqlError, unsupported
from agent.database.sql.hashing import INTEGER, TEXT
from agent.database.sql.id_columns import supplies_id
from agent.database.sql.introspection import hide_internals
from agent.database.sql.job_queue import claiming_query
from agent.database.sql.long_lists import Abridged, abridge, repeated_parameters
from agent.database.sql.parameters import replaceable_literals
from agent.database.sql.plan import StatementPlan
from agent.database.sql.reference_locks import reference_locks
from agent.database.sql.rewrite import (
    complete_primary_keys,
    copy_as_query,
    remove_option,
    replace_xmax,
    sharded_inserts,
    with_generated_key,
)
from agent.database.sql.scatter import concatenates
from agent.database.sql.shard_map import Schema, ShardMap, Usage
from agent.database.sql.syntax import deparse, find, kind_of, names, parse
from agent.database.sql.system_columns import plan_system_columns
from agent.database.sql.utility import DIRECT, home_plan, plan_utility
from agent.database.sql.views import resolve_views
from agent.database.sql.write_barrier import needs_barrier

DATA_STATEMENTS: Final = ("select_stmt", "insert_stmt", "update_stmt", "delete_stmt", "merge_stmt")
_USE_ROWS: Final = (*DATA_STATEMENTS, "copy_stmt", "declare_cursor_stmt", "explain_stmt", "call_stmt", "prepare_stmt", "execute_stmt")
_WITH_HOLD: Final = 0x20


def plan_statement(sql: bytes, shard_map: ShardMap, literals: Literals | None = None) -> StatementPlan:
    # With literals, the statement is short, and other kinds gain more from `replaceable_literals`.
    may_abridge = literals is None or sql.lstrip()[:6].lower() == b"insert"
    abridged = abridge(sql, literals) if may_abridge else None
    return (abridged and _plan_abridged(sql, abridged, shard_map)) or _plan_whole(sql, shard_map, literals)


def _plan_abridged(sql: bytes, abridged: Abridged, shard_map: ShardMap) -> StatementPlan | None:
    """Plan the sample of a statement with long lists. None if that is not enough."""
    plan = _plan_whole(abridged.sql, shard_map, None)
    replacement = abridged.restore(plan.replacement) if plan.kind <= kinds.DECLARE else None
    if replacement is None:
        return None
    plan.replacement = replacement
    plan.keys, plan.written_keys, plan.ctid_keys = map(abridged.keys, (plan.keys, plan.written_keys, plan.ctid_keys))
    if text_parameters := {key.index + 1 for key in plan.keys if key.family == TEXT and key.index >= 0}:
        plan.infers_types = not text_parameters.isdisjoint(repeated_parameters(sql))
    return plan


def _plan_whole(sql: bytes, shard_map: ShardMap, literals: Literals | None) -> StatementPlan:
    tree = parse(sql)
    if not tree.stmts:
        return StatementPlan(kinds.EMPTY)
    if len(tree.stmts) > 1:
        raise SqlError("42601", "cannot insert multiple commands into a prepared statement")
    node, schema = tree.stmts[0].stmt, shard_map.schema
    kind = kind_of(node)
    into = node.create_table_as_stmt.into if kind == "create_table_as_stmt" else node.select_stmt.into_clause
    if kind == "do_stmt":
        replacement = deparse(tree) if redirect_setval(node, schema) else b""
        usage, changes_schema = code_block(node.do_stmt, schema)
        plan = StatementPlan(kinds.SCHEMA_CHANGE) if changes_schema else home_plan()
        plan.replacement = replacement
        apply_usage(plan, usage, schema, "the DO block")
        plan.reference_tables = reference_tables_of(usage, schema)
        return plan
    if is_temporary(node, schema):
        plan = _plan_data(tree, shard_map, literals) if into.HasField("rel") else home_plan()
        plan.writes = plan.needs_home = plan.cannot_prepare = plan.needs_session = True
        plan.pin = kinds.PINNED
        if redirect_setval(node, schema):
            plan.replacement = deparse(tree)
        return plan
    if kind in _USE_ROWS and not into.HasField("rel"):
        return _plan_data(tree, shard_map, literals)
    if into.HasField("rel") and find(node, pg.ParamRef):
        raise unsupported(
            "the shard router cannot run CREATE TABLE ... AS with parameters", "Create the table, then use INSERT ... SELECT."
        )
    return plan_utility(node, schema)


def _plan_data(tree: pg.ParseResult, shard_map: ShardMap, literals: Literals | None) -> StatementPlan:
    """Plan a statement that reads or writes rows."""
    schema, changed = resolve_views(tree.stmts[0].stmt, shard_map.schema)
    if changed:  # the definitions' positions are not those in the statement
        tree = parse(deparse(tree))
        literals = None
    node = tree.stmts[0].stmt
    analysis = Analysis(node, schema, literals)
    plan = StatementPlan(kinds.QUERY)
    plan.writes = analysis.writes
    plan.is_select = node.HasField("select_stmt") and not analysis.writes_inside_with
    plan.prefers_home = bool(analysis.catalogs)
    plan.uses_rows = any(not use.table.reference for use in analysis.uses)
    plan.tables = [use.node.relname for use in analysis.uses]
    _plan_wrapper(plan, node, analysis, schema)
    changed |= apply_calls(plan, analysis, schema)
    if kind_of(node) == "prepare_stmt" and plan.settings and schema.distributed:
        raise unsupported("PREPARE cannot call a function that may change a setting", "Use your driver's prepared statements.")
    changed |= _adapt_to_partitions(plan, node, analysis, shard_map)
    for use in analysis.uses:
        _plan_use(plan, use, node, schema)
    plan_system_columns(plan, node, analysis)
    refuse_field_calls(node, analysis, schema)
    indirect = schema.usage(plan.tables, [names(call.funcname)[-1] for call in analysis.calls])
    plan.reference_tables = reference_tables_of(indirect.merged(Usage(frozenset(plan.tables))), schema)
    _plan_generated_values(plan, node, analysis, indirect)

    sharded = [use for use in analysis.uses if use.table.key]
    has_keys = bool(sharded or plan.keyed_routine)
    _plan_writes(plan, node, analysis, schema, has_keys)
    occurrences = Counter(analysis.parameters)
    plan.infers_types = any(occurrences[key.index + 1] > 1 for key in plan.keys if key.family == TEXT)
    if sharded and plan.kind == kinds.QUERY and node.copy_stmt.HasField("relation"):
        _plan_copy_out(plan, node.copy_stmt, sharded[0])
        changed = True
    elif sharded and not plan.needs_home:
        _plan_scatter(plan, node, analysis, schema)
    if kind_of(node) == "prepare_stmt" and (has_keys or plan.writes_references):
        raise unsupported("PREPARE cannot use sharded tables or write reference tables", "Use your driver's prepared statements.")
    if changed:
        plan.replacement = deparse(tree)
    elif sharded and literals and not plan.prefers_home:
        plan.replaceable = replaceable_literals(node, analysis)
    plan.needs_session |= _has_work_for_session(plan) or is_blocked(plan, shard_map)
    return plan


def _adapt_to_partitions(plan: StatementPlan, node: pg.Node, analysis: Analysis, shard_map: ShardMap) -> bool:
    """Rewrite what would not work on a sharded table as it is written. Returns whether there was anything."""
    changed = remove_option(node.copy_stmt, "freeze")  # a hint that neither partitioned tables nor open portals allow
    changed |= complete_primary_keys(node, analysis)
    if shard_map.schema.server_version >= 18:
        changed |= replace_xmax(node, analysis)
    for use, insert in sharded_inserts(node, analysis):
        if use.keys is None and with_generated_key(insert, use.table, shard_map):
            plan.generates_key = changed = True
            analysis.bind_to_any_shard(use)
    return changed


def _plan_generated_values(plan: StatementPlan, node: pg.Node, analysis: Analysis, indirect: Usage) -> None:
    """Account for ids that the statement supplies, and for sequences that its tables' definitions use."""
    if "last_values" in indirect.traits:
        note_hidden_last_values(plan, frozenset())
    if plan.writes:
        plan.supplies_ids = "supplies_ids" in indirect.traits or any(supplies_id(node, use) for use in analysis.uses)
        plan.may_draw_indirectly = bool(indirect.routines) or (not plan.draws and bool(find(node, pg.SetToDefault)))


def _plan_writes(plan: StatementPlan, node: pg.Node, analysis: Analysis, schema: Schema, has_keys: bool) -> None:
    """Account for writes inside WITH, and for row locks."""
    if analysis.writes_inside_with:
        plan.inserts = False
        written = [use for use in analysis.uses if use.table.key and use.written]
        plan.written_keys = [key for use in written for key in use.keys or ()]
    if plan.writes and not has_keys:
        plan.needs_home = True  # row locks on reference tables must meet on one shard
    if analysis.locks_rows:
        plan.claims = claiming_query(node, analysis, schema) is not None
        plan.locks_references = not plan.needs_home and bool(reference_locks(node, analysis, schema))


def _plan_copy_out(plan: StatementPlan, copy: pg.CopyStmt, use: TableUse) -> None:
    copy_as_query(copy, use.table)
    plan.copies = True
    is_binary = any(option.def_elem.arg.string.sval == "binary" for option in copy.options)
    plan.scatters = not is_binary  # a binary stream has a header and a trailer


def _plan_scatter(plan: StatementPlan, node: pg.Node, analysis: Analysis, schema: Schema) -> None:
    """If the statement may need several shards, find out whether each can run it unchanged."""
    may_span_shards = plan.all_buckets or len(plan.keys) > 1 or any(key.is_array for key in plan.keys)
    if plan.settings and plan.is_select and not any(names(call.funcname)[-1] in schema.keyed_routines for call in analysis.calls):
        return  # one server must run every call, so that the session can follow it
    plan.scatters = may_span_shards and concatenates(node, analysis, schema)
    plan.needs_barrier = plan.scatters and needs_barrier(node, analysis)
    if plan.scatters and node.select_stmt.HasField("limit_count"):
        plan.limit = analysis.literal(node.select_stmt.limit_count, INTEGER)
        plan.scatters = plan.limit is not None


def _has_work_for_session(plan: StatementPlan) -> bool:
    """Whether the fast path must leave the statement to the session."""
    keeps_state = plan.pin or plan.settings or plan.may_unpin or plan.cannot_prepare
    uses_other_shards = plan.writes_references or plan.locks_references or plan.supplies_ids
    return bool(keeps_state or uses_other_shards or plan.generates_key or plan.unknown)


def is_blocked(plan: StatementPlan, shard_map: ShardMap) -> bool:
    """Whether the statement must wait for an operation on its tables."""
    if shard_map.adding and plan.writes_references:
        return True
    return any(name in shard_map.distributing for name in plan.tables)


def plan_with_introspection(sql: bytes, shard_map: ShardMap, literals: Literals | None = None) -> StatementPlan:
    """Like `plan_statement`, but a query of the catalogs sees the user's schema only."""
    plan = plan_statement(sql, shard_map, literals)
    may_see_internals = plan.prefers_home or not shard_map.schema.sequences.isdisjoint(plan.tables)
    if plan.kind <= kinds.DECLARE and may_see_internals:
        plan.replacement = hide_internals(plan.replacement or sql, shard_map.schema) or plan.replacement
    return plan


def _plan_wrapper(plan: StatementPlan, node: pg.Node, analysis: Analysis, schema: Schema) -> None:
    """Account for the statement around the query."""
    kind = kind_of(node)
    if kind == "declare_cursor_stmt":
        plan.kind, plan.name = kinds.DECLARE, node.declare_cursor_stmt.portalname
        if node.declare_cursor_stmt.options & _WITH_HOLD:
            plan.pin, plan.cannot_prepare = kinds.PINNED_WHILE_HELD, True
    elif kind in ("prepare_stmt", "execute_stmt") or node.explain_stmt.query.HasField("execute_stmt"):
        plan.pin, plan.needs_home = kinds.PINNED, True
        plan.writes = kind != "prepare_stmt"
    elif kind == "call_stmt":
        plan.writes = True
        plan.needs_home = names(node.call_stmt.funccall.funcname)[-1] not in schema.keyed_routines
    elif node.copy_stmt.filename and any(use.table.key for use in analysis.uses):
        raise unsupported("COPY of a sharded table cannot use a server's files or programs", "Use STDIN, STDOUT or psql's \\copy.")
    elif node.copy_stmt.is_from:
        if not analysis.uses:
            raise unsupported("system catalogs are read-only through the router", DIRECT)
        plan.kind = kinds.QUERY if node.copy_stmt.filename else kinds.COPY_IN
        target = analysis.uses[0]
        plan.writes = target.written = True
        if target.table.columns:
            target.table = schema.tables[target.node.relname]  # a read would not have used every copy


def _plan_use(plan: StatementPlan, use: TableUse, node: pg.Node, schema: Schema) -> None:
    """Account for one use of a table."""
    name = use.node.relname
    plan.unknown |= name not in schema.tables and name not in schema.relations
    if use.written and not (node.HasField("update_stmt") or node.HasField("delete_stmt")):
        plan.draws |= use.table.has_sequence or not use.table.columns
        plan.drawn_for.append(name)
    apply_definition(plan, use, schema)
    if not use.table.key:
        plan.needs_home |= use.written or not use.table.reference
        if use.table.reference and use.written:
            plan.writes_references = True
        if use.written or not use.table.reference:
            apply_usage(plan, schema.usage(relations=[name]), schema, f'"{name}"', runs=use.written)
        return
    plan.inserts |= use.written and use.node == node.insert_stmt.relation
    if use.written:
        follow_settings(plan, schema.usage(relations=[name]))
    if use.keys is not None:
        plan.keys += use.keys
    else:
        plan.all_buckets = True
        plan.key_hint = f"Give {name}.{use.table.key} as a literal or parameter."
    if use.written and kind_of(node) == "merge_stmt":
        raise unsupported("MERGE into a sharded table is not supported", "Use INSERT ... ON CONFLICT, or UPDATE.")
