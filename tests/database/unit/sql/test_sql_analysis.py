"""Which shard keys the planner proves for each table of a statement. A wrong proof would lose rows without an error."""

import pytest
from msgspec.structs import replace

from agent.database.sql import literals, syntax
from agent.database.sql.analysis import Analysis
from agent.database.sql.errors import SqlError
from agent.database.sql.hashing import INTEGER, TEXT
from agent.database.sql.shard_map import Schema, Table, Usage, View

COLUMNS = {"n": "int4", "k": "int8", "f": "float4"}
NAMED = {"name": "varchar", "note": "text"}
TABLES = {
    "t": Table(COLUMNS, "k"),
    "u": Table(COLUMNS, "k"),
    "named": Table(NAMED, "name"),
    "short": Table(NAMED, "name", key_length=1),
    "long": Table(NAMED, "name", key_length=8),
    "ids": Table({"id": "uuid"}, "id"),
    "r": Table({**COLUMNS, "note": "text", "id": "uuid"}, reference=True),
    "plain": Table(COLUMNS),
}
SCHEMA = Schema(tables=TABLES, aggregates=frozenset({"count"}))


def analyse(sql, extracted=None, **schema):
    return Analysis(syntax.parse(sql.encode()).stmts[0].stmt, replace(SCHEMA, **schema), extracted)


def shown(key):
    value = f"${key.index + 1}" if key.index >= 0 else (key.constant or b"NULL").decode()
    return value + "[]" * key.is_array


def keys_in(analysis):
    """The keys of each sharded table, in the statement's order. `?` stands for all."""
    return " ".join(",".join(map(shown, use.keys or ())) or "?" for use in analysis.uses if use.table.key)


@pytest.mark.parametrize(
    ("condition", "keys"),
    [
        ("k = $1", "$1"),
        ("$3 = k", "$3"),
        ("k = NULL", "NULL"),
        ("k = '7'", "7"),
        ("k = 9000000000", "9000000000"),
        ("k = 7::int4::pg_catalog.int8", "7"),
        ("k IN (1, 2) AND k = 3", "3"),
        ("k = ANY(ARRAY[1, 2])", "1,2"),
        ("k = ANY($1::int8[])", "$1[]"),
        ("k = ANY('{1,2}')", "{1,2}[]"),
        ("public.t.k = 7", "7"),
        *[(other, "?") for other in ("k < 7", "k > 7", "NOT k = 7", "k = true", "k = n", "7 = n", "k = ALL($1)", "7 = ANY(k)")],
        *[(other, "?") for other in ("k IS DISTINCT FROM 7", "k IS DISTINCT FROM $1", "7 IS DISTINCT FROM k", "nullif(k, 7)")],
        *[(f"{column} = 7", "?") for column in ("t.f", "t.n", "public.t.f", "public.t.n", "other.t.k", "public.x.k", "x.k")],
        *[(f"k = 7::{kind}", "?") for kind in ("text", "float4", "own.int8", "int8[]")],
        ("k = ANY($1::int8)", "?"),
    ],
)
def test_only_equality_with_the_key_column_binds_a_table(condition, keys):
    assert keys_in(analyse(f"SELECT FROM t WHERE {condition}")) == keys


