"""Scripts whose every statement must give the same rows, tag or error through the router as on one plain server."""

import asyncio
import subprocess
from contextlib import suppress

import asyncpg
import psycopg
import pytest

from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.programs import require_program
from tests.harness.wait import BOUND_S, wait_until

TABLES = {
    **{
        name: {"key": "owner"}
        for name in ("notes", "files", "events", "late", "secrets", "typed", "logs", "wide", "posts", "carts", "lines", "sold")
    },
    **{name: {"key": "owner"} for name in ("vouchers", "threads", "replies", "drawn", "drawn_too", "letters", "stamps")},
    "names": {"key": "name"},
    "codes": {"key": "code"},
    "authors": {"key": "id"},
    "kinds": {"reference": True},
}
# One statement per line. A line that starts with ! must fail.
UNSHARDED = {
    "schemas and functions": """
        CREATE SCHEMA shop
        SET search_path = shop, public
        CREATE TABLE items (id serial PRIMARY KEY, name text UNIQUE, edits int DEFAULT 0)
        CREATE SEQUENCE tickets
        CREATE FUNCTION total() RETURNS bigint RETURN (SELECT count(*) FROM items)
        CREATE FUNCTION edited() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.edits = total(); RETURN NEW; END$$
        CREATE TRIGGER edited BEFORE UPDATE ON items FOR EACH ROW EXECUTE FUNCTION edited()
        CREATE PROCEDURE add(text) LANGUAGE sql AS 'INSERT INTO items (name) VALUES ($1)'
        CALL add('a')
        DO $$BEGIN INSERT INTO items (name) VALUES ('b'); END$$
        DO $$BEGIN CREATE TABLE made (n int); INSERT INTO made VALUES (1); END$$
        DELETE FROM made
        ALTER TABLE made ADD needed int NOT NULL
        !INSERT INTO items (name) VALUES ('a')
        UPDATE items SET name = upper(name) RETURNING *
        SELECT nextval('tickets'), nextval('tickets'), setval('tickets', 10), total()
        CREATE MATERIALIZED VIEW frozen AS SELECT name FROM items
        SELECT * INTO copied FROM items
        CREATE INDEX CONCURRENTLY by_edits ON items (edits)
        DROP INDEX CONCURRENTLY by_edits
        CREATE TABLE parts (day int) PARTITION BY RANGE (day); CREATE TABLE early PARTITION OF parts FOR VALUES FROM (0) TO (9)
        INSERT INTO parts VALUES (1)
        TRUNCATE items; REFRESH MATERIALIZED VIEW frozen
        SELECT (SELECT count(*) FROM frozen), (SELECT count(*) FROM copied), (SELECT count(*) FROM early)
        VACUUM ANALYZE items
        SELECT table_schema, table_name FROM information_schema.tables WHERE table_schema ~ '^(shop|pilot)' ORDER BY 2
        BEGIN; CREATE TABLE undone (); SAVEPOINT s; DROP TABLE undone; ROLLBACK TO s; TABLE undone
        ROLLBACK
        !TABLE undone
        !SELECT missing()
        DROP SCHEMA shop CASCADE""",
    "session state": """
        CREATE TABLE counted (id serial, n int)
        INSERT INTO counted (n) VALUES (1)
        SELECT lastval(), currval('counted_id_seq')
        SELECT set_config('app.team', 'red', false)
        BEGIN; SELECT set_config('app.team', 'blue', true); SELECT current_setting('app.team')
        COMMIT; SELECT current_setting('app.team')
        CREATE TEMP TABLE counted (m int)
        CREATE INDEX ON counted (m); INSERT INTO counted VALUES (5)
        SET TIME ZONE 'Asia/Tokyo'
        TABLE counted
        DROP TABLE counted
        TABLE counted
        DECLARE held CURSOR WITH HOLD FOR SELECT generate_series(1, 3)
        FETCH 2 held
        PREPARE twice (int) AS SELECT 2 * $1
        SET work_mem = '5MB'
        EXECUTE twice (4)
        FETCH ALL held
        CLOSE held; DEALLOCATE twice
        !EXECUTE twice (4)
        SELECT pg_advisory_lock(1), pg_advisory_unlock(1), pg_advisory_unlock(1)
        SELECT lo_unlink(lo_from_bytea(0, 'x'))
        DISCARD ALL
        SELECT current_setting('TimeZone'), nullif(current_setting('app.team', true), '')""",
}
SHARDED = {
    "writes without the key": """
        CREATE TABLE owners (id int PRIMARY KEY, name text); INSERT INTO owners SELECT n, 'owner ' || n FROM generate_series(1, 12) n
        CREATE TABLE notes (id bigserial PRIMARY KEY, owner int NOT NULL REFERENCES owners ON DELETE CASCADE, n int CHECK (n > 0))
        ALTER TABLE notes ADD t varchar(3)
        CREATE TABLE files (id serial PRIMARY KEY, owner int NOT NULL, note bigint REFERENCES notes ON DELETE CASCADE INITIALLY DEFERRED)
        CREATE TABLE IF NOT EXISTS files (id serial PRIMARY KEY, owner int NOT NULL, note bigint REFERENCES notes)
        ALTER TABLE files ADD IF NOT EXISTS note bigint REFERENCES notes, ADD FOREIGN KEY (note) REFERENCES notes ON DELETE CASCADE
        INSERT INTO notes (owner, n, t) VALUES (1, 1, 'a'), (2, '2', NULL), (3, 3.2, DEFAULT), (4, 4, E'\\\\"') RETURNING owner, n, t
        INSERT INTO notes (owner, n) SELECT id, id * 10 FROM owners RETURNING owner
        INSERT INTO notes (owner, n) SELECT * FROM unnest('{6,7,8}'::int[], '{6,7,8}'::int[])
        INSERT INTO notes (owner, n) SELECT 13 - owner, n + 1000 FROM notes
        INSERT INTO files (owner, note) SELECT owner, id FROM notes
        !INSERT INTO notes (owner, t) VALUES (1, 'ok'), (2, 'ok'), (3, 'ok'), (4, 'long')
        !INSERT INTO notes (owner, n) VALUES (1, 1), (2, 1), (3, 1), (4, -1)
        !INSERT INTO notes (owner) VALUES (1), (2), (99)
        UPDATE notes SET owner = owner, t = 'x' WHERE n < 5
        UPDATE notes SET t = right(name, 2) FROM owners WHERE owners.id = owner AND n > 1000
        DELETE FROM notes WHERE n IN (SELECT n FROM notes ORDER BY n DESC LIMIT 3)
        CREATE TEMP TABLE fixes AS SELECT owner AS who, max(n) AS top FROM notes GROUP BY 1
        UPDATE notes SET t = 'top' FROM fixes WHERE who = owner AND n = top
        DELETE FROM owners WHERE id IN (2, 3)
        INSERT INTO notes (id, owner, n) SELECT id, owner, 1 FROM notes ON CONFLICT (id) DO UPDATE SET n = notes.n + 1
        SELECT m.owner, m.n, t, count(f.id) FROM notes m LEFT JOIN files f ON note = m.id GROUP BY m.id ORDER BY 1, 2
        SELECT name, count(m.id) FROM owners o LEFT JOIN notes m ON owner = o.id GROUP BY o.id ORDER BY o.id
        SELECT DISTINCT t FROM notes ORDER BY t DESC LIMIT 4 OFFSET 1
        SELECT n FROM notes ORDER BY n LIMIT 2 FOR UPDATE
        SELECT 1 FROM notes LIMIT 30
        SELECT n FROM notes WHERE n BETWEEN 1 AND 99999999999 AND t IN ('x', E'\\\\', '''') AND n <> '2'::int2 AND n < 9e9 ORDER BY n
        SELECT n FROM notes WHERE n BETWEEN 3 AND 5 AND t IN ('y', E'x', 'a') AND n <> '3'::int2 AND n < 8e8 /* b */ ORDER BY n
        !UPDATE notes SET t = 'too long' WHERE n > int4 '0'
        DECLARE held CURSOR WITH HOLD FOR SELECT n FROM notes ORDER BY n
        FETCH 3 held; CLOSE held
        SELECT setval(pg_get_serial_sequence('notes', 'id'), 1000000) > max(id) FROM notes
        INSERT INTO notes (owner) SELECT id FROM owners RETURNING id > 1000000
        CREATE INDEX CONCURRENTLY IF NOT EXISTS by_t ON notes (t)
        CREATE INDEX CONCURRENTLY by_n ON notes (n) WHERE n > 1
        CREATE INDEX CONCURRENTLY IF NOT EXISTS by_n ON notes (n)
        !CREATE UNIQUE INDEX CONCURRENTLY once ON notes (owner)
        DROP INDEX IF EXISTS once
        SELECT indexdef FROM pg_indexes WHERE tablename ~ '^(notes|files)' ORDER BY 1
        SELECT conname, pg_get_constraintdef(oid), conkey, confkey FROM pg_constraint WHERE conrelid = 'files'::regclass ORDER BY 1
        SELECT relkind, indkey::text, indnatts FROM pg_class JOIN pg_index ON indrelid = oid WHERE relname = 'files'
        SELECT constraint_name, column_name FROM information_schema.key_column_usage WHERE table_name = 'files' ORDER BY 1
        ALTER TABLE files RENAME TO attachments; SELECT count(*) FROM attachments
        BEGIN; LOCK notes; TRUNCATE notes CASCADE; COMMIT
        SELECT count(*) FROM attachments""",
    "reference tables": """
        CREATE TABLE kinds (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, parent int REFERENCES kinds, n int)
        ALTER TABLE kinds ADD token uuid DEFAULT gen_random_uuid()
        CREATE TABLE events (owner int, kind int REFERENCES kinds ON DELETE SET NULL, number int, PRIMARY KEY (owner, number))
        CREATE FUNCTION doubled() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.n = 2 * NEW.n; RETURN NEW; END$$
        CREATE TRIGGER doubled BEFORE INSERT ON kinds FOR EACH ROW EXECUTE FUNCTION doubled()
        BEGIN; INSERT INTO kinds (parent, n) VALUES (2, 1), (1, 2), (NULL, 3)
        INSERT INTO events SELECT n, 1 + n % 3, 1 FROM generate_series(1, 30) n; END
        ALTER TABLE kinds ADD drawn float DEFAULT random()
        UPDATE kinds SET n = n + 1, token = gen_random_uuid()
        SET session_replication_role = replica; INSERT INTO kinds (n) VALUES (7); RESET session_replication_role
        INSERT INTO events SELECT n, 4, 4 FROM generate_series(1, 9) n
        DELETE FROM kinds WHERE id = 3
        SELECT kind, n, count(*), count(DISTINCT (token, drawn)) FROM events LEFT JOIN kinds ON id = kind GROUP BY 1, 2 ORDER BY 1
        !INSERT INTO events VALUES (1, 1, 1)
        !INSERT INTO events VALUES (4, 3, 2)
        CREATE TABLE logs (owner int, number int, CONSTRAINT logged FOREIGN KEY (owner, number) REFERENCES events)
        INSERT INTO logs VALUES (5, 1)
        !DELETE FROM events WHERE number = 1""",
    "keys that come later or are padded": """
        CREATE TABLE late (id serial PRIMARY KEY)
        ALTER TABLE late ADD owner int; INSERT INTO late (owner) SELECT generate_series(1, 20)
        SELECT count(DISTINCT id), sum(owner) FROM late
        CREATE TABLE names (name varchar(9) PRIMARY KEY); INSERT INTO names SELECT 'n' || n FROM generate_series(1, 20) n
        CREATE TABLE padded (code char(6)); INSERT INTO padded SELECT 'n' || n FROM generate_series(1, 20) n
        SELECT count(*) FROM names JOIN padded ON name = code
        SELECT name FROM names WHERE name IN ('n1  '::char(6), 'n2'::char(6), 'n3'::char(6)) ORDER BY 1
        SELECT name FROM names WHERE name = (SELECT max(code) FROM padded)""",
    "keys that are too long, and upserts": """
        CREATE TABLE codes (code varchar(3) PRIMARY KEY, n int DEFAULT 0)
        INSERT INTO codes VALUES ('a     '); INSERT INTO codes VALUES ('b     '); INSERT INTO codes VALUES ('é     ')
        INSERT INTO codes VALUES ('cde   '); INSERT INTO codes VALUES ('fgh   '); INSERT INTO codes VALUES ('éé  ')
        INSERT INTO codes SELECT n || '      ' FROM generate_series(1, 20) n
        !INSERT INTO codes VALUES ('long')
        !INSERT INTO codes VALUES ('x'), ('y'), ('z'), ('long')
        SELECT count(*) FROM codes WHERE code = 'a     '
        SELECT code FROM codes WHERE code IN ('a  ', 'é  ', 'cde', '17 ') ORDER BY 1
        INSERT INTO codes VALUES ('cde') ON CONFLICT (code) DO UPDATE SET n = 1 RETURNING code, (xmax = 0) AS inserted
        INSERT INTO codes AS c VALUES ('new') ON CONFLICT (code) DO UPDATE SET n = 1 RETURNING c.xmax::text, xmax <> 0
        INSERT INTO codes VALUES ('p'), ('fgh'), ('q'), ('new') ON CONFLICT (code) DO UPDATE SET n = 2 RETURNING xmax::text::int > 0
        WITH up AS (INSERT INTO codes VALUES ('p') ON CONFLICT (code) DO UPDATE SET n = 3 RETURNING xmax = 0 AS new) TABLE up""",
    "views": """
        CREATE TABLE authors (id int PRIMARY KEY, name text); INSERT INTO authors SELECT n, 'a' || n FROM generate_series(0, 11) n
        CREATE TABLE posts (id serial PRIMARY KEY, owner int, n int)
        INSERT INTO posts (owner, n) SELECT n % 9, n FROM generate_series(1, 50) n
        CREATE TABLE featured (n int); INSERT INTO featured VALUES (3), (4), (5), (6)
        CREATE VIEW even AS SELECT * FROM posts WHERE n % 2 = 0
        CREATE VIEW counts (who, name, posts) AS SELECT a.id, name, count(n) FROM authors a LEFT JOIN even ON owner = a.id GROUP BY a.id
        CREATE VIEW unmatched AS SELECT owner, name FROM authors a LEFT JOIN even ON owner = a.id
        CREATE VIEW latest AS SELECT owner, n FROM posts ORDER BY n DESC LIMIT 5
        CREATE VIEW by_id AS SELECT owner, n, count(*) FROM posts GROUP BY id
        CREATE VIEW shown AS SELECT owner, n, rank() OVER (ORDER BY n) FROM posts JOIN featured USING (n)
        CREATE VIEW summary AS SELECT count(*) AS authors, max(posts), (SELECT min(n) FROM latest) FROM counts
        SELECT n FROM even WHERE owner = 4 ORDER BY n
        SELECT * FROM counts ORDER BY posts DESC, who LIMIT 11
        SELECT name FROM unmatched WHERE owner IS NULL ORDER BY 1
        SELECT * FROM latest WHERE owner IN (1, 2, 7) ORDER BY n
        SELECT public.latest.n FROM public.latest
        SELECT count(*), sum(n) FROM by_id
        SELECT * FROM shown s (who) WHERE who > 4 ORDER BY 1
        WITH posts AS (SELECT 1) SELECT * FROM summary, posts
        SELECT name, n FROM counts JOIN latest ON owner = who ORDER BY n
        UPDATE authors SET name = 'busy' FROM counts WHERE who = id AND posts > 2
        DELETE FROM posts WHERE n IN (SELECT n FROM latest)
        INSERT INTO posts (owner, n) SELECT who, 100 + posts FROM counts WHERE name = 'busy'
        TABLE summary
        BEGIN; CREATE OR REPLACE VIEW even AS SELECT * FROM posts WHERE n > 40; SELECT sum(posts) FROM counts; COMMIT
        ALTER VIEW latest RENAME TO newest; SELECT n FROM newest
        !DROP VIEW even
        DROP VIEW even CASCADE
        !TABLE summary""",
    "values in transit": """
        CREATE DOMAIN code AS varchar(3); CREATE DOMAIN rank AS int NOT NULL DEFAULT 3; CREATE EXTENSION pg_trgm
        CREATE TABLE vouchers (id serial, owner int DEFAULT current_setting('app.owner')::int, code code, more code[], rank rank, meta json)
        !INSERT INTO vouchers (owner, code) VALUES (1, 'ok'), (2, 'ok'), (3, 'long'), (4, 'ok')
        !INSERT INTO vouchers (owner, more) SELECT n, ARRAY['long'] FROM generate_series(1, 9) n
        INSERT INTO vouchers (owner, rank, more) VALUES (1, 1, '{a}'), (2, DEFAULT, NULL), (3, DEFAULT, '{b}'), (NULL, 4, '{}')
        INSERT INTO vouchers (owner, meta) VALUES (NULL, '[1]'); INSERT INTO vouchers (owner, code) VALUES (NULL, 'abc')
        SET app.owner = 7; INSERT INTO vouchers (code) VALUES ('abd'); SET app.owner = 8; INSERT INTO vouchers (code) VALUES ('abe')
        SELECT owner, rank, (coalesce(more::text[], '{none}'))[1] FROM vouchers ORDER BY (rank > 1 OR owner > 2) IS NULL, 1, 2
        SELECT count(DISTINCT token) FROM (WITH batch AS (SELECT gen_random_uuid() AS token) SELECT token FROM vouchers, batch) s
        SELECT count(DISTINCT token) FROM vouchers, gen_random_uuid() token
        SELECT set_limit(0.9); SELECT count(*) FROM vouchers WHERE code % 'abc'
        SELECT show_limit() FROM vouchers
        CREATE TABLE totals (who int, n bigint, top int); INSERT INTO totals SELECT generate_series(1, 8)
        UPDATE totals SET (n, top) = (SELECT count(*), max(rank) FROM vouchers WHERE owner = who) RETURNING *
        INSERT INTO vouchers (owner, rank) SELECT n, 99 FROM generate_series(1, 900) n RETURNING rank
        UPDATE vouchers SET code = 'x' WHERE rank = 99 RETURNING code; DELETE FROM vouchers WHERE rank = 99 RETURNING rank
        DELETE FROM vouchers WHERE owner IS NULL; ALTER TABLE vouchers ADD PRIMARY KEY (id); UPDATE vouchers SET meta = '{}'
        SELECT v.meta, v.meta ->> 'a', count(who), count(v.meta) FROM vouchers v LEFT JOIN totals ON top = rank GROUP BY v.id ORDER BY 3""",
    "triggers and functions within one key": """
        CREATE TABLE threads (owner int PRIMARY KEY, replies int DEFAULT 0, updated_at int DEFAULT 0)
        CREATE TABLE replies (owner int REFERENCES threads, n int); INSERT INTO threads SELECT generate_series(1, 9)
        CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW."updated_at" = OLD.updated_at + 1; RETURN NEW; END$$
        CREATE TRIGGER touch BEFORE UPDATE ON threads FOR EACH ROW EXECUTE FUNCTION touch()
        CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql AS $$DECLARE total threads.replies%TYPE; BEGIN \
            SELECT count(*) INTO total FROM replies r WHERE r.owner IN (NEW.owner, OLD.owner); \
            UPDATE threads SET replies = total WHERE owner = NEW.owner OR owner = OLD.owner; RETURN NULL; END$$
        CREATE TRIGGER tally AFTER INSERT OR DELETE ON replies FOR EACH ROW EXECUTE FUNCTION tally()
        INSERT INTO replies SELECT 1 + n % 9, n FROM generate_series(1, 30) n; DELETE FROM replies WHERE n < 5
        CREATE FUNCTION reply(who int) RETURNS bigint LANGUAGE sql AS \
            'INSERT INTO replies VALUES (who, 0); SELECT count(*) FROM replies WHERE owner = $1'
        SELECT reply(1); SELECT reply(2); SELECT * FROM reply(3); SELECT reply('4'), replies FROM threads WHERE owner = 4
        SELECT reply(who => 5); CREATE PROCEDURE clear(n int, who int) LANGUAGE sql AS 'DELETE FROM replies WHERE owner = who'
        CALL clear(1, 6); CALL clear(1, who => 7); CALL clear(who => 8, n => 1); CALL clear(1, 9)
        SELECT reply(owner) FROM threads WHERE owner = 6
        CREATE FUNCTION sent(int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT sum(n) FROM replies WHERE owner = $1'
        SELECT owner, sent(owner) FROM threads t ORDER BY sent(t.owner), 1 LIMIT 7; SELECT sum(sent(owner)) FROM threads
        SELECT t.owner, total FROM threads t, sent(t.owner) total ORDER BY 2, 1
        UPDATE threads SET replies = sent(owner) WHERE sent(owner) > 50
        CREATE OR REPLACE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql AS $$DECLARE who int := NEW.owner; BEGIN \
            IF who IS NULL THEN who = OLD.owner; END IF; UPDATE threads SET replies = -1 WHERE owner = who; \
            UPDATE threads SET replies = replies - 1 WHERE owner = coalesce(NEW.owner, OLD.owner); RETURN NULL; END$$
        DELETE FROM replies WHERE n IN (10, 11, 12)
        SELECT * FROM threads ORDER BY 1
        CREATE OR REPLACE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ /* begin */ #variable_conflict use_column \
            <<top>> DECLARE n int; BEGIN RAISE '% % % %', TG_TABLE_SCHEMA, TG_TABLE_NAME, TG_RELNAME, TG_RELID::regclass; END top$$
        !UPDATE threads SET replies = 0 WHERE owner = 1
        !UPDATE threads SET replies = 0 WHERE owner = 3
        SELECT prosrc, pg_get_functiondef(oid) FROM pg_proc WHERE proname = 'touch'
        CREATE SCHEMA queue; CREATE TABLE queue.jobs (name text) PARTITION BY LIST (name)
        CREATE FUNCTION queue.open(text) RETURNS void LANGUAGE plpgsql AS \
            $$BEGIN EXECUTE format('CREATE TABLE queue.%I PARTITION OF queue.jobs FOR VALUES IN (%1$L)', $1); END$$
        SELECT queue.open('mail'); INSERT INTO queue.jobs VALUES ('mail'); TABLE queue.mail; DROP SCHEMA queue CASCADE""",
    "writes inside WITH": """
        CREATE TABLE carts (owner serial PRIMARY KEY, n int); CREATE TABLE lines (owner int, n int); CREATE TABLE sold (owner int, n int)
        CREATE TABLE prices (n int, price int); INSERT INTO prices SELECT n, 10 * n FROM generate_series(1, 9) n
        WITH c AS (INSERT INTO carts (n) VALUES (1) RETURNING owner) INSERT INTO lines SELECT owner, 7 FROM c
        SELECT c.n, l.n FROM carts c JOIN lines l USING (owner)
        DELETE FROM carts; DELETE FROM lines; INSERT INTO carts SELECT n, n FROM generate_series(1, 8) n
        """
    + "\n        ".join(
        f"""WITH c AS (UPDATE carts SET n = n + 1 WHERE owner = {key} RETURNING n, owner AS who) INSERT INTO lines SELECT who, n FROM c
        WITH moved AS (DELETE FROM lines WHERE owner = {key} RETURNING *) INSERT INTO sold SELECT * FROM moved RETURNING *
        WITH l AS (INSERT INTO lines VALUES ({key}, 2) RETURNING *) UPDATE carts c SET n = c.n + l.n FROM l WHERE c.owner = l.owner
        WITH c AS (UPDATE carts SET n = 3 WHERE owner = {key} RETURNING n) SELECT *, (SELECT sum(n) FROM carts) FROM c NATURAL JOIN prices
        WITH l AS (DELETE FROM lines WHERE owner = {key} RETURNING n) SELECT s.owner FROM l JOIN sold s ON s.n > l.n ORDER BY 1"""
        for key in range(1, 6)
    )
    + """
        WITH c AS (UPDATE carts SET n = n + 1 RETURNING *) SELECT * FROM c ORDER BY owner DESC LIMIT 3
        WITH c (who, m) AS (UPDATE carts SET n = 2 WHERE owner IN (1, 2, 3, 4) RETURNING *) SELECT sum(price) FROM c JOIN prices ON m = n
        !WITH c AS (DELETE FROM carts RETURNING n) SELECT 1 / (count(*) - 8) FROM c
        WITH moved AS (DELETE FROM carts WHERE owner > 5 RETURNING *) INSERT INTO sold SELECT * FROM moved
        WITH c AS (UPDATE carts SET n = 7 RETURNING owner) INSERT INTO lines SELECT owner, count(*) FROM c GROUP BY 1
        CREATE TABLE kept (who, n) AS SELECT owner, sum(n) FROM lines GROUP BY 1; SELECT * FROM kept ORDER BY 1
        !SELECT 1 / (owner - 3) INTO failed FROM lines
        DROP TABLE sold; SELECT * INTO sold FROM lines WHERE owner > 1; SELECT count(*) FROM sold WHERE owner = 4; CREATE TABLE failed ()
        WITH lines AS (DELETE FROM lines RETURNING *) SELECT count(*), sum(owner) FROM lines
        SELECT * FROM carts FULL JOIN sold USING (owner) ORDER BY 1, 3""",
}


