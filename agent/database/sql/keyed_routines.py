"""Proves that a trigger or function uses the sharded rows of only one key, so that it is right on that key's shard.

A trigger's key is that of its row, in NEW or OLD. A function's is one of its arguments, by which the router then routes the call.

The shards' guards (`guards.sql`) let the proven routines through, and PostgreSQL's checks of foreign keys. The router repeats the proof at
every schema change, and discards cached plans before generated SQL runs, so that it cannot call those routines unseen. An SQL function that
PostgreSQL inlines has no frame on the stack, but it is always called by name and has no generated SQL, so the router refuses it.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec
import postgast
from msgspec import Struct
from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis
from agent.database.sql.calls import Call, Procedure
from agent.database.sql.errors import SqlError
from agent.database.sql.hashing import INTEGER, KEY_TYPES, TEXT, UUID
from agent.database.sql.reference_locks import reference_locks
from agent.database.sql.routine_body import Name, RoutineBody, read_body
from agent.database.sql.shard_map import KeyedRoutine, Schema, Table
from agent.database.sql.syntax import find, names, parse

_KEY_PARAMETER: Final = 1000
"""Stands for the key in an analysis. No function has that many parameters."""
_VARIABLE_TYPES: Final = {INTEGER: "bigint|integer|int[248]?|smallint", TEXT: "text|varchar|character varying", UUID: "uuid"}
"""A variable of these types holds a key unchanged."""


class _Source(Struct, frozen=True):
    """A result of pilotfish.routine_sources."""

    body: str
    parameters: list[tuple[str, str]]
    """Names and types."""
    is_trigger: bool
    row_triggers_on: list[str]
    """A name is empty for a statement-level trigger."""


class _Candidate(NamedTuple):
    """A value that may be the routine's key, and the ways to write it."""

    routine: KeyedRoutine
    spellings: list[Name]
    copies: tuple[Name, ...] = ()
    """The variables that get no other value."""


def find_keyed_routines(schema: Schema, home: str) -> Procedure[dict[str, KeyedRoutine]]:
    """Of the routines that mention sharded tables, those that stay within one key."""
    mentioning = [name for name, usage in schema.routines.items() if schema.sharded_among(usage.relations)]
    if not mentioning:
        return {}
    document = yield Call(home, t"SELECT pilotfish.routine_sources({msgspec.json.encode(mentioning).decode()})")
    return prove_routines(document, schema)


def prove_routines(document: bytes | None, schema: Schema) -> dict[str, KeyedRoutine]:
    """`document` is a result of pilotfish.routine_sources."""
    sources = msgspec.json.decode(document or b"{}", type=dict[str, _Source])
    proofs = {name: _prove(name, source, schema) for name, source in sources.items()}
    return {name: keyed for name, keyed in proofs.items() if keyed is not None}


def _prove(name: str, source: _Source, schema: Schema) -> KeyedRoutine | None:
    if "dynamic" in schema.routines[name].traits:
        return None
    try:
        body = read_body(source.body)
        if schema.sharded_among(body.other_names):
            return None
        candidates = _trigger_keys(source, body, schema) if source.is_trigger else _arguments(name, source)
        for candidate in candidates:
            if _is_assigned(candidate, body):
                continue
            if all(_is_restricted(sql, candidate, schema) for sql in body.statements):
                return candidate.routine
    except SqlError, postgast.PgQueryError:
        pass
    return None


def _trigger_keys(source: _Source, body: RoutineBody, schema: Schema) -> Iterator[_Candidate]:
    """The key of the trigger's row, if all its tables are sharded by the same column."""
    tables = [schema.tables.get(name, Table({})) for name in source.row_triggers_on]
    if all(table.key for table in tables):
        keys = {(table.key, table.family) for table in tables}
        if len(keys) == 1:
            [(key, family)] = keys
            yield _Candidate(KeyedRoutine(family), [("new", key), ("old", key)], _copies_of_key(key, family, body))


