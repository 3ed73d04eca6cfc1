"""What the planner decides about a statement. The differential tests check the results against PostgreSQL."""

import pytest
from msgspec.structs import replace

from agent.database.sql import plan as kinds
from agent.database.sql import syntax
from agent.database.sql.errors import SqlError
from agent.database.sql.gather import Gather, Source, for_shard, inner_sql, plan_gather
from agent.database.sql.hashing import INTEGER, bucket_sql
from agent.database.sql.planner import is_blocked, plan_statement, plan_with_introspection
from agent.database.sql.shard_map import KeyedRoutine, Schema, ShardMap, Table, Usage, View

COLUMNS = {"n": "int4", "k": "int8", "f": "float4"}
AGGREGATES = frozenset({"count", "sum", "avg", "min", "variance"})
VOLATILE = frozenset({"random", "generate_series"})
TABLES = {
    "t": Table(COLUMNS, "k"),
    "u": Table(COLUMNS, "k", has_sequence=True),
    "named": Table({"name": "text", "note": "text"}, "name"),
    "r": Table(COLUMNS, reference=True, primary_key=("k",)),
    "plain": Table(COLUMNS),
    "jobs": Table(COLUMNS, "k", primary_key=("n", "k"), widened=True),
    "generated": Table(COLUMNS, "k", key_default="random()"),
}
SCHEMA = Schema(
    tables=TABLES,
    functions=AGGREGATES | VOLATILE | {"abs"},
    aggregates=AGGREGATES,
    volatile=VOLATILE,
    unstable=VOLATILE - {"unnest", "generate_series"},
)
MAP = ShardMap(home="a", owners=("a", "b"), schema=SCHEMA)
FLAGS = (
    *("writes", "inserts", "draws", "scatters", "copies", "infers_types", "unknown"),
    *("needs_home", "prefers_home", "needs_session", "cannot_prepare", "writes_references"),
    *("claims", "locks_references", "generates_key"),
)


def with_schema(**changes):
    return replace(MAP, schema=replace(SCHEMA, **changes))


def gather(sql, shard_map=MAP):
    targets = syntax.parse(sql.encode()).stmts[0].stmt.select_stmt.target_list
    columns = [target.res_target.name or f"o{number}" for number, target in enumerate(targets)]
    return plan_gather(sql.encode(), shard_map, columns, plan_statement(sql.encode(), shard_map).scatters)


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
        ("SELECT n FROM t WHERE k = 1 FOR UPDATE", "writes"),
        ("SELECT t.n FROM t JOIN r USING (n) WHERE t.k = 1 FOR UPDATE", "writes locks_references needs_session"),
        ("SELECT n FROM jobs ORDER BY f LIMIT 1 FOR UPDATE SKIP LOCKED", "writes claims"),
        ("INSERT INTO generated (n) VALUES (1)", "writes inserts generates_key needs_session"),
        ("INSERT INTO generated VALUES (1, 1)", "writes inserts"),
        ("INSERT INTO missing VALUES (1)", "writes draws needs_home unknown needs_session"),
        ("INSERT INTO plain SELECT * FROM t", "writes needs_home"),
        ("COPY t FROM STDIN", "writes"),
        ("COPY missing FROM STDIN", "writes draws needs_home unknown needs_session"),
        ("COPY r FROM STDIN", "writes needs_home writes_references needs_session"),
        ("COPY t TO STDOUT (HEADER)", "copies scatters"),
        ("CALL abs(1)", "writes needs_home"),
        ("EXPLAIN TABLE t", ""),
        ("SELECT DISTINCT n FROM t", ""),
        ("DECLARE c BINARY CURSOR FOR SELECT n FROM r", ""),
    ],
)
def test_what_a_statement_needs(sql, flags):
    plan = plan_statement(sql.encode(), MAP)
    assert {flag for flag in FLAGS if getattr(plan, flag)} == set(flags.split())