@pytest.fixture(scope="module")
def database(server, tmp_path_factory):
    return ShardedDatabase(tmp_path_factory.mktemp("database"), {"a": server, "b": server}, tables=TABLES).init(buckets=4)


@pytest.fixture(scope="module")
def router(database):
    with database.router() as running:
        yield running
        assert running.event("database_session_failed") is None
        wait_until(lambda: not running.metric("pilotfish_database_pool", state="busy"), "all connections to return to their pools")


@pytest.fixture(scope="module")
def plain_url(server):
    return server.create_database("plain")


def outcome(connection, sql, parameters=None, **options):
    try:
        cursor = connection.execute(sql, parameters, **options)
    except psycopg.Error as error:
        return "error", error.sqlstate, error.diag.message_primary, error.diag.table_name, error.diag.constraint_name
    results = cursor.results() if hasattr(cursor, "results") else [cursor]
    return [
        (result.statusmessage, result.description and [column.name for column in result.description] + result.fetchall())
        for result in results
    ]


@pytest.mark.parametrize("name", [*UNSHARDED, *SHARDED])
def test_script_gives_the_same_results(router, plain_url, name):
    with router.connect(prepare_threshold=None) as routed, psycopg.connect(plain_url, autocommit=True, prepare_threshold=None) as plain:
        for line in (UNSHARDED | SHARDED)[name].strip().splitlines():
            sql = line.strip().removeprefix("!")
            expected = outcome(plain, sql)
            assert (expected[0] == "error") == line.strip().startswith("!"), (sql, expected)
            found = outcome(routed, sql)
            compared = slice(2 if "UNIQUE INDEX" in sql else None)  # it fails on a partition's temporary index
            assert found[compared] == expected[compared], sql


