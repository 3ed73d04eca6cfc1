"""Finds the tables that a statement uses, and proves which shard keys it can touch.

A use of a table is *bound* to a set of keys if removing its other rows cannot change the result. Equality with a bound key column
binds another use. A subquery that divides by a table's key is a *derived* use, and binding it binds that table too.
Anything not understood stays unbound, which makes the statement use every shard.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from google.protobuf.message import Message
from msgspec.structs import replace
from postgast import pg_query_pb2 as pg

from agent.database.sql.division import subquery_divides
from agent.database.sql.errors import LIMIT_EXCEEDED, UNDEFINED_TABLE, SqlError, unsupported
from agent.database.sql.hashing import INTEGER, KEY_TYPES, TEXT
from agent.database.sql.plan import KeySource
from agent.database.sql.shard_map import INTERNAL_SCHEMAS, Schema, Table
from agent.database.sql.syntax import children, find, is_star, kind_of, names, output_column

USES_MAX: Final = 200
_SYSTEM_COLUMNS: Final = ("ctid", "xmin", "xmax", "cmin", "cmax", "tableoid")
_PROOF_STEPS_MAX: Final = 100_000
_HIDDEN_KEY: Final = "\0"
"""The key column of a subquery that does not return it."""
Literals = Mapping[int, tuple[int, bytes | None]]
"""Byte offset to the index and value of an extracted literal."""


@dataclass(eq=False, slots=True)
class TableUse:
    node: pg.RangeVar
    table: Table
    written: bool = False
    keys: list[KeySource] | None = None
    nullable: bool = False
    """An outer join can replace its rows with NULLs."""
    conditions: list[tuple[pg.Node, Scope]] = field(default_factory=list)
    """The WHERE and ON conditions that filter its rows."""
    origin: Subquery | None = None
    """For a derived use whose query divides by its key."""

    @property
    def alias(self) -> str:
        return str(self.node.alias.aliasname or self.node.relname)


class SystemColumn(NamedTuple):
    name: str
    node: pg.ColumnRef
    use: TableUse
    """A table that it may belong to."""


class Subquery(NamedTuple):
    """A WITH query or FROM item whose rows each have a shard key."""

    table: Table
    """Its columns."""
    source: TableUse
    """The use that the key comes from."""
    dividing_query: pg.SelectStmt | None = None
    """The query, if it divides by that key and is used once."""


Ctes = Mapping[str, Subquery | None]
"""The WITH queries in scope."""


@dataclass(slots=True)
class Scope:
    """The names that a FROM clause defines. `outer` is set only where it is certain that no other name hides it."""

    aliases: dict[str, TableUse | None] = field(default_factory=dict)
    key_columns: dict[str, TableUse] = field(default_factory=dict)
    outer: Scope | None = None

    def merged(self, other: Scope) -> Scope:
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
                return use if use is not None and column and column == use.table.key else None
            case ["public", alias, column] if (use := self.aliases.get(alias)) and not use.node.HasField("alias"):
                return use if column and column == use.table.key else None
            case [_, _] if self.outer is not None and "" not in self.aliases:
                return self.outer.resolve(node)
        return None

    def column(self, node: pg.Node) -> tuple[TableUse, str] | None:
        """The table and column that a qualified name refers to."""
        match names(node.column_ref.fields):
            case [alias, column] if alias in self.aliases:
                use = self.aliases[alias]
                return None if use is None else (use, column)
            case [_, _] if self.outer is not None and "" not in self.aliases:
                return self.outer.column(node)
        return None


def _too_many_tables() -> SqlError:
    return SqlError(LIMIT_EXCEEDED, f"the statement uses more than {USES_MAX} tables", "Split it.")


def _nullable_sides(join: pg.JoinExpr, left: Scope, right: Scope) -> list[Scope]:
    """The sides that an outer join fills with NULL where it finds no match."""
    if join.jointype == pg.JOIN_INNER:
        return []
    if join.jointype == pg.JOIN_LEFT:
        return [right]
    if join.jointype == pg.JOIN_RIGHT:
        return [left]
    return [left, right]


class Analysis:
    """The tables that one statement uses, and the shard keys to which each use is bound.

    The constructor works in two passes. `_visit` walks the syntax tree, and records each `TableUse` with the conditions that filter it and
    the equalities between key columns. `_bind` then derives keys from those, and repeats until nothing changes. `colocated` runs the second
    pass again from an assumed key, to find the uses that follow it to one shard.
    """

    def __init__(self, statement: pg.Node, schema: Schema, literals: Literals | None = None) -> None:
        self.uses: list[TableUse] = []
        self.calls: list[pg.FuncCall] = []
        self.writes = False
        self.writes_inside_with = False
        self.locks_rows = False
        self.catalogs: list[pg.RangeVar] = []
        self.merges_columns = False
        """It has a NATURAL join or USING."""
        self.selects: list[tuple[pg.SelectStmt, Scope]] = []
        self.parameters: list[int] = []
        self.system_columns: list[SystemColumn] = []
        self._call_scopes: list[Scope | None] = []
        self._top: list[TableUse] = []
        self._derived: list[TableUse] = []
        """Uses of WITH queries and subqueries, which pass keys on."""
        self._root = getattr(statement, kind_of(statement))
        self._uses_constants = True
        self._schema = schema
        self._literals = literals or {}
        self._equalities: list[tuple[TableUse, TableUse]] = []
        self._carried: list[tuple[TableUse, TableUse]] = []
        self._steps = 0
        self._table_names: Counter[str] | None = None
        self._visit(statement, None, {})
        self._bind_all()

    def view_uses(self) -> list[TableUse]:
        """The uses of views that read sharded tables."""
        public = [use for use in self.uses if use.node.schemaname in ("", "public")]
        return [use for use in public if use.node.relname in self._schema.views]

    def uses_sharded_rows(self) -> bool:
        return any(use.table.key for use in self.uses) or bool(self.view_uses())

    def bind_to_any_shard(self, use: TableUse) -> None:
        """For an INSERT that will generate a key on whichever shard runs it."""
        use.keys = [KeySource(use.table.family, -1)]
        self._bind_all()

    def _bind_all(self) -> None:
        while self._bind():
            pass

    def _anchors_among(self, uses: Iterable[TableUse | None]) -> list[TableUse]:
        """The uses in a FROM clause that divide by a key, and that have a row in each of the clause's rows."""
        keyed = [use for use in uses if use is not None and use.table.key and not use.nullable]
        return [use for use in keyed if use.origin is not None or use not in self._derived]

    def colocated(self) -> tuple[TableUse | None, list[TableUse]]:
        """A table or subquery of which every result row has exactly one row, and the uses that need only rows with that row's key."""
        sharded = [use for use in self.uses if use.table.key] + self._derived
        bound = [use.keys for use in sharded]
        best: tuple[TableUse | None, list[TableUse]] = None, []
        self._uses_constants = False
        for anchor in self._anchors_among(self._top):
            for use in sharded:
                use.keys = [KeySource(use.table.family, -1)] if use is anchor else None
            self._bind_all()
            if len(found := [use for use in self.uses if use.keys]) > len(best[1]):
                best = anchor, found
        self._uses_constants = True
        for use, keys in zip(sharded, bound, strict=True):
            use.keys = keys
        return best

    def literal(self, node: pg.Node, family: str, is_array: bool = False) -> KeySource | None:
        """Where to find the value of a parameter or constant."""
        if node.param_ref.number > 0:
            return KeySource(family, node.param_ref.number - 1, None, is_array)
        constant = node.a_const
        if constant.isnull:
            return KeySource(family, -1)
        if constant.HasField("sval"):
            value = constant.sval.sval.encode()
        elif family == INTEGER and (constant.HasField("ival") or constant.HasField("fval")):
            value = (constant.fval.fval or str(constant.ival.ival)).encode()
        else:
            return None
        index, extracted = self._literals.get(constant.location, (-1, None))
        return KeySource(family, index, None, is_array) if extracted == value else KeySource(family, -1, value, is_array)

    def key_value(self, node: pg.Node, family: str) -> KeySource | None:
        """Like `literal`, but also behind casts that cannot change a key."""
        return self.literal(without_key_casts(node, family), family)

    def is_key_column(self, argument: pg.Node, call: pg.FuncCall, family: str) -> bool:
        """Whether a call's argument is the shard key of a table's row."""
        scope = next(scope for found, scope in zip(self.calls, self._call_scopes, strict=True) if found is call)
        use = None if scope is None else scope.resolve(argument)
        return use is not None and use in self.uses and not use.nullable and use.table.family == family

    def returned_rows_with_key_of(self, target: TableUse, written: TableUse) -> TableUse | None:
        """The use of a WITH query through which an INSERT into `target` gets the keys of the rows of `written`."""
        for returned, source in self._carried:
            if source is written and (target, returned) in self._equalities and target.table.family == written.table.family:
                return returned
        return None

    def _visit(self, node: Message, scope: Scope | None, ctes: Ctes) -> None:
        if isinstance(node, pg.SelectStmt):
            self._select(node, scope, ctes)
        elif isinstance(node, pg.InsertStmt):
            self._insert(node, ctes)
        elif isinstance(node, pg.UpdateStmt | pg.DeleteStmt | pg.MergeStmt):
            self._modify(node, ctes)
        elif isinstance(node, pg.RangeVar):
            self._table(node, ctes)
        elif isinstance(node, pg.LockingClause):
            self.writes = self.locks_rows = True
        elif isinstance(node, pg.ParamRef):
            self.parameters.append(node.number)
        elif isinstance(node, pg.ColumnRef):
            if node.fields[-1].string.sval in _SYSTEM_COLUMNS:
                self._system_column(node, scope)
        elif not isinstance(node, pg.A_Const | pg.TypeName | pg.IntoClause):
            if isinstance(node, pg.FuncCall):
                self.calls.append(node)
                self._call_scopes.append(scope)
            self._visit_all(children(node), scope, ctes)

    def _system_column(self, node: pg.ColumnRef, scope: Scope | None) -> None:
        *qualifier, name = names(node.fields)
        visible = {} if scope is None else scope.aliases
        nearest = [use for alias, use in visible.items() if qualifier[-1:] in ([], [alias]) and use in self.uses]
        for use in nearest or [use for use in self.uses if qualifier[-1:] in ([], [use.alias])]:
            assert use is not None
            self.system_columns.append(SystemColumn(name, node, use))
            if use.table.reference and not use.written:  # each copy has its own values, and writes see the home shard's
                use.table = replace(use.table, reference=False)

    def _visit_all(self, nodes: Iterable[Message], scope: Scope | None, ctes: Ctes) -> None:
        for node in nodes:
            self._visit(node, scope, ctes)

    def _with(self, clause: pg.WithClause, ctes: Ctes) -> Ctes:
        if len(clause.ctes) > USES_MAX:
            raise _too_many_tables()
        if clause.recursive:
            ctes = {**ctes, **{node.common_table_expr.ctename: None for node in clause.ctes}}
        for cte in (node.common_table_expr for node in clause.ctes):
            query = getattr(cte.ctequery, kind_of(cte.ctequery))
            if isinstance(query, pg.SelectStmt):
                scope, outputs = self._select(query, None, ctes), query.target_list
            else:
                scope = self._insert(query, ctes) if isinstance(query, pg.InsertStmt) else self._modify(query, ctes)
                outputs, self.writes_inside_with = query.returning_clause.exprs, True
            subquery = None
            if isinstance(query, pg.SelectStmt) and not clause.recursive and self._is_used_once(cte.ctename):
                subquery = self._dividing_subquery(query, scope)
            subquery = subquery or _returned_key(outputs, scope)
            ctes = {**ctes, cte.ctename: None if cte.aliascolnames else subquery}
        return ctes

    def _is_used_once(self, name: str) -> bool:
        if self._table_names is None:
            self._table_names = Counter(table.relname for table in find(self._root, pg.RangeVar))
        return self._table_names[name] == 1

    def _dividing_subquery(self, query: pg.SelectStmt, scope: Scope) -> Subquery | None:
        anchors = self._anchors_among(scope.aliases.values())
        sources = [use for use in anchors if subquery_divides(query, (use.alias, use.table.key), self._schema)]
        returned = _returned_key(query.target_list, scope)
        if returned is not None and returned.source in sources:
            return returned._replace(dividing_query=query)
        if returned is not None or not sources:
            return None
        source = sources[0]
        columns = _output_types(query.target_list, scope) | {_HIDDEN_KEY: source.table.columns[source.table.key]}
        return Subquery(Table(columns, _HIDDEN_KEY), source, query)

    def _derived_use(self, node: pg.RangeVar, subquery: Subquery | None) -> Scope:
        """The names that a WITH query or subquery defines in a FROM clause."""
        alias = node.alias.aliasname or node.relname
        if subquery is None or node.alias.colnames or len(self._derived) == USES_MAX:
            return Scope({alias: None})
        use = TableUse(node, subquery.table)
        self._derived.append(use)
        self._carried.append((use, subquery.source))
        if subquery.dividing_query is not None:
            use.origin = subquery
            self._equalities.append((subquery.source, use))
        return Scope({alias: use}, {use.table.key: use})

    def _table(self, node: pg.RangeVar, ctes: Ctes | None = None, written: bool = False) -> Scope:
        alias = node.alias.aliasname or node.relname
        opaque = Scope({alias: None})
        if not node.schemaname and ctes and node.relname in ctes:
            return self._derived_use(node, ctes[node.relname])
        table = self._schema.tables.get(node.relname) if node.schemaname in ("", "public") else None
        if table is None:
            implicit = not node.schemaname and node.relname.startswith("pg_") and node.relname not in self._schema.relations
            if node.schemaname in ("pg_catalog", "information_schema") or implicit:
                if written:
                    raise unsupported("system catalogs are read-only through the router", "Connect to the shard directly.")
                self.catalogs.append(node)
                return opaque
            if node.schemaname in INTERNAL_SCHEMAS:
                raise SqlError(UNDEFINED_TABLE, f'relation "{node.schemaname}.{node.relname}" does not exist', "The schema is internal.")
            table = Table({})
        if table.reference and not written and self._schema.policy_needs_home(node.relname):
            table = replace(table, reference=False)
        if table.key and not node.inh:
            raise unsupported("ONLY is not supported on a sharded table", "Remove ONLY.")
        if len(self.uses) == USES_MAX:
            raise _too_many_tables()
        use = TableUse(node, table, written)
        self.uses.append(use)
        self.writes |= written
        if node.alias.colnames:
            return opaque
        key_columns = {table.key: use} if table.key else {}
        return Scope({alias: use}, key_columns)

    def _from_item(self, node: pg.Node, preceding: Scope, ctes: Ctes) -> Scope:
        match kind_of(node):
            case "range_var":
                return self._table(node.range_var, ctes)
            case "join_expr":
                return self._join(node.join_expr, preceding, ctes)
            case "range_subselect":
                item = node.range_subselect
                query = item.subquery.select_stmt
                scope = self._select(query, preceding if item.lateral else None, ctes)
                subquery = self._dividing_subquery(query, scope) if item.alias.aliasname else None
                return self._derived_use(pg.RangeVar(alias=item.alias), subquery)
        self._visit(node, preceding if node.HasField("range_function") else None, ctes)  # a function is always lateral
        return Scope({"": None})  # an unknown name

    def _join(self, join: pg.JoinExpr, preceding: Scope, ctes: Ctes) -> Scope:
        left = self._from_item(join.larg, preceding, ctes)
        right = self._from_item(join.rarg, preceding.merged(left), ctes)
        both = left.merged(right)
        self._visit(join.quals, both, ctes)
        # An outer join keeps the rows of its preserved side, whatever the condition.
        filtered = {pg.JOIN_INNER: [(right, left), (left, right)], pg.JOIN_LEFT: [(right, left)], pg.JOIN_RIGHT: [(left, right)]}
        sides = filtered.get(join.jointype, [])
        using = names(join.using_clause)
        self.merges_columns |= bool(using) or join.is_natural
        for side in _nullable_sides(join, left, right):
            for use in filter(None, side.aliases.values()):
                use.nullable = True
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
        for use in filter(None, tables.aliases.values()):
            use.conditions.append((condition, scope))

    def _from(self, items: Iterable[pg.Node], scope: Scope, ctes: Ctes) -> Scope:
        for item in items:
            scope = scope.merged(self._from_item(item, scope, ctes))
        return scope

    def _select(self, node: pg.SelectStmt, outer: Scope | None, ctes: Ctes) -> Scope:
        ctes = self._with(node.with_clause, ctes)
        scope = self._from(node.from_clause, Scope(), ctes)
        scope.outer = outer
        self.selects.append((node, scope))
        if node is self._root:
            self._top = list(filter(None, scope.aliases.values()))
        self._filter(scope, node.where_clause, scope)
        self._visit_all(children(node, ("with_clause", "from_clause")), scope, ctes)
        return scope

    def _modify(self, node: pg.UpdateStmt | pg.DeleteStmt | pg.MergeStmt, ctes: Ctes) -> Scope:
        ctes = self._with(node.with_clause, ctes)
        target = self._table(node.relation, written=True)
        scope = None
        if node is self._root:
            self._top = list(filter(None, target.aliases.values()))
        if not isinstance(node, pg.MergeStmt):
            scope = self._from(node.from_clause if isinstance(node, pg.UpdateStmt) else node.using_clause, target, ctes)
            self._filter(scope, node.where_clause, scope)
        self._visit_all(children(node, ("with_clause", "relation", "from_clause", "using_clause")), scope, ctes)
        return scope or Scope()

    def _insert(self, node: pg.InsertStmt, ctes: Ctes) -> Scope:
        ctes = self._with(node.with_clause, ctes)
        target = self._table(node.relation, written=True)
        use, source = self.uses[-1], node.select_stmt.select_stmt
        scope = self._select(source, None, ctes)
        self._visit_all(children(node, ("with_clause", "relation", "select_stmt")), None, ctes)
        columns = [column.res_target.name for column in node.cols] or list(use.table.columns)
        if use.table.key and use.table.key in columns and node.override != pg.OVERRIDING_USER_VALUE:
            self._bind_inserted(use, source, scope, columns.index(use.table.key))
        return target

    def _bind_inserted(self, use: TableUse, source: pg.SelectStmt, scope: Scope, position: int) -> None:
        values, length = output_column(source, position), use.table.key_length
        other = _starred(source.target_list, scope)
        if other is not None and list(other.table.columns)[position : position + 1] != [other.table.key]:
            return
        if other is not None or len(values) == 1:
            if (other := other or scope.resolve(values[0])) is not None:
                if not length or 0 < other.table.key_length <= length:
                    self._equalities.append((use, other))
                return
            if len(source.from_clause) == 1:
                # ORMs batch inserts as SELECT p0::bigint FROM (VALUES ...) AS batch (p0).
                batch = source.from_clause[0].range_subselect
                column = names(without_key_casts(values[0], use.table.family).column_ref.fields)
                if len(column) == 1 and column[0] in (batch_columns := names(batch.alias.colnames)):
                    values = output_column(batch.subquery.select_stmt, batch_columns.index(column[0]))
        use.keys = _union(self._value(value, use.table.family, Scope()) for value in values)
        for key in use.keys or ():
            key.length = length
            key.is_inserted = True

    def _bind(self) -> bool:
        """Bind more uses, and return whether there were any."""
        uses = self.uses + self._derived
        before = [use.keys for use in uses]
        for use in uses:
            for condition, scope in use.conditions if use.table.key else ():
                use.keys = use.keys or self._implied_keys(condition, use, scope)
        for use, other in self._equalities + (self._carried if self._uses_constants else []):
            if use.table.family == other.table.family:
                use.keys = use.keys or other.keys
        return before != [use.keys for use in uses]

    def _implied_keys(self, condition: pg.Node, use: TableUse, scope: Scope, column: str = "") -> list[KeySource] | None:
        """The values that the key of `use`, or another column of it, can have if the condition is true."""
        self._steps += 1
        if self._steps > _PROOF_STEPS_MAX:
            return None
        branches = (self._implied_keys(branch, use, scope, column) for branch in condition.bool_expr.args)
        if condition.bool_expr.boolop == pg.AND_EXPR:
            return min(filter(None, branches), key=len, default=None)
        if condition.bool_expr.boolop == pg.OR_EXPR:
            return _union(branches)
        test = condition.a_expr
        if names(test.name) != ["="]:
            return None
        family = KEY_TYPES[use.table.columns[column]] if column else use.table.family

        def is_subject(node: pg.Node) -> bool:
            return scope.column(node) == (use, column) if column else scope.resolve(node) is use

        values: Iterable[pg.Node] = ()
        if is_subject(test.lexpr):
            if test.kind == pg.AEXPR_OP:
                values = [test.rexpr]
            elif test.kind == pg.AEXPR_IN:
                values = test.rexpr.list.items
            elif test.kind == pg.AEXPR_OP_ANY:
                array = without_key_casts(test.rexpr, family, is_array=True)
                values = array.a_array_expr.elements
                if self._uses_constants and (source := self.literal(array, family, is_array=True)) is not None:
                    return [source]
        elif test.kind == pg.AEXPR_OP and is_subject(test.rexpr):
            values = [test.lexpr]
        value_scope = Scope() if column else scope
        return _union(self._value(value, family, value_scope) for value in values)

    def _value(self, node: pg.Node, family: str, scope: Scope) -> list[KeySource] | None:
        if (other := scope.resolve(node)) is not None:
            return other.keys if other.table.family == family else None
        if not self._uses_constants:
            return None
        if (found := scope.column(node)) is not None:
            # A join with a column that a condition fixes, as in users.id = messages.user_id WHERE users.id = 7.
            use, column = found
            if KEY_TYPES.get(use.table.columns.get(column, "")) != family or family == TEXT:  # a collation can equate different texts
                return None
            return next(filter(None, (self._implied_keys(test, use, where, column) for test, where in use.conditions)), None)
        source = self.key_value(node, family)
        return None if source is None else [source]


