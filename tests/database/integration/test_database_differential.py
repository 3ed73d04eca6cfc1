"""Seeded random statements must give the same result through the router as on one unsharded server."""

import random
from collections import Counter

import psycopg
import pytest

from agent.database.sql.planner import plan_statement
from tests.harness.budget import examples
from tests.harness.postgres.sharded import ShardedDatabase

SCHEMA = """
CREATE TABLE users (k int PRIMARY KEY, id serial, n int, t text, d numeric);
CREATE TABLE messages (id bigserial, k bigint, n smallint, t varchar(9), d numeric(8, 2), PRIMARY KEY (k, id));
CREATE TABLE tags (k int, id serial, n int, t text PRIMARY KEY, d numeric);
CREATE TABLE plans (k int, id serial PRIMARY KEY, n int, t text, d numeric);
CREATE TABLE flags (k int, id serial PRIMARY KEY, n int, t text, d numeric);
"""
TABLES = {"users": {"key": "k"}, "messages": {"key": "k"}, "tags": {"key": "t"}, "plans": {"reference": True}}
ROWS = {"users": 10, "messages": 50, "tags": 10, "plans": 5, "flags": 5}


class Generator:
    """All tables have the same column names, so that a wrongly resolved name still gives valid SQL."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.parameters = []
        self.inline = self.rng.random() < 0.5

    def pick(self, *options):
        option = self.rng.choice(options)
        return option() if callable(option) else option

    def number(self, low=-1):
        number = self.rng.randint(low, 10)
        if self.inline:
            return self.pick(*[str(number)] * 8, f"'{number}'", f"{number}::int8", f"{number}.0", f"{number}.6::int", "NULL")
        self.parameters.append(self.pick(*[number] * 9, None))
        return f"${len(self.parameters)}"

    def table(self):
        return self.pick("users", "users", "messages", "messages", "public.messages", "tags", "plans", "flags")

    def condition(self, aliases, depth=0):
        a, b = self.pick(*aliases), self.pick(*aliases)
        inner = self.pick("a", "b", "s")
        simple = [
            *[lambda: f"{a}.k = {self.number()}"] * 4,
            *[f"{aliases[-1]}.k = {aliases[0]}.k"] * 2,
            lambda: f"{self.number()} = {a}.{self.pick('k', 'n')}",
            lambda: f"{a}.k {self.pick('IN', 'IN', 'NOT IN')} ({self.number()}, {self.number()})",
            lambda: f"{a}.k {self.pick('<', '<>', 'IS DISTINCT FROM')} {self.number()}",
            lambda: f"{a}.k = {self.pick('ANY', 'ALL')} (ARRAY[{self.rng.randrange(9)}, {b}.k])",
            f"{a}.t = '{self.rng.randrange(9)}'",
            f"{a}.k = {b}.n",
            f"{a}.{self.pick('k', 'n')} IS NULL",
        ]
        nested = [
            *[lambda: f"({self.condition(aliases, depth + 1)} {self.pick('AND', 'AND', 'OR')} {self.condition(aliases, depth + 1)})"] * 8,
            lambda: f"NOT ({self.condition(aliases, depth + 1)})",
            lambda: f"EXISTS (SELECT FROM {self.table()} {inner} WHERE {self.condition([*aliases, inner], depth + 1)})",
            lambda: f"{a}.n NOT IN (SELECT k FROM {self.table()} {inner} WHERE k = {b}.k)",
        ]
        return self.pick(*simple, *(nested if depth < 2 else ()))

    def item(self, alias):
        return self.pick(
            *[f"{self.table()} {alias}"] * 8,
            f"plans {alias} (id, k)",
            f"users {alias} (id, k)",
            lambda: f"(SELECT * FROM {self.table()} a WHERE {self.condition('a', 1)} ORDER BY id LIMIT 7) {alias}",
            *[lambda: f"({self.subquery()}) {alias}"] * 3,
        )

    def subquery(self):
        """One with the tables' columns, which may or may not divide by the shard key."""
        by = self.pick("k", "k", "a.k", "n", "t")
        table = self.pick(*[f"{self.table()} a"] * 4, lambda: f"({self.subquery()}) a")
        return self.pick(
            f"SELECT * FROM {table}",
            f"SELECT DISTINCT ON ({by}) * FROM {table} ORDER BY {by}, id, k, n",
            f"SELECT min(id) AS id, min(k) AS k, {by}::int AS n, max(t) AS t, sum(d) AS d FROM {table} GROUP BY {by}",
            f"SELECT min(id) AS id, k, count(*)::int AS n, max(t) AS t, sum(d) AS d FROM {table} GROUP BY {self.pick('k', '2', 'k, t')}",
            f"SELECT id, k, count(*) OVER (PARTITION BY {by})::int AS n, t, d FROM {table}",
            f"SELECT id, n AS k, k AS n, t, d FROM {table}",
        )

    def source(self):
        aliases = self.pick("a", "a", "ab", "ab", "abc")
        using = self.rng.random() < 0.3
        text = self.item("a")
        for count, alias in enumerate(aliases[1:], 2):
            join = self.pick("JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN")
            if using:
                text += f" {join} {self.item(alias)} USING (k)"
            elif self.rng.random() < 0.1:
                text += f" LEFT JOIN LATERAL (SELECT * FROM {self.table()} s WHERE k = a.k ORDER BY id LIMIT 2) {alias} ON true"
            else:
                extra = self.condition(aliases[:count], 1) if self.rng.random() < 0.6 else "true"
                text += f" {join} {self.item(alias)} ON {alias}.k = a.{self.pick('k', 'k', 'k', 'n')} AND {extra}"
        where = self.pick("true", *[lambda: self.condition(aliases)] * 3, lambda: f"{'k' if using else 'a.k'} = {self.number()}")
        return f"FROM {text} WHERE {where}", ", ".join(f"{alias}.id, {alias}.k" for alias in aliases)

    def aggregates(self):
        calls = ["count(*)", "count(a.n)::int", "sum(a.n)", "sum(a.id) / 7", "sum(a.d)", "avg(a.n)", "avg(a.d)", "min(a.t)", "max(a.d + 1)"]
        calls += ["count(DISTINCT a.n)", "avg(a.id) FILTER (WHERE a.n > 4)", "sum(a.n * 2)", "bool_and(a.n > 0)", "coalesce(sum(a.k), -1)"]
        return ", ".join(self.rng.sample(calls, 2))

    def read(self):
        """A statement, and whether its rows are totally ordered."""
        source, ids = self.source()
        order = self.pick("", "DESC", "NULLS FIRST")
        by = self.pick("a.k", "a.k", "a.n")
        text, ordered = self.pick(
            (f"SELECT * {source}", False),
            (f"SELECT DISTINCT a.n {source}", False),
            (f"SELECT DISTINCT ON ({by}) a.id {source} ORDER BY {by} {order}, {ids} {self.pick('', 'LIMIT 3 OFFSET 1')}", True),
            (f"SELECT a.id, sum(a.n) OVER (PARTITION BY {by}) {source}", False),
            (f"SELECT {self.aggregates()} {source}", False),
            (f"SELECT a.n, {self.aggregates()} {source} GROUP BY a.n HAVING count(*) > 1 ORDER BY count(*), 1 LIMIT 4", True),
            (f"SELECT {self.aggregates()} {source} GROUP BY {self.pick('a.k', 'a.t, a.n', 'ROLLUP (a.n)')}", False),
            (f"SELECT a.id, rank() OVER (PARTITION BY a.t ORDER BY a.n), count(*) OVER () {source} ORDER BY {ids} LIMIT 9", True),
            lambda: (f"SELECT a.* {source} ORDER BY a.n {order}, {ids} LIMIT {self.number(0)} OFFSET {self.number(0)}", True),
            (f"SELECT {self.pick('a.n', '-a.id AS n', 'a.d AS n', '(-a.n)::text AS n')} {source} ORDER BY n {order}, {ids} LIMIT 2", True),
            lambda: (f"SELECT a.n {source} {self.pick('UNION', 'EXCEPT ALL')} SELECT a.k {self.source()[0]}", False),
        )
        if self.rng.random() < 0.05:
            text = f"WITH users AS ({self.subquery()}) {text}"
        elif self.rng.random() < 0.15:
            text = f"WITH {self.pick('messages', 'flags')} AS (SELECT * FROM {self.table()} a WHERE {self.condition('a')}) {text}"
        return text, ordered

    def write(self):
        return self.pick(
            lambda: f"UPDATE {self.table()} a SET n = n + 1 WHERE {self.condition('a')} RETURNING *",
            lambda: f"DELETE FROM messages a USING {self.table()} b WHERE a.k = b.k AND {self.condition('ab')} RETURNING a.*",
            lambda: f"UPDATE messages a SET n = b.n FROM {self.table()} b WHERE a.n = b.id AND {self.condition('ab')} RETURNING a.*",
            lambda: f"INSERT INTO messages (id, k, t) VALUES (-1, {self.number()} + 0, 'x'), (-2, 3, DEFAULT), (-3, '4', NULL) RETURNING *",
            lambda: f"INSERT INTO messages SELECT -a.id, a.k FROM users a WHERE {self.condition('a')} RETURNING *",
        )