def test_parameter_that_is_also_a_padded_string_finds_its_key(router):
    with router.connect(cursor_factory=psycopg.RawCursor) as db:
        db.execute("CREATE TABLE IF NOT EXISTS names (name varchar(9) PRIMARY KEY)")
        for name in "abcdefgh":
            db.execute("INSERT INTO names VALUES ($1)", [name])
            assert db.execute("SELECT $1::bpchar IS NULL FROM names WHERE name = $1", [name + "  "]).fetchall() == [(False,)]


def test_session_state_stays_with_its_client(router):
    with router.connect() as holder, router.connect() as other:
        holder.execute("CREATE FUNCTION use_tokyo() RETURNS void LANGUAGE plpgsql AS $$BEGIN SET TIME ZONE 'Asia/Tokyo'; END$$")
        holder.execute("SELECT use_tokyo()")
        assert [db.execute("SHOW timezone").fetchone() for db in (other, holder)] == [("UTC",), ("Asia/Tokyo",)]
        holder.execute("SELECT pg_advisory_lock(7); CREATE TEMP TABLE mine ()")
        assert other.execute("SELECT pg_try_advisory_lock(7), to_regclass('mine')").fetchone() == (False, None)
        holder.close()
        wait_until(lambda: other.execute("SELECT pg_try_advisory_lock(7)").fetchone()[0], "the lock to be released")


