import random
from collections import Counter
from contextlib import suppress

import postgast
import pytest
from postgast import pg_query_pb2 as pg

from agent.app.settings import ConfigError, read
from agent.database.postgres.url import parse_url
from agent.database.sql import literals, syntax
from agent.database.sql.copy_in import CopyIn
from agent.database.sql.errors import SqlError
from agent.database.sql.gather import plan_gather
from agent.database.sql.parameters import with_parameters
from agent.database.sql.placement import assign, balance
from agent.database.sql.plan import array_elements
from agent.database.sql.planner import plan_statement
from agent.database.sql.shard_map import Schema, ShardMap, Table
from agent.database.sql.type_oids import TypeOids
from tests.harness.budget import examples

COLUMNS = {"n": "int4", "k": "int8"}
AGGREGATES = frozenset({"count", "sum", "avg", "array_agg"})
TABLES = {"t": Table(COLUMNS, "k"), "u": Table(COLUMNS, "k"), "r": Table(COLUMNS, reference=True)}
MAP = ShardMap(home="a", owners=("a", "b"), schema=Schema(tables=TABLES, functions=AGGREGATES, aggregates=AGGREGATES))


@pytest.mark.parametrize(
    ("sql", "keys"),
    [
        ("SELECT FROM t JOIN u USING (k) JOIN r ON r.n = u.n WHERE t.k = 1", {1}),
        ("SELECT FROM t LEFT JOIN u ON u.k = t.k WHERE t.k = 1 OR t.k IN (2, 3)", {1, 2, 3}),
        ("SELECT (SELECT count(*) FROM u WHERE k = t.k) FROM t WHERE k = 1", {1}),
        ("WITH t AS (SELECT * FROM t WHERE k = 1) TABLE t", {1}),
        ("INSERT INTO t VALUES (5, 1) ON CONFLICT (k) DO UPDATE SET k = excluded.k", {1}),
        ("SELECT FROM r JOIN t ON t.k = r.n WHERE r.n = 1", {1}),
        ("WITH w AS (DELETE FROM t WHERE k = 1 RETURNING *) INSERT INTO u SELECT * FROM w", {1}),
        ("WITH w AS (DELETE FROM t WHERE k = 1 RETURNING k, n) INSERT INTO u SELECT * FROM w", None),
        ("WITH w AS (SELECT k AS x FROM t WHERE k = 1) SELECT FROM w JOIN u ON u.k = x", {1}),
        ("WITH w AS (SELECT n AS k FROM t WHERE k = 1) SELECT FROM w JOIN u USING (k)", None),
        ("WITH w (k, n) AS (SELECT * FROM t WHERE k = 1) SELECT FROM w JOIN u USING (k)", None),
        ("WITH w AS (SELECT k FROM t WHERE k = 1) SELECT FROM w RIGHT JOIN u USING (k)", None),
        ("WITH w AS (SELECT k FROM t LIMIT 1) SELECT FROM w WHERE k = 1", None),
        ("SELECT FROM (SELECT k AS x, count(*) FROM t GROUP BY k) s WHERE x = 1", {1}),
        ("WITH w AS (SELECT DISTINCT ON (k) * FROM t) SELECT FROM w WHERE k = 1", {1}),
        ("WITH w AS (SELECT * FROM t) SELECT (SELECT count(*) FROM w) FROM w WHERE k = 1", None),
        ("SELECT FROM (SELECT k, count(*) OVER () FROM t) s WHERE k = 1", None),
        ("SELECT FROM (SELECT DISTINCT ON (n) * FROM t) s WHERE k = 1", None),
        ("SELECT FROM (SELECT t.k FROM r LEFT JOIN t USING (n)) s WHERE k = 1", None),
        ("SELECT FROM r RIGHT JOIN t ON t.k = r.n AND r.n = 1", None),
        ("SELECT FROM t LEFT JOIN u ON u.k = t.k AND t.k = 1", None),
        ("SELECT FROM t FULL JOIN u ON u.k = 1 AND t.k = 1", None),
        ("SELECT FROM t WHERE k = 1 OR n = 1", None),
        ("SELECT FROM t x (k, n) WHERE k = 1", None),
        ("SELECT FROM (SELECT * FROM t LIMIT 1) t WHERE k = 1", None),
        ("SELECT FROM t WHERE EXISTS (SELECT FROM r WHERE k = 1)", None),
        ("SELECT FROM t WHERE k = 1 AND EXISTS (SELECT FROM u, r t WHERE u.k = t.k)", None),
        ("INSERT INTO t SELECT r.*, 1 FROM r", None),
    ],
)
def test_proven_keys(sql, keys):
    plan = plan_statement(sql.encode(), MAP)
    assert (None if plan.all_buckets else {int(key.constant) for key in plan.keys}) == keys