@pytest.mark.parametrize(
    ("sql", "keys"),
    [
        ("SELECT FROM named WHERE name = 'ann'::text", "ann"),
        ("SELECT FROM named WHERE name = 'ann'::varchar(2)", "?"),
        ("SELECT FROM named WHERE name = '07'::int8", "?"),
        ("SELECT FROM named WHERE name = 7", "?"),
        ("SELECT FROM u t WHERE public.t.k = 7", "?"),
        ("SELECT FROM other.t WHERE k = 7", ""),
        ("WITH t AS (SELECT 1) SELECT FROM public.t WHERE k = 7", "7"),
        ("WITH RECURSIVE t AS (TABLE t) TABLE t", ""),
        # Joins
        ("SELECT FROM t LEFT JOIN u USING (k) WHERE k = 7", "7 7"),
        ("SELECT FROM t RIGHT JOIN u USING (k) WHERE k = 7", "7 7"),
        ("SELECT FROM t FULL JOIN u USING (k) WHERE k = 7", "? ?"),
        ("SELECT FROM t NATURAL FULL JOIN u WHERE k = 7", "? ?"),
        ("SELECT FROM t JOIN r USING (k) WHERE k = 7", "7"),
        ("SELECT FROM (t JOIN r ON true) x (k) WHERE k = 7", "?"),
        ("SELECT FROM t JOIN named ON name = k WHERE k = 7", "7 ?"),
        ("SELECT FROM t JOIN named ON name = k WHERE name = '7'", "? 7"),
        ("SELECT FROM r JOIN named ON name = r.note WHERE r.note = 'ann'", "?"),
        ("SELECT FROM r JOIN ids ON ids.id = r.id WHERE r.id = $1", "$1"),
        ("SELECT FROM r JOIN ids ON ids.id = r.n WHERE r.n = $1", "?"),
        ("SELECT FROM r JOIN t ON t.k = r.id WHERE r.id = $1", "?"),
        ("SELECT FROM r JOIN t ON t.k = r.f WHERE r.f = 7", "?"),
        ("SELECT FROM r JOIN t ON t.k = r.k WHERE r.n = 7 AND r.f = 8", "?"),
        ("UPDATE t SET n = 1 FROM u WHERE t.k = u.k AND u.k = 7", "7 7"),
        ("DELETE FROM t USING u WHERE t.k = u.k AND u.k = 7", "7 7"),
        # Subqueries
        ("SELECT (SELECT FROM t WHERE k = r.n) FROM r WHERE r.n = 7", "7"),
        ("SELECT (SELECT FROM t, unnest(a) r WHERE k = r.n) FROM r WHERE r.n = 7", "?"),
        ("SELECT (SELECT FROM u, unnest(a) t WHERE u.k = t.k) FROM t WHERE k = 7", "7 ?"),
        ("SELECT FROM t, LATERAL (SELECT FROM u WHERE u.k = t.k LIMIT 1) s WHERE t.k = 7", "7 7"),
        ("SELECT FROM t, (SELECT FROM u WHERE u.k = t.k LIMIT 1) s WHERE t.k = 7", "7 ?"),
        ("SELECT FROM t, unnest((SELECT a FROM u WHERE u.k = t.k)) WHERE t.k = 7", "7 7"),
        ("SELECT FROM (SELECT n, k FROM t) s (k, n) WHERE k = 7", "?"),
        ("SELECT FROM (SELECT n AS k, k FROM t) s WHERE s.k = 7", "?"),
        ("SELECT FROM (SELECT 1, 2, k FROM t) s WHERE k = 7", "7"),
        ("SELECT FROM (SELECT *, 1 FROM t) s WHERE k = 7", "?"),
        ("SELECT FROM (SELECT * FROM t, r) s WHERE k = 7", "?"),
        ("SELECT FROM (SELECT 1 FROM t) s WHERE k = 7", "?"),
        ("SELECT FROM (SELECT FROM t) s, (SELECT *) e, (TABLE r) x WHERE k = 7", "?"),
        ("SELECT FROM (SELECT n FROM t) s JOIN u ON u.k = s.n WHERE s.n = 7", "? 7"),
        ("SELECT FROM (SELECT public.t.n FROM r, t) s JOIN u ON u.k = s.n WHERE s.n = 7", "? 7"),
        ("SELECT FROM (SELECT t.n FROM r, t) s JOIN u ON u.k = s.n WHERE s.n = 7", "? 7"),
        ("SELECT FROM (SELECT n FROM t, r) s JOIN u ON u.k = s.n WHERE s.n = 7", "? ?"),
        ("WITH w AS (SELECT u.k FROM t LEFT JOIN u ON u.k = 7) SELECT FROM w JOIN t USING (k)", "? 7 7"),
        # Inserts
        ("INSERT INTO t (k, n) VALUES (1, 2), (3, 4)", "1,3"),
        ("INSERT INTO t (n) VALUES (1)", "?"),
        ("INSERT INTO t DEFAULT VALUES", "?"),
        ("INSERT INTO t OVERRIDING USER VALUE VALUES (1, 2)", "?"),
        ("INSERT INTO t OVERRIDING SYSTEM VALUE VALUES (1, 2)", "2"),
        ("INSERT INTO t SELECT 1, k FROM u WHERE k = 7", "7 7"),
        ("INSERT INTO t (k, n) SELECT * FROM u WHERE k = 7", "? 7"),
        ("INSERT INTO t (n, f, k) SELECT * FROM u WHERE k = 7", "? 7"),
        ("INSERT INTO t SELECT 1, 2 FROM r", "2"),
        ("INSERT INTO t SELECT b, a::int8 FROM (VALUES (1, 2), (3, 4)) v (a, b)", "1,3"),
        ("INSERT INTO t SELECT b, a.b FROM (VALUES (1, 2)) a (a, b)", "?"),
        ("INSERT INTO t SELECT b, a FROM (VALUES (1, 2)) v (a, b), r", "?"),
        ("INSERT INTO named SELECT k FROM t WHERE k = 7", "? 7"),
        ("INSERT INTO t SELECT 1, name FROM named WHERE name = '7'", "? 7"),
    ],
)
def test_keys_pass_only_where_no_row_can_be_lost(sql, keys):
    assert keys_in(analyse(sql)) == keys