def test_last_value_is_never_another_clients(router):
    with router.connect() as first, router.connect() as second:
        first.execute("CREATE TABLE numbered (id serial); CREATE TABLE unnumbered (n int)")
        for _ in range(3):
            own = first.execute("INSERT INTO numbered DEFAULT VALUES RETURNING id").fetchone()
            second.execute("INSERT INTO numbered DEFAULT VALUES")
            first.execute("INSERT INTO unnumbered VALUES (1)")
            with suppress(psycopg.errors.ObjectNotInPrerequisiteState):
                assert first.execute("SELECT lastval()").fetchone() == own
        assert second.execute("SELECT lastval()").fetchone() == (own[0] + 1,)


def test_values_of_one_connection_are_right_or_refused(router):
    with router.connect() as connection:
        connection.execute("CREATE TABLE drawn (id bigserial, owner int NOT NULL, n bigint)")
        connection.execute("CREATE TABLE drawn_too (id bigserial, owner int NOT NULL)")
        connection.execute("INSERT INTO drawn (owner) SELECT generate_series(1, 20)")
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState):
            connection.execute("SELECT lastval()")
        answers = []
        for owner in range(1, 9):
            own = connection.execute("INSERT INTO drawn (owner) VALUES (%s) RETURNING id", [owner]).fetchone()
            of_sequence = ("currval('drawn_id_seq')", "('drawn_id_seq'::regclass).currval", "pg_sequence_last_value('drawn_id_seq')")
            for call in (*of_sequence, "lastval()", "pg_backend_pid()", "txid_current()"):
                with pytest.raises(psycopg.errors.FeatureNotSupported, match="differs between shards"):
                    connection.execute(f"UPDATE drawn SET n = 1 WHERE id = {call}")
            labelled = connection.execute("UPDATE drawn SET n = 1 WHERE owner = %s AND id = currval('drawn_id_seq') RETURNING id", [owner])
            assert labelled.fetchall() == [own]
            other = connection.execute("INSERT INTO drawn_too (owner) VALUES (1) RETURNING id").fetchone()
            assert connection.execute("SELECT currval('drawn_too_id_seq')").fetchone() == other
            for sequence in ("'drawn_id_seq'", "pg_get_serial_sequence('drawn', 'id')"):
                with suppress(psycopg.errors.FeatureNotSupported):
                    answers.append(connection.execute(f"SELECT currval({sequence})").fetchone() == own)
        assert answers and all(answers)