@pytest.mark.parametrize(
    ("sql", "kind"),
    [
        (";", kinds.EMPTY),
        ("BEGIN", kinds.BEGIN),
        ("CREATE TABLE other AS SELECT 1", kinds.SCHEMA_CHANGE),
        ("SELECT 1 INTO other", kinds.SCHEMA_CHANGE),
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
        ("SELECT $1 INTO other", "with parameters"),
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
        ("WITH a AS (DELETE FROM t WHERE k = 1) SELECT 1 FROM u, pg_class", "only one shard"),
        ("COPY (DELETE FROM t RETURNING n) TO STDOUT", "cannot run on several"),
        ("INSERT INTO t TABLE u", "cannot run on several"),
        ("SELECT t.xmin FROM t, u", "system column xmin"),
        ("SELECT (SELECT n FROM r FOR UPDATE) FROM t FOR UPDATE OF t", "cannot lock rows"),
        ("SELECT t.n FROM t, r FOR UPDATE", "cannot lock rows"),
        ("TABLE pilotfish.map", "does not exist"),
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
        ("WITH w AS (DELETE FROM t RETURNING *) INSERT INTO u SELECT * FROM w", "each shard"),
        ("SELECT n FROM t FOR UPDATE", "each shard"),
        ("SELECT n FROM t, pg_class", "gathered tables"),
        ("SELECT (SELECT pg_catalog.random()) FROM t", "gathered tables"),
        ("SELECT (SELECT n FROM r) FROM t", "each shard"),
        ("SELECT (SELECT n FROM u WHERE k = t.k LIMIT 1) FROM t", "each shard"),
        ("SELECT (SELECT n FROM r WHERE n = public.t.n LIMIT 1) FROM t", "each shard"),
        ("SELECT (SELECT n FROM r WHERE public.r.n = 1 LIMIT 1) FROM t", "gathered tables"),
        ("SELECT (SELECT n FROM r ORDER BY k LIMIT 1) FROM t", "each shard"),
        ("SELECT count(*) FROM (SELECT n FROM t ORDER BY n) s", "partial aggregates"),
        ("SELECT n FROM (SELECT n FROM (SELECT n FROM t ORDER BY n) a) b", "gathered tables"),
        ("SELECT (SELECT generate_series(1, 1)) FROM t ORDER BY k", "merged rows"),
        ("SELECT generate_series(1, n) FROM t OFFSET 1", "merged rows"),
        ("SELECT n FROM t ORDER BY n LIMIT (SELECT 2)", "gathered tables"),
        ("SELECT count(DISTINCT n) FROM jobs", "partial aggregates"),
        ("SELECT count(DISTINCT f) FROM jobs", "gathered tables"),
        ("SELECT own.sum(n) FROM t", "gathered tables"),
        ("SELECT count(*), count(DISTINCT n) FROM t", "gathered tables"),
        ("SELECT variance(n) FROM t", "gathered tables"),
        ("DELETE FROM t WHERE n = (SELECT n FROM r ORDER BY n LIMIT 1)", "each shard"),
        ("SELECT avg(n, k) FROM t", "gathered tables"),
        ("SELECT count(*), (SELECT 1) FROM t", "gathered tables"),
        ("SELECT count(*) FROM t GROUP BY ROLLUP (n)", "gathered tables"),
        ("SELECT DISTINCT ON (n) count(*) FROM t GROUP BY n", "gathered tables"),
        ("SELECT 1 FROM t HAVING true", "gathered tables"),
        ("SELECT f, count(*) FROM jobs GROUP BY n", "gathered tables"),
        ("SELECT n, count(*) FROM t GROUP BY f", "gathered tables"),
        ("SELECT 1 AS m, count(*) FROM t GROUP BY m", "gathered tables"),
        ("SELECT count(*) AS r FROM t, r GROUP BY r.n", "partial aggregates"),
        ("SELECT m AS m, count(*) FROM t, r x (m) GROUP BY m", "partial aggregates"),
        ("SELECT count(*) FROM t, r x (m) GROUP BY m", "partial aggregates"),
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
            "SELECT DISTINCT n AS a FROM t ORDER BY a",
            "SELECT DISTINCT n AS a FROM t",
            "SELECT DISTINCT c1 AS a FROM @ ORDER BY @.c1",
        ),
        (
            "SELECT DISTINCT ON (t.k) n AS t FROM t ORDER BY t.k",
            "SELECT DISTINCT ON (t.k) n AS t, t.k AS pilotfish_order_1 FROM t ORDER BY t.k",
            "SELECT c1 AS t FROM @ ORDER BY @.c2",
        ),
        (
            "SELECT abs(n), pg_catalog.count(*), sum(k) FROM t GROUP BY abs(n) ORDER BY min(random()), min(random())",
            "SELECT abs(n), pg_catalog.count(*), sum(k), min(random()), min(random()) FROM t GROUP BY 1",
            "SELECT @.c1 AS o0, coalesce(pg_catalog.sum(c2), 0)::pg_catalog.int8 AS o1, pg_catalog.sum(c3)::pilotfish_type_3 AS o2"
            " FROM @ GROUP BY @.c1 ORDER BY min(c4), min(c5)",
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
        ("SELECT 1 FROM t, r JOIN u ON u.k = r.k WHERE r.k IN (7, $3)", "k", "k = 7 OR k = $3::pg_catalog.numeric::pg_catalog.int8"),
        ("SELECT 1 FROM t, r JOIN u ON u.k = r.k WHERE r.k = '1 OR true'", "k", "true"),
        ("SELECT 1 FROM t, r JOIN u ON u.k = r.k WHERE r.k = NULL", "k", "true"),
        ("SELECT public.u.* FROM t, u", "n, k, f", "true"),
        ("SELECT public.u.to_json FROM t, u", "n, k, f", "true"),
        ("SELECT public.u.f, t.to_json, x.to_json FROM t, u, r x", "f", "true"),
        ("SELECT 1 FROM t NATURAL JOIN u", "n, k, f", "true"),
        ("SELECT 1 FROM (t CROSS JOIN u) j", "n, k, f", "true"),
        ("SELECT 1 FROM t, u u (a)", "n, k, f", "true"),
        ("SELECT 1 FROM named, u WHERE f > 1 AND note = 'a' AND 1 = 1", "f", "f > 1"),
        ("SELECT 1 FROM t x, u WHERE x.f > 1", "f", "true"),
        ("SELECT 1 FROM t FULL JOIN u USING (f) WHERE f > 1", "f", "true"),
        ("SELECT 1 FROM t LEFT JOIN u ON true WHERE u.n OPERATOR(pg_catalog.>) 1", "n", "u.n OPERATOR(pg_catalog.>) 1"),
        ("SELECT 1 FROM t LEFT JOIN u ON true WHERE u.n <=> 1", "n", "true"),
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


@pytest.mark.parametrize(
    ("sql", "flags", "sources"),
    [
        ("TABLE t", "everywhere takes_parameters", []),
        ("SELECT n FROM t ORDER BY n FOR UPDATE", "locks takes_parameters", [""]),
        ("COPY (SELECT 1 FROM t, u, r, plain) TO STDOUT", "", ["", ""]),
        ("DECLARE c CURSOR FOR TABLE t", "takes_parameters", [""]),
        ("EXPLAIN DELETE FROM t", "everywhere takes_parameters", []),
        ("DELETE FROM t USING u, r, plain, other.x WHERE t.k = u.k", "everywhere takes_parameters", ["on_home", "on_home only_on_home"]),
        ("UPDATE t SET (n, f) = (SELECT n, f FROM u)", "everywhere takes_parameters", [""]),
        ("DELETE FROM plain USING t", "takes_parameters", [""]),
        ("WITH w AS (DELETE FROM t WHERE k = 1) SELECT 1 FROM u, r", "everywhere takes_parameters", [""]),
        ("WITH w AS (DELETE FROM t RETURNING n) SELECT n FROM w", "spreads_write takes_parameters", ["writes"]),
        ("WITH w AS (DELETE FROM t RETURNING *) INSERT INTO u SELECT * FROM w", "everywhere spreads_write takes_parameters", []),
    ],
)
def test_where_a_statement_and_its_sources_run(sql, flags, sources):
    def flags_of(item, *names):
        return " ".join(name for name in names if getattr(item, name))

    plan = gather(sql)
    assert flags_of(plan, "everywhere", "locks", "spreads_write", "takes_parameters") == flags
    assert [flags_of(source, "on_home", "only_on_home", "writes") for source in plan.sources] == sources


@pytest.mark.parametrize(
    ("sql", "final"),
    [
        (
            "SELECT public.t.n, u.n, public.r.n, r.t FROM t, r, u",
            "SELECT t.n, u.n, public.r.n, r.t FROM (SELECT * FROM pilotfish_rows_0) t, r, (SELECT * FROM pilotfish_rows_1) u",
        ),
        (
            "WITH w (a) AS (DELETE FROM t RETURNING n) SELECT a FROM w",
            "WITH pilotfish_written AS (DELETE FROM t WHERE false RETURNING n),"
            " w (a) AS (SELECT * FROM pilotfish_written UNION ALL SELECT * FROM pilotfish_rows_0) SELECT a FROM w",
        ),
    ],
)
def test_the_final_statement_reads_the_gathered_rows(sql, final):
    assert normal(gather(sql).sql) == normal(final.encode())


@pytest.mark.parametrize(
    ("sql", "on_shards"),
    [
        ("DELETE FROM t", "DELETE FROM t WHERE @ AND (SELECT pilotfish.pass_barrier(1))"),
        ("SELECT (SELECT 1) FROM (SELECT n FROM t) s", "SELECT (SELECT 1) FROM (SELECT n FROM t WHERE @) s"),
        ("SELECT count(*) FROM t", "SELECT count(*) FROM t WHERE @"),
        ("SELECT avg(f) FROM t", "SELECT f FROM t t WHERE @"),
        ("DELETE FROM t USING plain WHERE t.k = plain.k", "SELECT k FROM plain plain WHERE true"),
    ],
)
def test_during_a_move_a_shard_uses_only_the_rows_that_it_owns(sql, on_shards):
    moving = replace(MAP, step="copy")
    plan = gather(sql, moving)
    sent = for_shard(plan.sources[0].sql if plan.sources else plan.sql, "b", moving)
    owned = f"{bucket_sql('t.k', INTEGER, 2)} = ANY (ARRAY[1]::pg_catalog.int4[])"
    assert normal(sent) == normal(on_shards.replace("@", owned).encode())


@pytest.mark.parametrize(
    ("writes", "packed"),
    [(False, b"SELECT %s FROM (TABLE t) packed (c1, c2, c3)"), (True, b"WITH packed (c1, c2, c3) AS (TABLE t) SELECT %s FROM packed")],
)
def test_rows_travel_as_text_and_keep_their_padding(writes, packed):
    source = Source(b"TABLE t -- note", writes=writes, types=[b"boolean", b"bpchar", b"real"])
    values = b"c1::pg_catalog.text, pg_catalog.textin(pg_catalog.bpcharout(c2)), pilotfish.exact_text(c3)"
    row = b"'002'::pg_catalog.text, ARRAY[%s]::pg_catalog.text" % values
    assert normal(source.packed(2)) == normal(packed % row)


@pytest.mark.parametrize(
    ("source", "own_rows"),
    [
        ({}, "SELECT * FROM (TABLE u) own (c1, c2) WHERE true UNION ALL"),
        ({"columns": ["A", "b"]}, 'SELECT * FROM (TABLE u) own ("A", b) WHERE true UNION ALL'),
        ({"only_on_home": True}, "SELECT * FROM (SELECT NULL::int4, NULL::text) own (c1, c2) WHERE true UNION ALL"),
        ({"writes": True}, ""),
    ],
)
def test_gathered_rows_get_their_types_back(source, own_rows):
    sources = [Source(b"TABLE t", types=[b"bool", b"int8", b"date"]), Source(b"TABLE u", types=[b"int4", b"text"], **source)]
    final = Gather("", b"SELECT 1::pilotfish_type_2 FROM pilotfish_rows_1", sources).final_sql([b"unnest($1)", b"unnest($2)"], True)
    received = "SELECT r[1]::int4, r[2]::text FROM (SELECT t::pg_catalog.text[] FROM unnest($2) t OFFSET 0) unpacked (r)"
    assert normal(final) == normal(f"SELECT 1::int8 FROM ({own_rows} {received}) pilotfish_rows_1".encode())


@pytest.mark.parametrize("wrapper", [b"%s", b"EXPLAIN %s", b"DECLARE c CURSOR FOR %s", b"COPY (%s) TO STDOUT"])
def test_the_query_inside_a_statement(wrapper):
    assert inner_sql(wrapper % b"SELECT n FROM t") == b"SELECT n FROM t"


def test_a_join_passes_neither_text_keys_nor_very_many_to_a_gathered_table():
    def filter_of(sql):
        return gather(sql).sources[-1].sql.partition(b"WHERE ")[2]

    assert filter_of("SELECT 1 FROM t, named a JOIN named b USING (name) WHERE a.name = '7'") == b"true"
    for count, tests in ((99, 99), (100, 0), (101, 0)):
        assert filter_of(f"SELECT 1 FROM t, r JOIN u ON u.k = r.k WHERE r.k IN {tuple(range(count))}").count(b"=") == tests


@pytest.mark.parametrize(
    ("sql", "replacement"),
    [
        (b"SELECT n FROM t WHERE k = 1", b""),
        (b"COPY t TO STDOUT", b"COPY (SELECT n, k, f FROM public.t) TO STDOUT"),
        (b"COPY t FROM STDIN (FREEZE)", b"COPY t FROM STDIN"),
    ],
)
def test_a_statement_is_rewritten_only_if_partitions_need_that(sql, replacement):
    assert plan_statement(sql, MAP).replacement == replacement


@pytest.mark.parametrize(("version", "is_rewritten"), [(17, False), (18, True), (19, True)])
def test_an_upsert_can_return_xmax_from_postgresql_18_on(version, is_rewritten):
    sql = b"INSERT INTO t VALUES (1, 1) ON CONFLICT (k) DO UPDATE SET n = 2 RETURNING xmax = 0"
    assert bool(plan_statement(sql, with_schema(server_version=version)).replacement) == is_rewritten


@pytest.mark.parametrize(
    ("sql", "is_rewritten"),
    [
        (b"TABLE pg_class", True),
        (b"DECLARE c CURSOR FOR TABLE pg_class", True),
        (b"TABLE t", False),
    ],
)
def test_shards_hide_their_partitions_from_catalog_queries(sql, is_rewritten):
    shard_map = with_schema(catalog_columns={"pg_class": ("oid", "relname")})
    assert bool(plan_with_introspection(sql, shard_map).replacement) == is_rewritten


def test_a_view_without_a_key_is_replaced_by_its_definition():
    shard_map = with_schema(tables={**TABLES, "total": Table({"count": "int8"})}, views={"total": View("SELECT count(*) FROM public.t")})
    plan = plan_statement(b"TABLE total", shard_map)
    assert (plan.tables, plan.all_buckets) == (["t"], True)
    assert b"count(*) FROM public.t" in plan.replacement


def test_only_written_tables_decide_where_a_write_inside_with_runs():
    plan = plan_statement(b"WITH w AS (DELETE FROM t WHERE k = 1) SELECT FROM u WHERE k = 2", MAP)
    assert [key.constant for key in plan.written_keys] == [b"1"]


def test_a_routine_with_a_key_runs_on_that_keys_shard_and_names_its_reference_tables():
    shard_map = with_schema(routines={"abs": Usage(frozenset({"r"}))}, keyed_routines={"abs": KeyedRoutine(INTEGER, 0)})
    plan = plan_statement(b"CALL public.abs(7)", shard_map)
    assert (plan.needs_home, [key.constant for key in plan.keys], plan.reference_tables) == (False, [b"7"], ["r"])


@pytest.mark.parametrize(("sql", "changes"), [(b"DELETE FROM t", 1), (b"TABLE t", 0), (b"DELETE FROM r", 1), (b"TABLE r", 0)])
def test_the_session_follows_the_settings_that_a_trigger_may_change(sql, changes):
    usage = Usage(settings=frozenset({"app.user"}))
    plan = plan_statement(sql, with_schema(relations={"t": usage, "r": usage}))
    assert (len(plan.settings), plan.needs_session) == (changes, bool(changes))


@pytest.mark.parametrize(("sql", "uses_rows"), [(b"TABLE r", False), (b"TABLE plain", True), (b"CREATE TEMP TABLE x AS TABLE t", True)])
def test_only_reference_tables_can_be_read_from_any_shard(sql, uses_rows):
    assert plan_statement(sql, MAP).uses_rows == uses_rows


def test_shards_never_lock_their_own_copies_of_a_reference_table():
    with pytest.raises(SqlError, match="cannot lock rows"):
        plan_gather(b"SELECT (SELECT n FROM r FOR UPDATE) FROM t FOR UPDATE OF t", MAP, ["n"], True)


def test_a_write_inside_explain_is_not_spread():
    with pytest.raises(SqlError, match="only one shard"):
        plan_gather(b"EXPLAIN WITH w AS (DELETE FROM t RETURNING n) TABLE w", MAP, ["n"], False)