@pytest.mark.parametrize(
    ("sql", "strategy"),
    [
        ("SELECT n FROM t WHERE n = $1 LIMIT 21", "each shard"),
        ("SELECT n FROM t WHERE n = $1 LIMIT 21 OFFSET 3", "top-N"),
        ("SELECT k, array_agg(n) FROM t GROUP BY 1", "each shard"),
        ("UPDATE t SET n = u.n FROM u WHERE u.k = t.k", "each shard"),
        ("SELECT n, count(*), avg(k) FROM t WHERE n > $1 GROUP BY n ORDER BY 2", "partial aggregates"),
        ("SELECT count(DISTINCT k) FROM t", "partial aggregates"),
        ("SELECT t.n FROM t JOIN u USING (k) JOIN r ON r.n = u.n ORDER BY u.n DESC LIMIT $1 OFFSET $2", "top-N"),
        ("SELECT count(*) FROM (SELECT n FROM t WHERE n > 1) s", "partial aggregates"),
        (
            "WITH s AS (SELECT k, count(*) AS c FROM t GROUP BY k) SELECT c, count(*) FROM s JOIN u USING (k) GROUP BY c",
            "partial aggregates",
        ),
        ("SELECT DISTINCT ON (k) k, n FROM t ORDER BY k, n DESC", "merged rows"),
        ("SELECT n FROM (SELECT n, count(*) OVER w AS c FROM t WINDOW w AS (PARTITION BY k)) s WHERE c < 3", "each shard"),
        ("SELECT count(*) FROM (SELECT DISTINCT n FROM t) s", "gathered tables"),
        ("SELECT n FROM (SELECT n FROM t ORDER BY n) s LIMIT 3", "gathered tables"),
        ("SELECT DISTINCT ON (k) n AS k FROM t", "gathered tables"),
        ("SELECT n FROM t WHERE n = (SELECT n FROM r LIMIT 1)", "gathered tables"),
        ("SELECT count(DISTINCT n) FROM t", "gathered tables"),
        ("SELECT count(*), array_agg(n) FROM t", "gathered tables"),
        ("SELECT t.n FROM t JOIN u USING (n)", "gathered tables"),
        ("SELECT r.n FROM r LEFT JOIN t USING (k)", "gathered tables"),
        ("SELECT rank() OVER (ORDER BY n) FROM t", "gathered tables"),
    ],
)
def test_shards_do_the_work_only_where_it_is_exact(sql, strategy):
    columns = [f"c{number}" for number, _ in enumerate(syntax.parse(sql.encode()).stmts[0].stmt.select_stmt.target_list)]
    assert plan_gather(sql.encode(), MAP, columns, plan_statement(sql.encode(), MAP).scatters).strategy == strategy


@pytest.mark.parametrize(
    "link", ["+f(1,2)", "::int", " UNION SELECT 1,1", "+t.and", "+CASE WHEN a OR b THEN 1 END", " BETWEEN 1 AND 2 ISNULL"]
)
def test_long_chains_are_refused_before_parsing(link, monkeypatch):
    monkeypatch.delattr(postgast, "parse")
    with pytest.raises(SqlError, match="nested too deeply"):
        syntax.parse(f"SELECT 1{link * 2000}".encode())


def test_wide_statements_are_accepted():
    assert len(plan_statement(b"INSERT INTO t VALUES " + b",".join([b"(1 + 1, 2::int8)"] * 1500), MAP).keys) == 1500


def random_sql(rng):
    pieces = ["'", "''", "'a'", " E'", '"', '"b"', "1", "x", " ", "\n", "-", "--", "/", "*", "/*", "*/", "$", "\\", "é", ",", "."]
    return "".join(rng.choices(pieces, k=rng.randrange(1, 9))).replace("x'", "x '").encode()


def tokens_of(sql):
    tokens = postgast.scan(sql.decode()).tokens
    return {token.start: sql[token.start : token.end] for token in tokens if token.token not in (pg.SQL_COMMENT, pg.C_COMMENT)}


def test_extracted_strings_agree_with_the_real_lexer():
    rng = random.Random(1)
    for _ in range(examples(50_000)):
        sql, values, offsets = random_sql(rng), [], []
        if literals.extract(sql, values, offsets):
            with suppress(postgast.PgQueryError):
                strings = {at: text for at, text in tokens_of(sql).items() if text.startswith((b"'", b"E'"))}
                found = {at: value for at, value in zip(offsets, values, strict=True) if at < 0 or not sql[at : at + 1].isdigit()}
                assert len(found) == len(strings), sql
                for at in (at for at in found if at >= 0):
                    assert found[at] == syntax.expression(strings[at].decode()).a_const.sval.sval.encode(), sql


def test_removing_comments_keeps_every_token():
    rng = random.Random(2)
    for _ in range(examples(50_000)):
        sql = random_sql(rng)
        with suppress(postgast.PgQueryError):
            tokens = list(tokens_of(sql).values())
            if not any(b"--" in token and b"\n" in token for token in tokens):  # a comment inside a continued string
                assert list(tokens_of(literals.without_comments(sql + b"\0", 0, len(sql))[:-1]).values()) == tokens, sql


def test_comments_and_backslashes_share_a_shape():
    forms = [rb"SELECT E'a\\b', 'c\' FROM t WHERE k = %d /* traceparent='%d' */ -- %d" % (n, n, n) for n in (1, 22)]
    assert literals.extract(forms[0], values := []) == literals.extract(forms[1], []) != b""
    assert values == [b"a\\b", b"c\\", b"1"]


