"""Names and values with quotes, percent signs, backslashes and braces pass through generated SQL unchanged."""

from contextlib import closing

import pytest

from agent.database.admin.cluster import Relation, Server
from agent.database.postgres.url import parse_url
from agent.database.sql.quoting import identifier, render, text_array, verbatim
from tests.harness.postgres.sharded import ShardedDatabase

HOSTILE = ["'; SELECT 1/0; --", 'a"b', "%s %(x)s %% %", "\\' \\", "{0} {{x}} }", "$1 $$ é\n"]
TABLE, REFERENCE, KEY = (f"{name}'\"; %s %I \\ {{x}} $1" for name in ("chats", "people", "key"))


@pytest.fixture(scope="module")
def admin(server):
    with closing(Server("a", parse_url(server.create_database("quoting")))) as connected:
        yield connected


@pytest.mark.parametrize("text", HOSTILE)
def test_psycopg_and_the_renderer_quote_alike(admin, text):
    query = t"SELECT {text}::text, {text:l}, {text_array([text, text]):q}, 1-{-1}, {True}, {text:i} FROM (VALUES (7)) given ({text:i})"
    expected = [(text, text, [text, text], 2, True, 7)]
    assert admin.run(query) == expected
    assert admin.run(verbatim(render(query))) == expected
    assert admin.text(query) == text.encode()


@pytest.mark.parametrize("text", HOSTILE)
def test_relation_is_a_name_and_a_value(admin, text):
    relation = Relation(text)
    admin.run(t"CREATE TABLE {relation:i} ()")
    assert admin.value(t"SELECT relname FROM pg_class WHERE oid = {str(relation)}::regclass") == text


def test_strings_are_refused_as_sql(admin):
    for run in (admin.run, admin.column, admin.value, admin.text, render):
        with pytest.raises(TypeError, match="must be a t-string"):
            run("SELECT 1")


@pytest.mark.parametrize("template", [t"{'1':q}", t"{t'1'}", t"{1:i}", t"{'1'!r}", t"{b'1'}"], ids=range(5))
def test_renderer_refuses_what_it_cannot_quote(template):
    with pytest.raises(TypeError, match="cannot put"):
        render(template)


def test_operations_on_tables_with_hostile_names(server, tmp_path):
    table, reference, key = map(identifier, (TABLE, REFERENCE, KEY))
    schema = f"""CREATE TABLE {reference} ({key} text PRIMARY KEY);
        CREATE TABLE {table} (id serial PRIMARY KEY, {key} text NOT NULL REFERENCES {reference});"""
    rows = f"INSERT INTO {reference} SELECT unnest({render(text_array(HOSTILE))}); INSERT INTO {table} ({key}) TABLE {reference}"
    source = server.create_database("hostile")
    server.query(schema + rows, database="hostile")

    database = ShardedDatabase(tmp_path, {"a": server, "b": server}).init(schema, buckets=4)
    database.run("import", source)
    database.section["tables"] = {TABLE: {"key": KEY}}
    assert f"{len(HOSTILE)} rows verified" in database.run("distribute")
    database.configure_shard("c", server)
    database.run("add", "c")
    database.direct("c", f"SET pilotfish.reference_writes = apply; INSERT INTO {reference} VALUES ('stray')")
    database.run("verify", "--repair")
    database.run("drain", "b")

    with database.router() as router:
        router.query(f"ALTER TABLE {table} ADD note text")
        assert sorted(router.query(f"SELECT {key} FROM {table}")) == sorted((text,) for text in HOSTILE)
    assert database.direct("c", f"SELECT count(*) FROM {reference}") == [(len(HOSTILE),)]
    database.assert_clean()
