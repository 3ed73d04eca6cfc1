"""Classifies a statement and builds its plan. Statements and functions are refused unless they are known to be safe."""

import re
from typing import Final

from postgast import pg_query_pb2 as pg

from agent.core.sql import plan as kinds
from agent.core.sql.analysis import Analysis, Literals
from agent.core.sql.errors import UNDEFINED_FUNCTION, USE_MIGRATE, SqlError, unsupported
from agent.core.sql.plan import Plan
from agent.core.sql.rewrite import copy_as_query, with_generated_key
from agent.core.sql.shard_map import ShardMap
from agent.core.sql.syntax import deparse, expression, kind_of, names, parse

DATA_STATEMENTS: Final = ("select_stmt", "insert_stmt", "update_stmt", "delete_stmt", "merge_stmt")
_DIRECT: Final = "Connect to a shard directly."
_TRANSACTION_CONTROL: Final = {
    pg.TRANS_STMT_BEGIN: (kinds.BEGIN, "BEGIN"),
    pg.TRANS_STMT_START: (kinds.BEGIN, "START TRANSACTION"),
    pg.TRANS_STMT_COMMIT: (kinds.COMMIT, "COMMIT"),
    pg.TRANS_STMT_ROLLBACK: (kinds.ROLLBACK, "ROLLBACK"),
    pg.TRANS_STMT_SAVEPOINT: (kinds.SAVEPOINT, "SAVEPOINT"),
    pg.TRANS_STMT_RELEASE: (kinds.RELEASE, "RELEASE"),
    pg.TRANS_STMT_ROLLBACK_TO: (kinds.ROLLBACK_TO, "ROLLBACK"),
}
_STATEMENT_HINTS: Final = {
    **dict.fromkeys(("prepare_stmt", "execute_stmt"), "Use your driver's prepared statements."),
    **dict.fromkeys(("listen_stmt", "vacuum_stmt", "reindex_stmt", "check_point_stmt", "transaction_stmt", "discard_stmt"), _DIRECT),
    **dict.fromkeys(("do_stmt", "call_stmt"), "The router cannot see which rows it uses. Send its statements one by one."),
    "lock_stmt": "Lock rows with SELECT ... FOR UPDATE.",
    "explain_stmt": "EXPLAIN a SELECT, INSERT, UPDATE or DELETE.",
}
REFUSED_FUNCTIONS: Final = {
    r"pg_(try_)?advisory_(un)?lock(_shared)?": "Sessions share server connections. Use pg_advisory_xact_lock.",
    r"currval|lastval": "Sessions share server connections. Use INSERT ... RETURNING.",
    r"setval": "Sequences are interleaved so that ids are unique across shards.",
    r"set_config": "Use SET or SET LOCAL.",
    r"(query|table|schema|database)_to_xml.*|ts_stat|ts_rewrite|dblink.*|crosstab.*|connectby": "It would read only one shard.",
    r"lo_.*|loread|lowrite|setseed|pg_(cancel|terminate)_backend": _DIRECT,
}
_HOME_FUNCTIONS: Final = re.compile(r"pg_(try_)?advisory_xact_lock(_shared)?|pg_notify")
_FIXED_SETTINGS: Final = {
    "client_encoding": ("utf8", "unicode", "sqlascii"),
    "standard_conforming_strings": ("on", "true", "1"),
    "session_replication_role": ("origin",),
}


def check_setting(name: str, value: str) -> None:
    """Refuse settings under which the server would read a statement differently from the router."""
    allowed = _FIXED_SETTINGS.get(name)
    if allowed is not None and re.sub("[^a-z0-9]", "", value.lower()) not in allowed:
        raise unsupported(f'{name} "{value}" is not supported', f"Use {allowed[0]}.")


def plan_statement(sql: bytes, shard_map: ShardMap, literals: Literals | None = None) -> Plan:
    tree = parse(sql)
    if not tree.stmts:
        return Plan(kinds.EMPTY)
    if len(tree.stmts) > 1:
        raise SqlError("42601", "cannot insert multiple commands into a prepared statement")
    node = tree.stmts[0].stmt
    kind = kind_of(node)
    if kind in (*DATA_STATEMENTS, "copy_stmt", "declare_cursor_stmt") or kind_of(node.explain_stmt.query) in DATA_STATEMENTS:
        return _plan_data(tree, shard_map, literals)
    plan = _plan_utility(node)
    if plan is None:
        raise unsupported("this statement is not supported through the shard router", _STATEMENT_HINTS.get(kind, USE_MIGRATE))
    return plan


def _plan_utility(node: pg.Node) -> Plan | None:
    match kind_of(node):
        case "transaction_stmt" if node.transaction_stmt.kind in _TRANSACTION_CONTROL:
            kind, tag = _TRANSACTION_CONTROL[node.transaction_stmt.kind]
            plan = Plan(kind, node.transaction_stmt.savepoint_name, tag)
            plan.chain = node.transaction_stmt.chain
            plan.plain = tag == "BEGIN" and not node.transaction_stmt.options
            plan.plain |= kind in (kinds.COMMIT, kinds.ROLLBACK) and not plan.chain
            return plan
        case "variable_set_stmt":
            return _plan_set(node.variable_set_stmt)
        case "variable_show_stmt":
            return Plan(kinds.QUERY)
        case "notify_stmt":
            plan = Plan(kinds.QUERY)
            plan.writes = plan.needs_home = True
            return plan
        case "fetch_stmt":
            return Plan(kinds.FETCH, node.fetch_stmt.portalname)
        case "close_portal_stmt":
            name = node.close_portal_stmt.portalname
            return Plan(kinds.FETCH, name, "CLOSE CURSOR") if name else Plan(kinds.BROADCAST, "", "CLOSE CURSOR ALL")
        case "constraints_set_stmt":
            return Plan(kinds.BROADCAST, "", "SET CONSTRAINTS")
        case "unlisten_stmt":
            return Plan(kinds.BROADCAST, "", "UNLISTEN")
        case "deallocate_stmt":
            return Plan(kinds.DEALLOCATE, node.deallocate_stmt.name, "DEALLOCATE ALL" if node.deallocate_stmt.isall else "DEALLOCATE")
        case "discard_stmt" if node.discard_stmt.target == pg.DISCARD_ALL:
            return Plan(kinds.DISCARD, "", "DISCARD ALL")
    return None


