"""What the planner decides about a statement. The differential tests check the results against PostgreSQL."""

import pytest
from msgspec.structs import replace

from agent.core.sql import plan as kinds
from agent.core.sql import syntax
from agent.core.sql.errors import SqlError
from agent.core.sql.gather import plan_gather
from agent.core.sql.planner import is_blocked, plan_statement
from agent.core.sql.shard_map import Schema, ShardMap, Table

COLUMNS = {"n": "int4", "k": "int8", "f": "float4"}
AGGREGATES = frozenset({"count", "sum", "avg", "min"})
VOLATILE = frozenset({"random", "generate_series"})
TABLES = {
    "t": Table(COLUMNS, "k"),
    "u": Table(COLUMNS, "k", has_sequence=True),
    "named": Table({"name": "text", "note": "text"}, "name"),
    "r": Table(COLUMNS, reference=True, primary_key=("k",)),
    "plain": Table(COLUMNS),
}
SCHEMA = Schema(revision=1, tables=TABLES, functions=AGGREGATES | VOLATILE | {"abs"}, aggregates=AGGREGATES, volatile=VOLATILE)
MAP = ShardMap(home="a", owners=("a", "b"), schema=SCHEMA)
FLAGS = (
    *("writes", "inserts", "draws", "scatters", "copies", "infers_types", "unknown"),
    *("needs_home", "prefers_home", "needs_session", "cannot_prepare", "writes_references"),
)


def gather(sql):
    targets = syntax.parse(sql.encode()).stmts[0].stmt.select_stmt.target_list
    columns = [target.res_target.name or f"o{number}" for number, target in enumerate(targets)]
    return plan_gather(sql.encode(), MAP, columns, plan_statement(sql.encode(), MAP).scatters)


def normal(sql):
    return syntax.deparse(syntax.parse(sql))


@pytest.mark.parametrize(
    ("sql", "flags"),
    [
        ("SELECT n FROM t WHERE k = 1", ""),
        ("SELECT n FROM t WHERE k IN (1, 2)", "scatters"),
        ("SELECT n FROM t WHERE k = ANY($1)", "scatters"),
        ("SELECT n FROM t LIMIT 5", "scatters"),
        ("SELECT n FROM t LIMIT 2 + 3", ""),
        ("SELECT n FROM t OFFSET 1", ""),
        ("SELECT n FROM r", ""),
        ("SELECT n FROM plain", "needs_home"),
        ("SELECT n FROM missing", "needs_home unknown needs_session"),
        ("SELECT relname FROM pg_class", "prefers_home"),
        ("SELECT FROM named WHERE name = $2 AND note = $1", ""),
        ("SELECT FROM named WHERE name = $2 AND note = $2", "infers_types"),
        ("SELECT FROM t WHERE k = $1 AND n = $1", ""),
        ("SELECT n FROM r FOR UPDATE", "writes needs_home"),
        ("INSERT INTO t VALUES (1, 1)", "writes inserts"),
        ("INSERT INTO u VALUES (1, 1)", "writes inserts draws"),
        ("UPDATE u SET n = 1 WHERE k = 1", "writes"),
        ("DELETE FROM u", "writes scatters"),
        ("DELETE FROM r", "writes needs_home writes_references needs_session"),
        ("DELETE FROM plain", "writes needs_home"),
        ("WITH w AS (DELETE FROM plain) INSERT INTO t VALUES (1, 1)", "writes needs_home"),
        ("COPY t TO STDOUT", "copies scatters"),
        ("COPY t TO STDOUT (FORMAT csv)", "copies scatters"),
        ("COPY t TO STDOUT (FORMAT binary)", "copies"),
        ("COPY plain TO '/tmp/rows'", "needs_home"),
        ("DECLARE c CURSOR FOR SELECT n FROM r", ""),
        ("DECLARE c CURSOR WITH HOLD FOR SELECT n FROM r", "cannot_prepare needs_session"),
        ("PREPARE p AS SELECT 1", "needs_home needs_session"),
        ("EXECUTE p", "writes needs_home needs_session"),
        ("EXPLAIN EXECUTE p", "writes needs_home needs_session"),
        ("CREATE TEMP TABLE scratch AS SELECT 1", "writes needs_home needs_session cannot_prepare"),
    ],
)
def test_what_a_statement_needs(sql, flags):
    plan = plan_statement(sql.encode(), MAP)
    assert {flag for flag in FLAGS if getattr(plan, flag)} == set(flags.split())