@pytest.fixture(scope="module")
def pair(server, tmp_path_factory):
    rng = random.Random(0)
    url = server.create_database("unsharded")
    with psycopg.connect(url, autocommit=True, cursor_factory=psycopg.RawCursor) as plain:
        plain.execute(SCHEMA)
        for table, count in ROWS.items():
            for row in range(count):
                n, t, d = (rng.choice([None, *map(str, range(9))]) for _ in range(3))
                values = (row - 1 if table == "users" else rng.randint(-1, 10), n, str(row) if table == "tags" else t, d)
                plain.execute(f"INSERT INTO {table} (k, n, t, d) VALUES ($1, $2, $3, $4)", values)
        database = ShardedDatabase(tmp_path_factory.mktemp("database"), dict.fromkeys("abc", server), tables=TABLES).init(SCHEMA, buckets=4)
        assert "messages: 50 rows verified" in database.run("import", url)
        with database.router() as router, router.connect(cursor_factory=psycopg.RawCursor) as routed:
            yield plain, routed, router, database.shard_map()


def outcome(connection, text, parameters, ordered, prepare):
    cursor = connection.execute(text, parameters, prepare=prepare)
    rows = cursor.fetchall()
    return [(column.name, column.type_code) for column in cursor.description], rows if ordered else Counter(rows)