def _plan_set(node: pg.VariableSetStmt) -> Plan:
    name = node.name.lower()
    if name == "transaction snapshot":
        raise unsupported("shards have no common snapshot", _DIRECT)
    if node.kind == pg.VAR_SET_CURRENT:
        raise unsupported("SET ... FROM CURRENT is not supported", "Give the value.")
    if name == "session characteristics":
        name = " ".join(sorted({f"default_{option.def_elem.defname}" for option in node.args}))
    resets = node.kind in (pg.VAR_RESET, pg.VAR_RESET_ALL)
    plan = Plan(kinds.RESET if resets or node.kind == pg.VAR_SET_DEFAULT else kinds.SET, name, "RESET" if resets else "SET")
    if node.kind == pg.VAR_SET_VALUE:
        plan.value = node.args[0].a_const.sval.sval or str(node.args[0].a_const.ival.ival)
        check_setting(name, plan.value)
    plan.local = node.is_local or name in ("transaction", "transaction_isolation", "transaction_read_only", "transaction_deferrable")
    return plan


def _plan_data(tree: pg.ParseResult, shard_map: ShardMap, literals: Literals | None) -> Plan:
    node = tree.stmts[0].stmt
    analysis = Analysis(node, shard_map.schema, literals)
    plan = Plan(kinds.QUERY)
    plan.writes = analysis.writes
    plan.prefers_home = analysis.reads_catalog
    if kind_of(node) == "declare_cursor_stmt":
        binary, with_hold = 0x01, 0x20
        if node.declare_cursor_stmt.options & (binary | with_hold):
            raise unsupported("BINARY and WITH HOLD cursors are not supported", "Use a plain cursor inside a transaction.")
        plan.kind, plan.name = kinds.DECLARE, node.declare_cursor_stmt.portalname
    if node.copy_stmt.filename:
        raise unsupported("COPY cannot use a server's files or programs", "Use STDIN, STDOUT or psql's \\copy.")
    if node.copy_stmt.is_from:
        if not analysis.uses:
            raise unsupported("system catalogs are read-only through the router", _DIRECT)
        plan.kind = kinds.COPY_IN
        plan.writes = analysis.uses[0].written = True
    _check_calls(plan, analysis, tree, shard_map)
    for use in analysis.uses:
        if use.table.reference:
            if use.written:
                raise unsupported(f'writing to the reference table "{use.node.relname}" would change every shard', USE_MIGRATE)
        elif not use.table.key:
            plan.needs_home = True
        elif use.keys is not None:
            plan.keys += use.keys
        elif use.written and use.node == node.insert_stmt.relation and with_generated_key(node.insert_stmt, use.table, shard_map):
            plan.generates_key = True
            plan.replacement = deparse(tree)
        else:
            plan.all_buckets = True
            plan.key_hint = f"Give {use.node.relname}.{use.table.key} as a literal or parameter."
    if plan.writes and not any(use.table.key for use in analysis.uses):
        plan.needs_home = True  # row locks on reference tables must meet on one shard
    if plan.kind == kinds.QUERY and plan.all_buckets and node.copy_stmt.HasField("relation"):
        copy_as_query(node.copy_stmt, analysis.uses[0].table)
        plan.replacement = deparse(tree)
    return plan


def _check_calls(plan: Plan, analysis: Analysis, tree: pg.ParseResult, shard_map: ShardMap) -> None:
    changed = False
    for call in analysis.calls:
        name = names(call.funcname)[-1]
        if name not in shard_map.schema.functions:
            raise SqlError(UNDEFINED_FUNCTION, f"function {name} does not exist", "Create functions with `pilotfish database migrate`.")
        if name == "set_config" and call.args and call.args[0].a_const.sval.sval == "jit":
            # asyncpg toggles it around type introspection. Make it local, so that other sessions are not affected.
            call.args[-1].CopyFrom(expression("true"))
            changed = True
            continue
        for pattern, hint in REFUSED_FUNCTIONS.items():
            if re.fullmatch(pattern, name):
                raise unsupported(f"{name}() is not supported through the shard router", hint)
        if _HOME_FUNCTIONS.fullmatch(name):
            plan.writes = plan.needs_home = True
        elif name == "nextval" and not any(use.table.key and use.written for use in analysis.uses):
            plan.writes |= bool(analysis.uses)
            plan.needs_home = plan.needs_primary = True
        elif name == "pg_advisory_unlock_all":
            # Driver pools call it on release. The real function would release the fence lock.
            del call.funcname[:-1]
            call.funcname.insert(0, pg.Node(string=pg.String(sval="pilotfish")))
            changed = True
    if changed:
        plan.replacement = deparse(tree)