@pytest.mark.parametrize(
    ("target", "source", "keys"),
    [("named", "long", "a a"), ("long", "long", "a a"), ("long", "short", "a a"), ("short", "long", "? a"), ("long", "named", "? a")],
)
def test_a_key_that_an_insert_may_cut_does_not_pass(target, source, keys):
    assert keys_in(analyse(f"INSERT INTO {target} SELECT * FROM {source} WHERE name = 'a'")) == keys


def test_an_inserted_key_has_its_columns_length():
    (key,) = analyse("INSERT INTO long VALUES ($1)").uses[0].keys
    assert (key.length, key.is_inserted) == (8, True)


def test_a_generated_key_passes_through_returning():
    analysis = analyse("WITH w AS (INSERT INTO t (n) VALUES (1) RETURNING k) INSERT INTO u SELECT 1, k FROM w")
    analysis.bind_to_any_shard(analysis.uses[0])
    assert keys_in(analysis) == "NULL NULL"


@pytest.mark.parametrize(("value", "keys"), [("7", "$2"), ("-7", "-7")])
def test_a_plan_reads_its_key_from_an_extracted_literal_only_if_that_is_the_whole_value(value, keys):
    sql = f"SELECT 1 FROM t WHERE k = {value}"
    literals.extract(sql.encode(), values := [], offsets := [])
    assert keys_in(analyse(sql, dict(zip(offsets, enumerate(values), strict=True)))) == keys


@pytest.mark.parametrize(
    ("tables", "anchor", "colocated"),
    [
        ("t JOIN u USING (k)", "t", "t u"),
        ("t LEFT JOIN u USING (k)", "t", "t u"),
        ("t RIGHT JOIN u USING (k)", "u", "t u"),
        ("t FULL JOIN u USING (k)", None, ""),
        ("named, t JOIN u USING (k), ids", "t", "t u"),
        ("t, u WHERE u.k = 7", "t", "t"),
        ("t, u WHERE u.k = ANY($1)", "t", "t"),
        ("(SELECT 1 FROM t, u) s", "s", "t"),
    ],
)
def test_tables_are_colocated_only_through_their_keys(tables, anchor, colocated):
    analysis = analyse(f"SELECT FROM {tables}")
    before = keys_in(analysis)
    found, uses = analysis.colocated()
    assert (found and found.alias, [use.alias for use in uses]) == (anchor, colocated.split())
    assert keys_in(analysis) == before


@pytest.mark.parametrize(
    ("sql", "family", "is_key"),
    [
        ("SELECT (SELECT other(1)), f(k) FROM t", INTEGER, True),
        ("SELECT f(k) FROM t", TEXT, False),
        ("SELECT f(name) FROM named", INTEGER, False),
        ("SELECT f(n) FROM t", INTEGER, False),
        ("SELECT f(t.k) FROM r LEFT JOIN t ON true", INTEGER, False),
        ("SELECT f(k) FROM (TABLE t) s", INTEGER, False),
        ("CALL f(k)", INTEGER, False),
    ],
)
def test_whether_a_functions_argument_is_a_rows_key(sql, family, is_key):
    analysis = analyse(sql)
    call = analysis.calls[-1]
    assert analysis.is_key_column(call.args[0], call, family) == is_key