@pytest.fixture(scope="module")
def letters(router):
    with router.connect() as connection:
        connection.execute("CREATE TABLE letters (id bigserial, owner int NOT NULL, root bigint DEFAULT currval('letters_id_seq'))")
        connection.execute("CREATE TABLE stamps (id bigserial, owner int NOT NULL, letter bigint DEFAULT currval('letters_id_seq'))")
        connection.execute("CREATE TABLE postings (letter bigint DEFAULT currval('letters_id_seq'))")
        connection.execute("CREATE TABLE sacks (id serial)")
        connection.execute("CREATE VIEW last_letter AS SELECT currval('letters_id_seq')")
        connection.execute("CREATE FUNCTION last_drawn() RETURNS bigint LANGUAGE sql AS 'SELECT lastval()'")
        connection.execute("CREATE FUNCTION new_sack() RETURNS bigint LANGUAGE sql AS 'INSERT INTO sacks DEFAULT VALUES; SELECT lastval()'")


@pytest.mark.usefixtures("letters")
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT last_drawn()",
        "TABLE last_letter",
        "INSERT INTO postings DEFAULT VALUES RETURNING letter",
        "INSERT INTO stamps (owner) VALUES (1) RETURNING letter",
        "INSERT INTO stamps (owner, letter) VALUES (1, DEFAULT) RETURNING letter",
    ],
)
def test_last_values_in_server_side_code_are_right_or_refused(router, sql):
    answers = []
    with router.connect() as connection:
        for owner in range(1, 13):
            with suppress(psycopg.errors.ObjectNotInPrerequisiteState), connection.transaction():
                own = connection.execute("INSERT INTO letters (owner) VALUES (%s) RETURNING id", [owner]).fetchone()
                answers.append(connection.execute(sql).fetchone() == own)
    assert answers and all(answers)


