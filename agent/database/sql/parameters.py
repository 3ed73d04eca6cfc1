"""Turns a cross-shard statement's compared values into parameters, so that the router and the servers can reuse their plans.

Planning costs a server far more than running such a statement, because it opens every bucket.
"""

from typing import Final

from postgast import pg_query_pb2 as pg

from agent.database.sql import literals
from agent.database.sql.analysis import Analysis
from agent.database.sql.hashing import INTEGER
from agent.database.sql.plan import Arguments
from agent.database.sql.syntax import kind_of, names

_COMPARISONS: Final = ("=", "<>", "<", ">", "<=", ">=", "BETWEEN")
_PARAMETERS_MAX: Final = 1000
_INT8: Final = 20
_INT4: Final = 23
_NUMERIC: Final = 1700


def replaceable_literals(node: pg.Node, analysis: Analysis) -> list[int]:
    """The extracted literals that WHERE compares with a column, or that SET assigns. A parameter gets the same type there."""
    if kind_of(node) not in ("select_stmt", "update_stmt", "delete_stmt") or analysis.parameters:
        return []
    values = [target.res_target.val for target in node.update_stmt.target_list]
    tests = [getattr(node, kind_of(node)).where_clause]
    while tests:
        test = tests.pop()
        tests += test.bool_expr.args
        if test.a_expr.lexpr.HasField("column_ref") and names(test.a_expr.name)[-1] in _COMPARISONS:
            values += test.a_expr.rexpr.list.items or [test.a_expr.rexpr]
    indexes = set()
    for value in values:
        cast = value.type_cast
        is_suffix = cast.location > cast.arg.a_const.location and not cast.type_name.typmods
        source = analysis.literal(cast.arg if is_suffix else value, INTEGER)
        if source is not None and source.index >= 0:
            indexes.add(source.index)
    return sorted(indexes)[:_PARAMETERS_MAX]


def _integer_type(digits: bytes) -> int:
    """The OID of the type that PostgreSQL gives an integer literal."""
    if len(digits) > 19 or int(digits) >= 2**63:
        return _NUMERIC
    return _INT8 if int(digits) >= 2**31 else _INT4


def with_parameters(sql: bytes, indexes: list[int]) -> tuple[bytes, Arguments]:
    """Replace the extracted literals at these indexes with parameters."""
    values: list[bytes | None] = []
    offsets: list[int] = []
    literals.extract(sql, values, offsets)
    parameters = Arguments()
    types, pieces = [], []
    copied = 0
    for number, index in enumerate(indexes, 1):
        start = offsets[index]
        value = values[index] or b""
        parameters.values.append(value)
        pieces += [sql[copied:start], b" $%d " % number]
        if sql[start : start + 1].isdigit():
            copied = start + len(value)
            types.append(_integer_type(value))
        else:
            has_escapes = sql[start : start + 1] != b"'"
            quote = start + 1 if has_escapes else start
            copied = literals.string_end(sql, quote, has_escapes)
            types.append(0)
    parameters.types = tuple(types)
    text = b"".join([*pieces, sql[copied:]])
    return literals.without_comments(text + b"\0", 0, len(text))[:-1], parameters