@pytest.mark.parametrize(
    ("sql", "kind"),
    [
        (";", kinds.EMPTY),
        ("COPY t FROM STDIN", kinds.COPY_IN),
        ("COPY plain FROM '/tmp/rows'", kinds.QUERY),
        ("DECLARE c CURSOR FOR TABLE t", kinds.DECLARE),
        ("DO $$BEGIN CREATE TABLE other (); END$$", kinds.SCHEMA_CHANGE),
    ],
)
def test_kind_of_statement(sql, kind):
    assert plan_statement(sql.encode(), MAP).kind == kind


@pytest.mark.parametrize(
    ("sql", "message"),
    [
        ("SELECT 1; SELECT 2", "multiple commands"),
        ("CREATE TABLE other AS SELECT $1", "with parameters"),
        ("PREPARE p AS TABLE t", "PREPARE cannot"),
        ("PREPARE p AS DELETE FROM r", "PREPARE cannot"),
        ("COPY t TO '/tmp/rows'", "server's files"),
        ("COPY pg_class FROM STDIN", "read-only"),
        ("DELETE FROM pg_catalog.pg_class", "read-only"),
        ("TABLE ONLY t", "ONLY is not supported"),
        ("MERGE INTO t USING r ON t.k = r.k WHEN MATCHED THEN DELETE", "MERGE into a sharded"),
        ("SELECT 'pilotfish_rows_0' FROM t", "placeholders"),
        ("SELECT t.n FROM t JOIN u USING (n) FOR UPDATE", "cannot lock rows"),
        ("SELECT t.n FROM t JOIN r USING (n) FOR UPDATE OF t, r", "cannot lock rows"),
        ("SELECT n FROM (TABLE t) s FOR UPDATE", "cannot lock rows"),
        ("SELECT t.n FROM t TABLESAMPLE system (1) JOIN u USING (n)", "form of table reference"),
        ("UPDATE t SET f = (SELECT random())", "different result"),
        ("UPDATE t SET n = (SELECT count(*) FROM pg_class)", "different result"),
        ("WITH a AS (DELETE FROM t), b AS (DELETE FROM u) SELECT 1", "only one shard"),
    ],
)
def test_what_shards_cannot_do_exactly_is_refused(sql, message):
    with pytest.raises(SqlError, match=message):
        gather(sql)


@pytest.mark.parametrize(
    ("sql", "strategy"),
    [
        ("SELECT t.n FROM t JOIN r USING (n) FOR UPDATE OF t", "each shard"),
        ("SELECT random() FROM t", "each shard"),
        ("SELECT (SELECT random()) FROM t", "gathered tables"),
        ("SELECT n FROM t, random()", "gathered tables"),
        ("SELECT t.n FROM t, r TABLESAMPLE system (1)", "gathered tables"),
        ("SELECT n FROM t WHERE EXISTS (SELECT FROM r LIMIT 1)", "each shard"),
        ("SELECT (SELECT 1 LIMIT 1) FROM t", "each shard"),
        ("SELECT (SELECT n FROM r WHERE r.n = t.n LIMIT 1) FROM t", "each shard"),
        ("SELECT (SELECT n FROM r x WHERE x.n = k OFFSET 1) FROM t", "gathered tables"),
        ("SELECT (SELECT n FROM r ORDER BY n, r.k LIMIT 1) FROM t", "each shard"),
        ("SELECT (SELECT n FROM r ORDER BY n LIMIT 1) FROM t", "gathered tables"),
        ("UPDATE t SET n = (SELECT n FROM r ORDER BY n LIMIT 1)", "each shard"),
        ("SELECT n FROM (SELECT n FROM t ORDER BY n) s ORDER BY 1", "merged rows"),
        ("SELECT n FROM t ORDER BY n FETCH FIRST 2 ROWS WITH TIES", "gathered tables"),
        ("SELECT n FROM t ORDER BY n LIMIT abs(2)", "gathered tables"),
        ("SELECT 1 + pg_catalog.generate_series(1, n) FROM t ORDER BY k", "gathered tables"),
        ("SELECT random(), abs(n) FROM t ORDER BY k", "merged rows"),
        ("SELECT avg(f) FROM t", "gathered tables"),
        ("SELECT sum(f ORDER BY n) FROM t", "gathered tables"),
        ("SELECT pg_catalog.sum(n) FROM t", "partial aggregates"),
        ("SELECT n + 1 AS m, count(*) FROM t GROUP BY m", "gathered tables"),
        ("SELECT count(*) AS n FROM t GROUP BY n", "partial aggregates"),
        ("WITH w AS (DELETE FROM t RETURNING n) SELECT count(*) FROM w", "returned rows"),
    ],
)
def test_strategy(sql, strategy):
    assert gather(sql).strategy == strategy


