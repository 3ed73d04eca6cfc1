"""Finds the tables that a statement uses, and proves which shard keys it can touch.

A use of a table is *bound* to a set of keys if removing its other rows cannot change the result. Equality with a bound key column
binds another use. Anything not understood stays unbound, which makes a read cross-shard and a write an error.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from google.protobuf.message import Message
from postgast import pg_query_pb2 as pg

from agent.core.sql.errors import LIMIT_EXCEEDED, UNDEFINED_TABLE, SqlError, unsupported
from agent.core.sql.hashing import INTEGER, KEY_TYPES
from agent.core.sql.plan import KeySource
from agent.core.sql.shard_map import Schema, Table
from agent.core.sql.syntax import children, kind_of, names

USES_MAX: Final = 200
_PROOF_STEPS_MAX: Final = 100_000
Literals = Mapping[int, tuple[int, bytes | None]]
"""Byte offset to the index and value of an extracted literal."""


@dataclass(eq=False, slots=True)
class TableUse:
    node: pg.RangeVar
    table: Table
    written: bool = False
    keys: list[KeySource] | None = None


@dataclass(slots=True)
class Scope:
    """The names that a FROM clause defines. `outer` is set only where it is certain that no other name hides it."""

    aliases: dict[str, TableUse | None] = field(default_factory=dict)
    key_columns: dict[str, TableUse] = field(default_factory=dict)
    outer: "Scope | None" = None

    def merged(self, other: "Scope") -> "Scope":
        if len(self.aliases) > USES_MAX:
            raise _too_many_tables()
        return Scope(self.aliases | other.aliases, self.key_columns | other.key_columns)

    def resolve(self, node: pg.Node) -> TableUse | None:
        """The table whose key column `node` is."""
        match names(node.column_ref.fields):
            case [column]:
                return self.key_columns.get(column)
            case [alias, column] if alias in self.aliases:
                use = self.aliases[alias]
                return use if use is not None and column == use.table.key else None
            case ["public", alias, column] if (use := self.aliases.get(alias)) and not use.node.HasField("alias"):
                return use if column == use.table.key else None
            case [_, _] if self.outer is not None and "" not in self.aliases:
                return self.outer.resolve(node)
        return None


def _too_many_tables() -> SqlError:
    return SqlError(LIMIT_EXCEEDED, f"the statement uses more than {USES_MAX} tables", "Split it.")


class Analysis:
    def __init__(self, statement: pg.Node, schema: Schema, literals: Literals | None = None) -> None:
        self.uses: list[TableUse] = []
        self.calls: list[pg.FuncCall] = []
        self.writes = False
        self.reads_catalog = False
        self._schema = schema
        self._literals = literals or {}
        self._conditions: list[tuple[TableUse, pg.Node, Scope]] = []
        self._equalities: list[tuple[TableUse, TableUse]] = []
        self._steps = 0
        self._visit(statement, None, frozenset())
        while self._bind():
            pass

    def _visit(self, node: Message, scope: Scope | None, ctes: frozenset[str]) -> None:
        if isinstance(node, pg.SelectStmt):
            self._select(node, scope, ctes)
        elif isinstance(node, pg.InsertStmt):
            self._insert(node, ctes)
        elif isinstance(node, pg.UpdateStmt | pg.DeleteStmt | pg.MergeStmt):
            self._modify(node, ctes)
        elif isinstance(node, pg.RangeVar):
            self._table(node, ctes)
        elif isinstance(node, pg.LockingClause):
            self.writes = True
        elif isinstance(node, pg.IntoClause):
            raise unsupported("creating a table from a query is not supported", "Create it with `pilotfish database migrate`.")
        elif not isinstance(node, pg.A_Const | pg.ColumnRef | pg.TypeName):
            if isinstance(node, pg.FuncCall):
                self.calls.append(node)
            self._visit_all(children(node), scope, ctes)

    def _visit_all(self, nodes: Iterable[Message], scope: Scope | None, ctes: frozenset[str]) -> None:
        for node in nodes:
            self._visit(node, scope, ctes)

    def _with(self, clause: pg.WithClause, ctes: frozenset[str]) -> frozenset[str]:
        if len(clause.ctes) > USES_MAX:
            raise _too_many_tables()
        if clause.recursive:
            ctes |= {node.common_table_expr.ctename for node in clause.ctes}
        for node in clause.ctes:
            self._visit(node.common_table_expr.ctequery, None, ctes)
            ctes |= {node.common_table_expr.ctename}
        return ctes

    def _table(self, node: pg.RangeVar, ctes: frozenset[str] = frozenset(), written: bool = False) -> Scope:
        alias = node.alias.aliasname or node.relname
        opaque = Scope({alias: None})
        if not node.schemaname and node.relname in ctes:
            return opaque
        table = self._schema.tables.get(node.relname) if node.schemaname in ("", "public") else None
        if table is None:
            if node.schemaname in ("pg_catalog", "information_schema") or (not node.schemaname and node.relname.startswith("pg_")):
                if written:
                    raise unsupported("system catalogs are read-only through the router", "Connect to the shard directly.")
                self.reads_catalog = True
                return opaque
            hint = "The router knows the tables that `pilotfish database migrate` created in the schema public."
            raise SqlError(UNDEFINED_TABLE, f'relation "{node.relname}" does not exist', hint)
        if table.key and not node.inh:
            raise unsupported("ONLY is not supported on a sharded table", "Remove ONLY.")
        if len(self.uses) == USES_MAX:
            raise _too_many_tables()
        self.uses.append(use := TableUse(node, table, written))
        self.writes |= written
        return Scope({alias: use}, {table.key: use}) if table.key and not node.alias.colnames else opaque

    def _from_item(self, node: pg.Node, preceding: Scope, ctes: frozenset[str]) -> Scope:
        match kind_of(node):
            case "range_var":
                return self._table(node.range_var, ctes)
            case "join_expr":
                return self._join(node.join_expr, preceding, ctes)
            case "range_subselect":
                self._visit(node.range_subselect.subquery, preceding if node.range_subselect.lateral else None, ctes)
                return Scope({node.range_subselect.alias.aliasname: None})
        self._visit(node, None, ctes)
        return Scope({"": None})  # an unknown name

    def _join(self, join: pg.JoinExpr, preceding: Scope, ctes: frozenset[str]) -> Scope:
        left = self._from_item(join.larg, preceding, ctes)
        right = self._from_item(join.rarg, preceding.merged(left), ctes)
        both = left.merged(right)
        self._visit(join.quals, both, ctes)
        # An outer join keeps the rows of its preserved side, whatever the condition.
        filtered = {pg.JOIN_INNER: [(right, left), (left, right)], pg.JOIN_LEFT: [(right, left)], pg.JOIN_RIGHT: [(left, right)]}
        sides = filtered.get(join.jointype, [])
        using = names(join.using_clause)
        for side, other in sides:
            self._filter(side, join.quals, both)
            shared = side.key_columns.keys() & other.key_columns.keys() & set(using)
            self._equalities += [(side.key_columns[column], other.key_columns[column]) for column in shared]
        if join.HasField("alias") or join.HasField("join_using_alias"):
            return Scope({"": None})
        columns = {column: use for column, use in both.key_columns.items() if column not in using}
        if sides:
            columns |= sides[0][1].key_columns
        return Scope(both.aliases, {} if join.is_natural else columns)

    def _filter(self, tables: Scope, condition: pg.Node, scope: Scope) -> None:
        self._conditions += [(use, condition, scope) for use in tables.aliases.values() if use is not None]

    def _from(self, items: Iterable[pg.Node], scope: Scope, ctes: frozenset[str]) -> Scope:
        for item in items:
            scope = scope.merged(self._from_item(item, scope, ctes))
        return scope

    def _select(self, node: pg.SelectStmt, outer: Scope | None, ctes: frozenset[str]) -> Scope:
        ctes = self._with(node.with_clause, ctes)
        scope = self._from(node.from_clause, Scope(), ctes)
        scope.outer = outer
        self._filter(scope, node.where_clause, scope)
        self._visit_all(children(node, ("with_clause", "from_clause")), scope, ctes)
        return scope

    def _modify(self, node: pg.UpdateStmt | pg.DeleteStmt | pg.MergeStmt, ctes: frozenset[str]) -> None:
        ctes = self._with(node.with_clause, ctes)
        target = self._table(node.relation, written=True)
        scope = None
        if isinstance(node, pg.UpdateStmt):
            _forbid_key_change(self.uses[-1].table, node.target_list, upsert=False)
        if not isinstance(node, pg.MergeStmt):
            scope = self._from(node.from_clause if isinstance(node, pg.UpdateStmt) else node.using_clause, target, ctes)
            self._filter(scope, node.where_clause, scope)
        self._visit_all(children(node, ("with_clause", "relation", "from_clause", "using_clause")), scope, ctes)

    def _insert(self, node: pg.InsertStmt, ctes: frozenset[str]) -> None:
        ctes = self._with(node.with_clause, ctes)
        self._table(node.relation, written=True)
        use, source = self.uses[-1], node.select_stmt.select_stmt
        _forbid_key_change(use.table, node.on_conflict_clause.target_list, upsert=True)
        scope = self._select(source, None, ctes)
        self._visit_all(children(node, ("with_clause", "relation", "select_stmt")), None, ctes)
        columns = [column.res_target.name for column in node.cols] or list(use.table.columns)
        if use.table.key not in columns or node.override == pg.OVERRIDING_USER_VALUE:
            return
        values = _output_column(source, columns.index(use.table.key))
        if len(values) == 1:
            if (other := scope.resolve(values[0])) is not None:
                self._equalities.append((use, other))
            elif len(source.from_clause) == 1:
                # ORMs batch inserts as SELECT p0::bigint FROM (VALUES ...) AS batch (p0).
                batch = source.from_clause[0].range_subselect
                column = names(_without_casts(values[0], use.table.family).column_ref.fields)
                if len(column) == 1 and column[0] in (batch_columns := names(batch.alias.colnames)):
                    values = _output_column(batch.subquery.select_stmt, batch_columns.index(column[0]))
        use.keys = _union(self._value(value, use, Scope()) for value in values)

    def _bind(self) -> bool:
        """Bind more uses, and return whether there were any."""
        before = [use.keys for use in self.uses]
        for use, condition, scope in self._conditions:
            use.keys = use.keys or self._implied_keys(condition, use, scope)
        for use, other in self._equalities:
            if use.table.family == other.table.family:
                use.keys = use.keys or other.keys
        return before != [use.keys for use in self.uses]

    def _implied_keys(self, condition: pg.Node, use: TableUse, scope: Scope) -> list[KeySource] | None:
        """The values that the key of `use` can have if the condition is true."""
        self._steps += 1
        if self._steps > _PROOF_STEPS_MAX:
            return None
        branches = (self._implied_keys(branch, use, scope) for branch in condition.bool_expr.args)
        if condition.bool_expr.boolop == pg.AND_EXPR:
            return min(filter(None, branches), key=len, default=None)
        if condition.bool_expr.boolop == pg.OR_EXPR:
            return _union(branches)
        test = condition.a_expr
        if names(test.name) != ["="]:
            return None
        values: Iterable[pg.Node] = ()
        if scope.resolve(test.lexpr) is use:
            if test.kind == pg.AEXPR_OP:
                values = [test.rexpr]
            elif test.kind == pg.AEXPR_IN:
                values = test.rexpr.list.items
            elif test.kind == pg.AEXPR_OP_ANY:
                values = test.rexpr.a_array_expr.elements
        elif test.kind == pg.AEXPR_OP and scope.resolve(test.rexpr) is use:
            values = [test.lexpr]
        return _union(self._value(value, use, scope) for value in values)

    def _value(self, node: pg.Node, use: TableUse, scope: Scope) -> list[KeySource] | None:
        family = use.table.family
        if (other := scope.resolve(node)) is not None:
            return other.keys if other.table.family == family else None
        node = _without_casts(node, family)
        if node.param_ref.number > 0:
            return [KeySource(family, node.param_ref.number - 1)]
        constant = node.a_const
        if constant.isnull:
            return [KeySource(family, -1)]
        if constant.HasField("sval"):
            value = constant.sval.sval.encode()
        elif family == INTEGER and (constant.HasField("ival") or constant.HasField("fval")):
            value = (constant.fval.fval or str(constant.ival.ival)).encode()
        else:
            return None
        index, extracted = self._literals.get(constant.location, (-1, None))
        return [KeySource(family, index) if extracted == value else KeySource(family, -1, value)]


def _union(alternatives: Iterable[list[KeySource] | None]) -> list[KeySource] | None:
    keys: dict[KeySource, None] = {}
    for alternative in alternatives:
        if alternative is None:
            return None
        keys.update(dict.fromkeys(alternative))
    return list(keys) or None


def _without_casts(node: pg.Node, family: str) -> pg.Node:
    """Strip the casts that cannot change a key's value."""
    while kind_of(node) == "type_cast":
        target = node.type_cast.type_name
        *schema, name = names(target.names)
        if KEY_TYPES.get(name) != family or schema not in ([], ["pg_catalog"]) or target.typmods or target.array_bounds:
            break
        node = node.type_cast.arg
    return node


def _output_column(query: pg.SelectStmt, position: int) -> list[pg.Node]:
    """The expressions at a position of VALUES or a select list; empty if a star makes the position uncertain."""
    rows = [list(row.list.items) for row in query.values_lists] or [[target.res_target.val for target in query.target_list]]
    for row in rows:
        if len(row) <= position or any("" in names([*node.column_ref.fields, *node.a_indirection.indirection]) for node in row[:position]):
            return []
    return [row[position] for row in rows]


def _forbid_key_change(table: Table, assignments: Iterable[pg.Node], upsert: bool) -> None:
    for node in assignments:
        if node.res_target.name == table.key and not (upsert and names(node.res_target.val.column_ref.fields) == ["excluded", table.key]):
            raise unsupported(f'cannot update the shard key "{table.key}"', "Insert the row with its new key, then delete the old row.")