@pytest.mark.usefixtures("letters")
def test_server_side_code_reads_the_values_of_its_own_shard(router):
    with router.connect() as connection:
        for owner in range(1, 9):
            with connection.transaction():
                own = connection.execute("INSERT INTO letters (owner) VALUES (%s) RETURNING id", [owner]).fetchone()
                assert connection.execute("INSERT INTO stamps (owner) VALUES (%s) RETURNING letter", [owner]).fetchone() == own
                assert connection.execute("SELECT new_sack()").fetchone() == (owner,)
                assert connection.execute("SELECT last_drawn()").fetchone() == (owner,)
        connection.execute("INSERT INTO letters (owner) SELECT generate_series(1, 20)")
        with connection.pipeline():
            connection.cursor().executemany("INSERT INTO letters (owner) VALUES (%s)", [[owner] for owner in range(8)])
        assert connection.execute("SELECT bool_and(root = id) FROM letters").fetchone() == (True,)


def test_views_and_policies_use_the_callers_role_and_settings(router):
    with router.connect() as admin:
        admin.execute("CREATE ROLE tenant LOGIN PASSWORD 'tenant'")
        admin.execute(
            """CREATE TABLE secrets (owner int PRIMARY KEY, team text); INSERT INTO secrets SELECT n, n % 2 FROM generate_series(1, 20) n;
            CREATE VIEW whoami AS SELECT current_user::text AS name, '2025-01-01 20:00Z'::timestamptz::date::text AS day;
            ALTER TABLE secrets ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON secrets USING (team = current_setting('app.team'));
            GRANT SELECT ON secrets, whoami TO tenant"""
        )
    with router.connect(user="tenant", password="tenant", options="-c TimeZone=Asia/Tokyo") as db, db.transaction():
        db.execute("SELECT set_config(%s, %s, true)", ("app.team", "1"))
        assert db.execute("SELECT name, day, count(*) FROM whoami, secrets GROUP BY 1, 2").fetchall() == [("tenant", "2025-01-02", 10)]


