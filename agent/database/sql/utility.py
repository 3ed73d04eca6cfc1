"""Plans the statements that name no rows: transaction control, settings, cursors, schema changes and maintenance."""

import re
from typing import Final

from postgast import pg_query_pb2 as pg

from agent.database.sql import plan as kinds
from agent.database.sql.errors import unsupported
from agent.database.sql.plan import StatementPlan
from agent.database.sql.shard_map import Schema
from agent.database.sql.syntax import find, kind_of

DIRECT: Final = "Connect to a shard directly."
_TRANSACTION_CONTROL: Final = {
    pg.TRANS_STMT_BEGIN: (kinds.BEGIN, "BEGIN"),
    pg.TRANS_STMT_START: (kinds.BEGIN, "START TRANSACTION"),
    pg.TRANS_STMT_COMMIT: (kinds.COMMIT, "COMMIT"),
    pg.TRANS_STMT_ROLLBACK: (kinds.ROLLBACK, "ROLLBACK"),
    pg.TRANS_STMT_SAVEPOINT: (kinds.SAVEPOINT, "SAVEPOINT"),
    pg.TRANS_STMT_RELEASE: (kinds.RELEASE, "RELEASE"),
    pg.TRANS_STMT_ROLLBACK_TO: (kinds.ROLLBACK_TO, "ROLLBACK"),
}
_FIXED_SETTINGS: Final = {
    "client_encoding": ("utf8", "unicode", "sqlascii"),
    "standard_conforming_strings": ("on", "true", "1"),
}
_MAINTENANCE: Final = ("vacuum_stmt", "reindex_stmt", "cluster_stmt", "check_point_stmt")
_ONE_SERVER: Final = (
    *("createdb_stmt", "dropdb_stmt", "alter_database_stmt", "alter_database_set_stmt", "alter_database_refresh_coll_stmt"),
    *("alter_system_stmt", "create_table_space_stmt", "drop_table_space_stmt", "alter_table_space_options_stmt", "load_stmt"),
    *("create_publication_stmt", "alter_publication_stmt", "create_subscription_stmt", "alter_subscription_stmt", "drop_subscription_stmt"),
)


def check_setting(name: str, value: str) -> None:
    """Refuse settings under which the server would read a statement differently from the router."""
    allowed = _FIXED_SETTINGS.get(name)
    if allowed is not None and re.sub("[^a-z0-9]", "", value.lower()) not in allowed:
        raise unsupported(f'{name} "{value}" is not supported', f"Use {allowed[0]}.")


def home_plan() -> StatementPlan:
    plan = StatementPlan(kinds.QUERY)
    plan.writes = plan.needs_home = plan.cannot_prepare = plan.needs_session = True
    return plan


def plan_utility(node: pg.Node, schema: Schema) -> StatementPlan:
    """Any statement not known to be something else is a schema change."""
    match kind := kind_of(node):
        case "transaction_stmt":
            return _plan_transaction(node.transaction_stmt)
        case "variable_set_stmt":
            return _plan_set(node.variable_set_stmt)
        case "variable_show_stmt":
            return StatementPlan(kinds.QUERY)
        case "notify_stmt" | "refresh_mat_view_stmt":
            return home_plan()
        case "fetch_stmt":
            return StatementPlan(kinds.FETCH, node.fetch_stmt.portalname)
        case "close_portal_stmt":
            name = node.close_portal_stmt.portalname
            plan = StatementPlan(kinds.FETCH, name, "CLOSE CURSOR") if name else StatementPlan(kinds.BROADCAST, "", "CLOSE CURSOR ALL")
            plan.may_unpin = True
            return plan
        case "constraints_set_stmt":
            return StatementPlan(kinds.BROADCAST, "", "SET CONSTRAINTS")
        case "listen_stmt":
            return StatementPlan(kinds.LISTEN, node.listen_stmt.conditionname, "LISTEN")
        case "unlisten_stmt":
            return StatementPlan(kinds.UNLISTEN, node.unlisten_stmt.conditionname, "UNLISTEN")
        case "deallocate_stmt":
            tag = "DEALLOCATE ALL" if node.deallocate_stmt.isall else "DEALLOCATE"
            return StatementPlan(kinds.DEALLOCATE, node.deallocate_stmt.name, tag)
        case "discard_stmt":
            return StatementPlan(kinds.DISCARD, "", "DISCARD ALL") if node.discard_stmt.target == pg.DISCARD_ALL else home_plan()
        case "lock_stmt":
            return StatementPlan(kinds.LOCK, "", "LOCK TABLE") if _names_distributed(node, schema) else home_plan()
        case "truncate_stmt" if not _names_distributed(node, schema):
            return home_plan()
    if kind in _MAINTENANCE:
        return StatementPlan(kinds.MAINTENANCE)
    if kind in _ONE_SERVER or (kind == "drop_stmt" and node.drop_stmt.remove_type == pg.OBJECT_PUBLICATION):
        if schema.distributed and kind not in ("createdb_stmt", "dropdb_stmt"):
            raise unsupported("this statement would configure only one shard", "Run it on each shard directly.")
        return home_plan()
    return StatementPlan(kinds.SCHEMA_CHANGE)


def _names_distributed(node: pg.Node, schema: Schema) -> bool:
    public = [table for table in find(node, pg.RangeVar) if table.schemaname in ("", "public")]
    return any(table.relname in schema.distributed for table in public)


def _plan_transaction(node: pg.TransactionStmt) -> StatementPlan:
    if node.kind not in _TRANSACTION_CONTROL:
        raise unsupported("clients cannot prepare transactions through the shard router", DIRECT)
    kind, tag = _TRANSACTION_CONTROL[node.kind]
    plan = StatementPlan(kind, node.savepoint_name, tag)
    plan.chain = node.chain
    plan.plain = tag == "BEGIN" and not node.options
    plan.plain |= kind in (kinds.COMMIT, kinds.ROLLBACK) and not plan.chain
    return plan


def _plan_set(node: pg.VariableSetStmt) -> StatementPlan:
    name = node.name.lower()
    if name == "transaction snapshot":
        raise unsupported("shards have no common snapshot", "Run pg_dump without --jobs.")
    if node.kind == pg.VAR_SET_CURRENT:
        raise unsupported("SET ... FROM CURRENT is not supported", "Give the value.")
    if name == "session characteristics":
        name = " ".join(sorted({f"default_{option.def_elem.defname}" for option in node.args}))
    resets = node.kind in (pg.VAR_RESET, pg.VAR_RESET_ALL)
    restores_default = resets or node.kind == pg.VAR_SET_DEFAULT
    tag = "RESET" if resets else "SET"
    plan = StatementPlan(kinds.RESET if restores_default else kinds.SET, name, tag)
    if node.kind == pg.VAR_SET_VALUE:
        plan.value = node.args[0].a_const.sval.sval or str(node.args[0].a_const.ival.ival)
        check_setting(name, plan.value)
    plan.local = node.is_local or name in ("transaction", "transaction_isolation", "transaction_read_only", "transaction_deferrable")
    return plan