@pytest.mark.parametrize("seeds", [range(400), pytest.param(range(400, 3000), marks=pytest.mark.slow)], ids=["quick", "long"])
def test_reads_match_an_unsharded_server(pair, seeds):
    plain, routed, router, shard_map = pair
    for seed in seeds:
        generator = Generator(seed)
        text, ordered = generator.read()
        if seed % 4 and plan_statement(text.encode(), shard_map).all_buckets:
            continue  # cross-shard reads are common and expensive
        arguments = (text, generator.parameters, ordered, seed % 5 == 0)
        try:
            expected = outcome(plain, *arguments)
        except psycopg.errors.FeatureNotSupported:
            continue  # PostgreSQL cannot plan some FULL JOINs
        for _ in range(2):  # the second run uses cached plans
            assert outcome(routed, *arguments) == expected, (seed, text, generator.parameters)
    for route in ("single_shard", "cross_shard"):
        assert router.metric("pilotfish_database_statements_total", route=route) > len(seeds) / 4


def test_writes_match_an_unsharded_server(pair):
    plain, routed, *_ = pair
    for seed in range(examples(500)):
        generator = Generator(seed)
        arguments = (generator.write(), generator.parameters, False, False)
        with plain.transaction(force_rollback=True), routed.transaction(force_rollback=True):
            if arguments[0].startswith("INSERT") and (None in arguments[1] or "NULL + 0" in arguments[0]):
                continue
            assert outcome(routed, *arguments) == outcome(plain, *arguments), (seed, arguments)
            state = ("SELECT * FROM messages m JOIN plans p ON p.id = 1 + abs(m.id) % 5", [], False, False)
            assert outcome(routed, *state) == outcome(plain, *state), (seed, arguments)


@pytest.mark.parametrize(
    "shape",
    [
        "k = {}",
        "k = -{}",
        "k = {}e0",
        "k = 0x{}",
        "k = 0_{}",
        "k = ' +{} '",
        "k = E'{}'",
        "k = E'\\6{}'",
        "k = $${}$$",
        "k = '0'\n'{}'",
        "k = /* 1 ' */ {}",
        "'é''1' <> '' AND \"k\" = {}",
        "k = 1 + {}",
        "k = {} IS NOT TRUE",
        "k = 1844674407370955161{}",
        "public.users.k >= {}",
        "k IN (SELECT k FROM tags WHERE t = '{}x'::varchar(1))",
        "k IN (SELECT k FROM tags WHERE t = '{} '::char(2))",
    ],
)
def test_statements_of_one_shape_keep_their_own_keys(pair, shape):
    plain, routed, *_ = pair
    for digit in range(8):
        text = f"SELECT * FROM users WHERE {shape.format(digit)} ORDER BY k"
        assert routed.execute(text).fetchall() == plain.execute(text).fetchall(), text


@pytest.mark.parametrize(
    "query",
    [
        "SELECT DISTINCT page.id AS ids, page.t FROM (SELECT id, t FROM messages) page ORDER BY page.t, id LIMIT 9 OFFSET 1",
        "SELECT DISTINCT m.* FROM messages m, plans ORDER BY m.id LIMIT 3",
        "SELECT DISTINCT m.n AS number FROM messages m ORDER BY n DESC",
        "SELECT DISTINCT count(*) FROM messages GROUP BY n ORDER BY count(*)",
        "SELECT DISTINCT ON (k) CASE WHEN n > 3 THEN 0 ELSE k END FROM messages ORDER BY k",
        "SELECT coalesce(t::char(4), 'x') FROM messages ORDER BY id",
        "SELECT id, unnest(ARRAY[5, 3, 4, 1, 2]) FROM messages ORDER BY id LIMIT 23",
        "SELECT count(*) FROM messages a JOIN messages b ON a.k = b.k AND a.ctid < b.ctid",
    ],
)
def test_merged_rows_match_an_unsharded_server(pair, query):
    plain, routed, *_ = pair
    assert routed.execute(query).fetchall() == plain.execute(query).fetchall()


@pytest.mark.parametrize(("table", "column"), [("users", "k"), ("plans", "id")])
def test_optimistic_locking_by_xmin(pair, table, column):
    _, routed, *_ = pair
    with routed.transaction(force_rollback=True):
        for key in range(1, 6):
            [(version,)] = routed.execute(f"SELECT t.xmin FROM {table} t JOIN users u ON t.{column} = u.k WHERE u.k = {key}")
            update = f"UPDATE {table} SET n = 1 WHERE {column} = {key} AND xmin = '{version}'"
            assert [routed.execute(update).rowcount for _ in range(2)] == [1, 0]