def test_notifications_arrive_from_every_shard(router):
    with router.connect() as listener, router.connect() as db:
        db.execute(
            """CREATE TABLE wide (owner int PRIMARY KEY, body text);
            CREATE FUNCTION announce() RETURNS trigger LANGUAGE plpgsql AS
                $$BEGIN PERFORM pg_notify('rows', NEW.owner::text); RETURN NEW; END$$;
            CREATE TRIGGER announce AFTER INSERT ON wide FOR EACH ROW EXECUTE FUNCTION announce()"""
        )
        listener.execute("LISTEN rows")
        db.execute("BEGIN; INSERT INTO wide VALUES (99); ROLLBACK")
        for owner in range(10):
            db.execute("INSERT INTO wide VALUES (%s)", [owner])
        db.execute("INSERT INTO wide SELECT generate_series(10, 19); NOTIFY rows, '20'")
        assert sorted(int(note.payload) for note in listener.notifies(timeout=BOUND_S, stop_after=21)) == list(range(21))

        # More rows than one parameter carries, in a transaction that cannot write them anywhere.
        db.execute("UPDATE wide SET body = repeat(owner::text, 1000000)")
        db.execute("BEGIN READ ONLY")
        assert db.execute("SELECT count(DISTINCT body), sum(length(body)) FROM wide").fetchall() == [(20, 30_000_000)]
        db.execute("COMMIT")