@pytest.mark.parametrize(
    ("sql", "on_shards", "merging"),
    [
        (
            "SELECT n AS a, k AS b FROM t ORDER BY b, f DESC LIMIT 3",
            "SELECT n AS a, k AS b, f AS pilotfish_order_2 FROM t ORDER BY 2, 3 DESC LIMIT 3",
            "SELECT c1 AS a, c2 AS b FROM @ ORDER BY @.c2, @.c3 DESC LIMIT 3",
        ),
        (
            "SELECT n FROM t LIMIT 3 OFFSET 4",
            "SELECT n FROM t LIMIT least(3::int8::numeric + coalesce(4::int8, 0), 9223372036854775807)",
            "SELECT c1 AS o0 FROM @ LIMIT 3 OFFSET 4",
        ),
        (
            "SELECT DISTINCT n + 1 FROM t ORDER BY n + 1",
            "SELECT DISTINCT n + 1, n + 1 AS pilotfish_order_1 FROM t",
            "SELECT c1 AS o0 FROM @ GROUP BY @.c1, @.c2 ORDER BY @.c2",
        ),
        (
            "SELECT t.n, min(f), avg(k) FROM t GROUP BY n HAVING min(f) > 1 ORDER BY 3 LIMIT 2",
            "SELECT n, min(f), sum(k), count(k) FROM t GROUP BY 1",
            "SELECT @.c1 AS o0, min(c2) AS o1, pg_catalog.sum(c3) / pg_catalog.sum(c4) AS o2 FROM @"
            " GROUP BY @.c1 HAVING min(c2) > 1 ORDER BY 3 LIMIT 2",
        ),
    ],
)
def test_a_query_splits_into_the_shards_part_and_a_merge(sql, on_shards, merging):
    plan = gather(sql)
    assert normal(plan.sources[0].sql) == normal(on_shards.encode())
    assert normal(plan.sql) == normal(merging.replace("@", "pilotfish_rows_0").encode())


@pytest.mark.parametrize(
    ("sql", "columns", "condition"),
    [
        ("SELECT 1 FROM t, u", "n", "true"),
        ("SELECT t.* FROM t JOIN u USING (f)", "f", "true"),
        ("SELECT u.* FROM t, u", "n, k, f", "true"),
        ("SELECT u FROM t, u", "n, k, f", "true"),
        ("SELECT u.to_json FROM t, u", "n, k, f", "true"),
        ("SELECT 1 FROM t, u WHERE abs(u.n) > 1 AND t.n < 5 AND t.n = u.n", "n", "abs(u.n) > 1"),
        ("SELECT 1 FROM t, u WHERE u.f > pg_catalog.random()", "f", "true"),
        ("SELECT 1 FROM t, u WHERE u.n = (SELECT 1)", "n", "true"),
        ("SELECT 1 FROM t LEFT JOIN u ON t.n = u.n WHERE u.n > 1", "n", "u.n > 1"),
        ("SELECT 1 FROM t LEFT JOIN u ON t.n = u.n WHERE u.n IS DISTINCT FROM 1", "n", "true"),
        ("SELECT 1 FROM t LEFT JOIN u ON t.n = u.n WHERE coalesce(u.n, 2) > 1", "n", "true"),
        ("SELECT 1 FROM t, r JOIN u ON u.k = r.k WHERE r.k = 7", "k", "k = 7"),
        ("SELECT 1 FROM t, r JOIN u ON u.k = r.k WHERE r.k = $1", "k", "k = $1::pg_catalog.numeric::pg_catalog.int8"),
        ("SELECT 1 FROM t, r JOIN u ON u.k = r.k WHERE r.k = ANY($1)", "k", "true"),
    ],
)
def test_a_gathered_table_leaves_out_only_what_cannot_matter(sql, columns, condition):
    _, source = gather(sql).sources
    assert normal(source.sql) == normal(f"SELECT {columns} FROM u u WHERE {condition}".encode())


@pytest.mark.parametrize(
    ("operation", "blocked"), [({"adding": "c"}, [b"DELETE FROM r"]), ({"distributing": {"plain": "k"}}, [b"TABLE plain"])]
)
def test_an_operation_blocks_only_the_statements_that_it_affects(operation, blocked):
    statements = [b"TABLE r", b"DELETE FROM r", b"TABLE plain", b"DELETE FROM t"]
    assert [sql for sql in statements if is_blocked(plan_statement(sql, MAP), replace(MAP, **operation))] == blocked