def _copies_of_key(key: str, family: str, body: RoutineBody) -> tuple[Name, ...]:
    """The variables that a trigger declares, and sets only to its row's key."""
    spellings = [f'"{key}"', key] if key == key.lower() else [f'"{key}"']
    column = f"(?:{'|'.join(map(re.escape, spellings))})"
    of_row = rf"(?:new|old) \. {column}"
    value = rf"(?::=|=|default) (?:{of_row}|coalesce \( {of_row} , {of_row} \))"
    declaration = re.compile(rf"(?:constant )?(?:{_VARIABLE_TYPES[family]})(?: not null)?(?: {value})?")
    assignment = re.compile(value)
    qualified = {name[-1] for name in body.assigned if len(name) > 1}
    copies = []
    for name, rests in body.assigned.items():
        if len(name) > 1 or name[0] in qualified or name[0].startswith("tg_"):
            continue
        others = [rest for rest in rests if rest is None or not declaration.fullmatch(rest)]
        is_declared = len(others) < len(rests)
        if is_declared and all(assignment.fullmatch(rest or "") for rest in others):
            copies.append(name)
    return tuple(copies)


def _arguments(routine: str, source: _Source) -> Iterator[_Candidate]:
    for position, (name, type_name) in enumerate(source.parameters):
        if type_name in KEY_TYPES:
            keyed = KeyedRoutine(KEY_TYPES[type_name], position, name)
            yield _Candidate(keyed, [(f"${position + 1}",), (name,), (routine, name)])


def _is_assigned(candidate: _Candidate, body: RoutineBody) -> bool:
    """Whether the body may change the key, the record that has it, or what its name means. A block's label can qualify a name."""
    for spelling in candidate.spellings:
        for target in body.assigned:
            if spelling in (target, target[1:]) or spelling[:1] == target[-1:]:
                return True
    return False


def _is_restricted(sql: str, candidate: _Candidate, schema: Schema) -> bool:
    """Whether a statement needs only the sharded rows of the candidate's key, and writes no other table."""
    statement = parse(sql.encode()).stmts[0].stmt
    hiding = _names_in_scope(statement, schema)
    spellings = [*candidate.spellings, *candidate.copies]
    for node in find(statement, pg.Node):
        spelling = (f"${node.param_ref.number}",) if node.HasField("param_ref") else tuple(names(node.column_ref.fields))
        if spelling in spellings and spelling[0] and spelling[0] not in hiding:
            node.param_ref.number = _KEY_PARAMETER
    for node in find(statement, pg.Node):  # coalesce(NEW.key, OLD.key)
        if {argument.param_ref.number for argument in node.coalesce_expr.args} == {_KEY_PARAMETER}:
            node.param_ref.number = _KEY_PARAMETER
    analysis = Analysis(statement, schema)
    if reference_locks(statement, analysis, schema):
        return False
    for use in analysis.uses:
        if use.table.reference and not use.written:
            continue
        if not use.keys or use.table.family != candidate.routine.family:
            return False
        if any(key.index != _KEY_PARAMETER - 1 or key.is_array for key in use.keys):
            return False
    return True


def _names_in_scope(statement: pg.Node, schema: Schema) -> set[str]:
    """The tables, aliases and columns that could hide a variable of the same name."""
    found: set[str] = set()
    for relation in find(statement, pg.RangeVar):
        found.add(relation.relname)
        found.update(schema.tables.get(relation.relname, Table({})).columns)
    for alias in find(statement, pg.Alias):
        found.update([alias.aliasname, *names(alias.colnames)])
    for query in find(statement, pg.CommonTableExpr):
        found.update(names(query.aliascolnames))
    found.update(column.colname for column in find(statement, pg.ColumnDef))
    found.update(column.name for column in find(statement, pg.JsonTableColumn))
    found.update(column.colname for column in find(statement, pg.RangeTableFuncCol))
    for item in find(statement, pg.RangeFunction):
        if any(re.match("jsonb?_(each|array_elements)", names(call.funcname)[-1]) for call in find(item, pg.FuncCall)):
            found.update(("key", "value"))
    found.update(target.name for target in find(statement, pg.ResTarget))
    return found