def test_custom_types_have_the_same_oids_on_every_shard(router, database):
    database.direct("b", "CREATE TEMP TABLE shifts_oids ()")
    router.query(
        """CREATE EXTENSION hstore; CREATE TYPE mood AS ENUM ('calm', 'sad'); CREATE TYPE pair AS (first mood, rest mood[]);
        CREATE TABLE typed (owner int PRIMARY KEY, tags hstore, moods mood[], pairs pair[])"""
    )

    async def use():
        db = await asyncpg.connect(router.database_url())
        await db.set_builtin_type_codec("hstore", codec_name="pg_contrib.hstore")
        row = ({"a": "1"}, ["sad"], [("calm", ["sad", "calm"])])
        await db.executemany("INSERT INTO typed VALUES ($1, $2, $3, $4)", [(owner, *row) for owner in range(8)])
        found = [await db.fetchrow("SELECT tags, moods, pairs FROM typed WHERE owner = $1", owner) for owner in range(8)]
        for order in ("", "ORDER BY owner"):
            found += await db.fetch(f"SELECT tags, moods, pairs FROM typed WHERE moods = $1 {order}", ["sad"])
        assert [(tags, moods, [tuple(pair) for pair in pairs]) for tags, moods, pairs in found] == [row] * 24
        await db.close()

    asyncio.run(use())
    with router.connect() as db:
        [(oid,)] = db.execute("SELECT 'hstore'::regtype::oid")
        for owner in [*range(8)] * 2:
            assert db.execute(f"SELECT tags FROM typed WHERE owner = {owner}").description[0].type_code == oid
            assert db.execute("SELECT tags FROM typed WHERE owner = %s", [owner]).description[0].type_code == oid


def dump(url):
    text = subprocess.check_output([require_program("pg_dump"), "--restrict-key=key", url], text=True)
    # pg_dump names the access method only if some table is not sharded.
    ignored = ("SELECT pg_catalog.setval", "    START WITH", "SET default_table_access_method")
    return text, sorted(line for line in text.splitlines() if line and not line.startswith(ignored))


@pytest.mark.slow
@pytest.mark.timeout(900)  # it takes a minute alone, and several beside other tests
def test_dump_restores_into_one_server_and_into_shards(server, router, tmp_path):
    router.query(
        "CREATE TABLE IF NOT EXISTS late (id serial PRIMARY KEY, owner int); INSERT INTO late (owner) SELECT generate_series(1, 99)"
    )
    script, lines = dump(router.database_url())
    assert "pilotfish" not in script and "PARTITION" not in script
    shards = ShardedDatabase(tmp_path, dict.fromkeys("abc", server), tables=TABLES | {"attachments": {"key": "owner"}}).init(buckets=4)
    with shards.router() as other:
        for url in (server.create_database("restored"), other.database_url()):
            subprocess.run([require_program("psql"), "-Xq", "-vON_ERROR_STOP=1", url], input=script, text=True, check=True)
            assert dump(url)[1] == lines
            with psycopg.connect(url) as db:
                highest = db.execute("SELECT max(id) FROM late").fetchone()
                assert min(db.execute("INSERT INTO late (owner) SELECT generate_series(1, 20) RETURNING id")) > highest
        assert all(shards.direct(shard, "TABLE late") for shard in "abc")


@pytest.mark.slow
def test_parallel_restore(server, tmp_path):
    url, archive = server.create_database("archived"), tmp_path / "archive"
    tables = ("notes", "files", "events", "logs")
    server.query("CREATE TABLE owners (id int PRIMARY KEY); INSERT INTO owners SELECT generate_series(1, 50)", database="archived")
    for name in tables:
        server.query(
            f"""CREATE TABLE {name} (id serial PRIMARY KEY, owner int NOT NULL REFERENCES owners, n int); CREATE INDEX ON {name} (n);
            INSERT INTO {name} (owner) SELECT id FROM owners; CREATE TABLE plain_{name} AS TABLE {name};
            CREATE INDEX ON plain_{name} (n)""",
            database="archived",
        )
    subprocess.run([require_program("pg_dump"), "-Fc", "-f", archive, url], check=True)
    with ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES).init(buckets=4).router() as router:
        subprocess.run([require_program("pg_restore"), "--jobs=4", "--exit-on-error", "-d", router.database_url(), archive], check=True)
        assert dump(router.database_url())[1] == dump(url)[1]


@pytest.mark.slow
def test_no_password_is_needed_where_the_servers_need_none(tmp_path):
    with PostgresServer() as server:
        database = ShardedDatabase(tmp_path, {"a": server}).init(buckets=2)
        server.query("CREATE ROLE trusted LOGIN")
        rules = server.data / "pg_hba.conf"
        rules.write_text("host all trusted 127.0.0.1/32 trust\n" + rules.read_text())
        server.stop()
        server.start()
        with database.router() as router:
            router.connect(user="trusted", password="", require_auth="none").close()
            with pytest.raises(psycopg.OperationalError, match="no password supplied"):
                router.connect(password="")


@pytest.mark.slow
def test_idle_router_holds_no_connections(server, tmp_path):
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES, idle_timeout="1s").init(
        "CREATE TABLE logs (owner int)", 2
    )
    names = list(database.names.values())
    with database.router() as router, router.connect() as db:
        assert db.execute("SELECT count(*) FROM logs").fetchone() == (0,)
        wait_until(lambda: not server.query("SELECT 1 FROM pg_stat_activity WHERE datname = ANY (%s)", [names]), "connections to close")
        assert db.execute("SELECT count(*) FROM logs").fetchone() == (0,)