@pytest.mark.parametrize("options", ["", "CSV HEADER", "BINARY", "DELIMITER ''", "DELIMITER ']'", "CSV QUOTE 'ab'"])
def test_random_copy_data_is_routed_or_refused(options):
    rng = random.Random(1)
    copy = CopyIn(f"COPY t FROM STDIN {options}".encode(), MAP)
    for _ in range(examples(3000)):
        with suppress(SqlError):
            plan, arguments = copy.plan(bytes(rng.choices(b'\0\0\0\0\1\xff1\t\n\r,"\\', k=rng.randrange(40))))
            assert plan.route(arguments, MAP.owners, "a") in ("", "a", "b", "*")


@pytest.mark.parametrize(
    ("text", "elements"),
    [
        (b'{1,"a b",NULL,"NULL"}', [b"1", b"a b", None, b"NULL"]),
        *[(text, None) for text in (b"{}", b"{1,}", b"{{1}}", b"{ 1}", b'{"a,b"}', b'{"a\\"b"}', b"[0:0]={1}", b'{a"b"}')],
    ],
)
def test_only_plain_arrays_are_read_as_keys(text, elements):
    assert array_elements(text, False) == (elements and (elements, 0))


def test_malformed_binary_values_keep_their_length():
    types = b'{"mood": [%d, "e", 0], "_mood": [%d, "array", 0], "pair": [%d, "c", 0]}'
    oids, rng = TypeOids(types % (1, 2, 3), types % (4, 5, 6)), random.Random(1)
    for _ in range(examples(20_000)):
        data = b"".join(rng.choice([0, 1, 2, 3, 8, 40, -1]).to_bytes(4, "big", signed=True) for _ in range(rng.randrange(14)))
        data = data[: len(data) - rng.randrange(4)]
        assert len(oids.value(data, rng.choice([2, 3]))) == len(data)
        found = array_elements(data, True)
        assert found is None or sum(len(element or b"") for element in found[0]) <= len(data)


def test_compared_literals_become_parameters():
    sql = rb"SELECT 1 FROM t WHERE n IN (2, 3000000000, -4) AND k > '5'::int8 /* note */ AND n <> E'\\' AND n < int '6' LIMIT 7"
    literals.extract(sql, values := [], offsets := [])
    plan = plan_statement(sql, MAP, dict(zip(offsets, enumerate(values), strict=True)))
    text, parameters = with_parameters(sql, plan.replaceable)
    assert (
        b" ".join(text.split()) == b"SELECT 1 FROM t WHERE n IN ( $1 , $2 , -4) AND k > $3 ::int8 /**/ AND n <> $4 AND n < int '6' LIMIT 7"
    )
    assert (parameters.values, parameters.types) == ([b"2", b"3000000000", b"5", b"\\"], (23, 20, 0, 0))


def test_growing_and_draining_move_only_the_necessary_buckets():
    owners = assign([""] * 64, "ab")
    for before, after in [("ab", "abc"), ("abc", "abcd"), ("abcd", "abcde"), ("abcde", "acde")]:
        changed = assign(owners, after)
        assert all(old == new or old not in after or new not in before for old, new in zip(owners, changed, strict=True))
        assert {Counter(changed)[shard] for shard in after} <= {64 // len(after), 64 // len(after) + 1}
        owners = changed


def test_dominant_bucket_is_isolated_within_the_budget():
    owners, loads = tuple("aaaabbbb"), [100, *[10] * 7]
    assert balance(owners, "ab", loads, 0.1, 2).count("a") == 2
    assert balance(owners, "ab", loads, 0.1, 8) == tuple("abbbbbbb")
    assert balance(owners, "ab", [11] * 4 + [10] * 4, 0.1, 8) == owners


def test_url_round_trip():
    url = parse_url("postgres://app:p%40ss@db-1,[::1]:6432/my%20app?sslmode=require")
    assert url[:5] == ((("db-1", 5432), ("::1", 6432)), "my app", "app", "p@ss", "require")
    assert parse_url(url.without_credentials()) == url._replace(user="", password="")


@pytest.mark.parametrize(
    ("section", "message"),
    [
        ("shards: {}", "expected 1 to 64"),
        ("shards: {a: 'postgresql://app:hunter2@@db/app'}", "malformed URL"),
        ("shards: {a: 'postgresql://app@db/app?sslmode=yes'}", "found sslmode"),
        ("shards: {a: 'postgresql://app@db/app', b: 'postgresql://app@db:5432/app'}", "a database of its own"),
        ("shards: {a: 'postgresql://app@db/app'}, listen: '0.0.0.0:5432'", "without database.tls"),
    ],
)
def test_invalid_configuration(tmp_path, section, message):
    (tmp_path / "pilotfish.yaml").write_text(f"database: {{{section}}}")
    with pytest.raises(ConfigError, match=message) as caught:
        read(tmp_path / "pilotfish.yaml", {})
    assert "hunter2" not in str(caught.value)
