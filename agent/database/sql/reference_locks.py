"""Plans the row locks that a query takes on reference tables while it runs on another shard than the home shard.

Locks on different copies would not conflict, so they must all meet on the home shard. One query lists the reference rows that the
statement is about to lock, and the router locks those on the home shard first.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis
from agent.database.sql.errors import unsupported
from agent.database.sql.quoting import identifier, identifiers, joined, literals, render, verbatim
from agent.database.sql.scatter import calls_unstable
from agent.database.sql.shard_map import Schema
from agent.database.sql.syntax import expression, find, parse, statement_sql

_STRENGTHS: Final = {
    pg.LCS_FORKEYSHARE: "FOR KEY SHARE",
    pg.LCS_FORSHARE: "FOR SHARE",
    pg.LCS_FORNOKEYUPDATE: "FOR NO KEY UPDATE",
    pg.LCS_FORUPDATE: "FOR UPDATE",
}


@dataclass(slots=True)
class ReferenceLock:
    table: str
    alias: str
    primary_key: tuple[str, ...]
    clause: str

    def sql(self, keys: Sequence[Sequence[bytes]]) -> bytes:
        """The statement that locks the rows with these primary keys."""
        columns = identifiers(self.primary_key)
        tuples = [literals(value.decode() for value in key) for key in keys]
        rows = joined(t"({values:q})" for values in tuples)
        query = t'SELECT FROM "public".{self.table:i} WHERE ({columns:q}) IN ({rows:q}) ORDER BY {columns:q} {verbatim(self.clause):q}'
        return render(query).encode()


def reference_locks(node: pg.Node, analysis: Analysis, schema: Schema) -> list[ReferenceLock]:
    """The statement's locks on reference tables. Refuses those whose rows the router cannot list beforehand."""
    root = _query_of(node)
    locks = []
    for query, scope in analysis.selects:
        for clause in (item.locking_clause for item in query.locking_clause):
            for table in _locked_tables(query, clause):
                use = next((use for use in analysis.uses if use.node == table and use.table.reference), None)
                if use is None:
                    continue
                is_listable = query == root and scope.aliases.get(use.alias) is use and not calls_unstable(query, schema)
                if not (is_listable and use.table.primary_key) or clause.wait_policy == pg.LockWaitSkip:
                    hint = f"Lock only the sharded table (FOR UPDATE OF), or lock {table.relname} in a statement of its own."
                    raise unsupported(f'this query cannot lock rows of the reference table "{table.relname}"', hint)
                waiting = " NOWAIT" if clause.wait_policy == pg.LockWaitError else ""
                locks.append(ReferenceLock(table.relname, use.alias, use.table.primary_key, _STRENGTHS[clause.strength] + waiting))
    return locks


def _query_of(node: pg.Node) -> pg.SelectStmt:
    for wrapper in ("declare_cursor_stmt", "explain_stmt"):
        if node.HasField(wrapper):
            return _query_of(getattr(node, wrapper).query)
    return node.select_stmt


def _locked_tables(query: pg.SelectStmt, clause: pg.LockingClause) -> Iterator[pg.RangeVar]:
    """A lock on a subquery in FROM also applies to the tables inside it."""
    named = {item.range_var.relname for item in clause.locked_rels}
    pending = list(query.from_clause)
    while pending:
        item = pending.pop(0)
        if item.HasField("join_expr"):
            pending += [item.join_expr.larg, item.join_expr.rarg]
            continue
        alias = item.range_subselect.alias.aliasname or item.range_var.alias.aliasname or item.range_var.relname
        if not named or alias in named:
            yield from find(item, pg.RangeVar)


def plan_listing(sql: bytes, schema: Schema) -> tuple[bytes, list[ReferenceLock]]:
    """The query without its locks, and the locks. The query's last columns are their primary keys, in that order."""
    node = parse(sql).stmts[0].stmt
    locks = reference_locks(node, Analysis(node, schema), schema)
    query = _query_of(node)
    query.ClearField("locking_clause")
    columns = [identifier(lock.alias, column) for lock in locks for column in lock.primary_key]
    for number, column in enumerate(columns):
        target = pg.ResTarget(name=f"pilotfish_key_{number}", val=expression(f"{column}::pg_catalog.text"))
        query.target_list.append(pg.Node(res_target=target))
    return statement_sql(pg.Node(select_stmt=query)), locks