@pytest.mark.parametrize(
    ("deleted", "insert", "keeps_key"),
    [
        ("t", "u SELECT n, k", True),
        ("t", "u SELECT k, n", False),
        ("t", "named SELECT k", False),
        ("named", "u SELECT 1, name", False),
    ],
)
def test_whether_returned_rows_are_inserted_under_their_own_keys(deleted, insert, keeps_key):
    analysis = analyse(f"WITH w AS (DELETE FROM {deleted} RETURNING *) INSERT INTO {insert} FROM w")
    written, target = analysis.uses
    assert (analysis.returned_rows_with_key_of(target, written) is not None) == keeps_key


@pytest.mark.parametrize(
    ("sql", "tables"),
    [
        ("SELECT xmin FROM t, u", "t u"),
        ("SELECT u.xmin FROM t, u", "u"),
        ("SELECT (SELECT xmin FROM u) FROM t", "u"),
        ("SELECT (SELECT xmin FROM (TABLE u) s) FROM t", "t u"),
        ("SELECT (SELECT t.xmin FROM u) FROM t", "t"),
        ("SELECT (SELECT public.t.xmin FROM u) FROM t", "t"),
        ("SELECT (SELECT public.t.xmin FROM t) FROM u t", "t"),
        ("INSERT INTO t VALUES (1, 1) RETURNING xmin", "t"),
    ],
)
def test_a_system_column_belongs_to_the_nearest_table(sql, tables):
    assert [column.use.node.relname for column in analyse(sql).system_columns] == tables.split()


@pytest.mark.parametrize(
    ("sql", "in_policy", "uses_copies"),
    [
        ("TABLE r", "r", True),
        ("TABLE r", "plain", False),
        ("SELECT xmin FROM r", "r", False),
        ("DELETE FROM r RETURNING xmin", "plain", True),
    ],
)
def test_a_reference_table_is_read_at_home_if_its_copies_could_differ(sql, in_policy, uses_copies):
    (use,) = analyse(sql, policies={"r": Usage(frozenset({in_policy}))}).uses
    assert use.table.reference == uses_copies


@pytest.mark.parametrize(("table", "is_sharded"), [("t", True), ("v", True), ("other.v", False), ("r", False)])
def test_a_view_of_sharded_tables_uses_sharded_rows(table, is_sharded):
    assert analyse(f"TABLE {table}", views={"v": View("TABLE t")}).uses_sharded_rows() == is_sharded


@pytest.mark.parametrize(("table", "is_catalog"), [("pg_class", True), ("pg_own", False), ("other.pg_class", False)])
def test_a_users_table_is_no_catalog(table, is_catalog):
    assert bool(analyse(f"TABLE {table}", relations={"pg_own": Usage()}).catalogs) == is_catalog


@pytest.mark.parametrize("statement", ["UPDATE t SET k = 1", "INSERT INTO t VALUES (1, 1) ON CONFLICT (k) DO UPDATE SET k = excluded.n"])
def test_an_assignment_to_the_key_is_left_to_the_shards_trigger(statement):
    assert analyse(statement).writes


@pytest.mark.parametrize(
    ("statement", "item"), [("SELECT FROM {}", "r x{}"), ("WITH {} SELECT", "w{} AS (SELECT)"), ("SELECT FROM {}, r", "(SELECT) x{}")]
)
def test_a_statement_may_use_200_tables(statement, item):
    def with_items(count):
        return analyse(statement.format(", ".join(map(item.format, range(count)))))

    assert with_items(200).selects
    with pytest.raises(SqlError, match="more than 200 tables"):
        with_items(201)


@pytest.mark.parametrize(("condition", "keys"), [("k = 1 OR k = 2", "1,2"), ("k = 1 OR k = 2 OR k = 3", "?")])
def test_a_proof_that_runs_out_of_steps_allows_every_key(condition, keys, monkeypatch):
    monkeypatch.setattr("agent.database.sql.analysis._PROOF_STEPS_MAX", 3)
    assert keys_in(analyse(f"SELECT FROM t WHERE {condition}")) == keys