def _starred(outputs: Sequence[pg.Node], scope: Scope) -> TableUse | None:
    """The sharded table or WITH query whose columns are exactly the outputs, as in SELECT * FROM messages."""
    if len(outputs) != 1 or len(scope.aliases) != 1 or names(outputs[0].res_target.val.column_ref.fields) != [""]:
        return None
    use = next(iter(scope.aliases.values()))
    return use if use is not None and use.table.key not in ("", _HIDDEN_KEY) else None


def _returned_key(outputs: Sequence[pg.Node], scope: Scope) -> Subquery | None:
    """The columns of a query that returns a shard key, and the use that has that key."""
    if (use := _starred(outputs, scope)) is not None:
        return Subquery(Table(use.table.columns, use.table.key, key_length=use.table.key_length), use)
    if any(is_star(output.res_target.val) for output in outputs):
        return None
    columns = _output_types(outputs, scope)
    for output, name in zip(outputs, columns, strict=True):
        use = scope.resolve(output.res_target.val)
        if use is not None and not name.startswith(_HIDDEN_KEY):
            columns[name] = use.table.columns[use.table.key]
            return Subquery(Table(columns, name, key_length=use.table.key_length), use)
    return None


def _output_types(outputs: Sequence[pg.Node], scope: Scope) -> dict[str, str]:
    """One entry per output. A plain column has its type, and an output whose name is unknown or repeated gets one that matches nothing."""
    columns: dict[str, str] = {}
    for position, target in enumerate(output.res_target for output in outputs):
        *qualifier, column = names(target.val.column_ref.fields) or [""]
        name = target.name or column
        aliases = qualifier[-1:] or list(scope.aliases)
        use = scope.aliases.get(aliases[0]) if len(aliases) == 1 else None
        unique_name = name if name and name not in columns else f"{_HIDDEN_KEY}{position}"
        columns[unique_name] = use.table.columns.get(column, "") if use is not None else ""
    return columns


def _union(alternatives: Iterable[list[KeySource] | None]) -> list[KeySource] | None:
    keys: dict[KeySource, None] = {}
    for alternative in alternatives:
        if alternative is None:
            return None
        keys.update(dict.fromkeys(alternative))
    return list(keys) or None


def without_key_casts(node: pg.Node, family: str, is_array: bool = False) -> pg.Node:
    """Strip the casts that cannot change a key's value."""
    while kind_of(node) == "type_cast":
        target = node.type_cast.type_name
        *schema, name = names(target.names)
        is_builtin = schema in ([], ["pg_catalog"])
        keeps_shape = not target.typmods and bool(target.array_bounds) == is_array
        if KEY_TYPES.get(name) != family or not is_builtin or not keeps_shape:
            break
        node = node.type_cast.arg
    return node
