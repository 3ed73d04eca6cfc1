"""Server-side code that would see only one shard is refused, however it names the table."""

import psycopg
import pytest

from tests.harness.budget import sampled
from tests.harness.postgres.sharded import ShardedDatabase

SCHEMA = r"""
CREATE TABLE messages (owner int, body text);
CREATE TABLE rates (id int PRIMARY KEY, team text);
CREATE TABLE members (team text);
CREATE FUNCTION run(sql text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE sql; END';
CREATE FUNCTION sent(rates) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM messages WHERE owner = $1.id';
CREATE FUNCTION teams(messages) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM members';
CREATE FUNCTION longer(int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM messages WHERE length(body) > $1';
CREATE OPERATOR ### (FUNCTION = longer, RIGHTARG = int);
CREATE FUNCTION bodies() RETURNS SETOF text STABLE LANGUAGE sql AS $$SELECT E'it\'s' || body || 'x' FROM messages$$;
CREATE FUNCTION own(who int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM messages WHERE owner = who';
CREATE FUNCTION hidden(owner int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM messages m WHERE m.owner = owner';
CREATE FUNCTION changed(who int) RETURNS bigint LANGUAGE plpgsql AS
    'BEGIN who := who + 1; RETURN (SELECT count(*) FROM messages WHERE owner = who); END';
CREATE FUNCTION spread() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN DELETE FROM messages WHERE owner = NEW.owner + 1; RETURN NEW; END';
ALTER TABLE rates ENABLE ROW LEVEL SECURITY;
CREATE POLICY of_members ON rates FOR SELECT USING (team IN (SELECT team FROM members));
CREATE POLICY anyone ON rates FOR UPDATE USING (true);
GRANT ALL ON messages, rates, members TO PUBLIC;
INSERT INTO rates VALUES (1, 'red'), (2, 'blue'); INSERT INTO members VALUES ('red');
"""


@pytest.fixture(scope="module")
def database(server, tmp_path_factory):
    tables = {"messages": {"key": "owner"}, "rates": {"reference": True}}
    return ShardedDatabase(tmp_path_factory.mktemp("database"), {"a": server, "b": server}, tables=tables).init(SCHEMA, 2)


@pytest.fixture(scope="module")
def router(database):
    with database.router() as running:
        running.query("INSERT INTO messages SELECT generate_series(1, 12), 'hello'")
        yield running


@pytest.mark.parametrize(
    "sql",
    [
        *(f"SELECT run('SELECT FROM mess' || 'ages WHERE owner = {owner}')" for owner in range(1, 5)),
        "SELECT run('INSERT INTO messages VALUES (1)')",
        "SELECT run('DELETE FROM messages')",
        "SELECT run('TRUNCATE messages')",
        "SELECT run('TRUNCATE rates')",
        "SELECT run('ALTER TABLE rates ADD extra int')",
        "SELECT run('CREATE OR REPLACE FUNCTION own(who int) RETURNS bigint RETURN 1')",
        "SELECT query_to_xml('TABLE messages', true, true, '')",
        "SELECT r.sent FROM rates r",
        "SELECT m.teams FROM messages m",
        "SELECT ### 1",
        "SELECT * FROM bodies()",
        "CREATE TABLE report AS SELECT * FROM bodies()",
        "CREATE TABLE report AS SELECT * FROM messages, bodies()",
        "DO $$BEGIN CREATE TABLE report AS TABLE messages; END$$",
        "DO $$BEGIN IF EXISTS (TABLE members) THEN CREATE FUNCTION f() RETURNS int RETURN 1; "
        "ELSE CREATE FUNCTION f() RETURNS int RETURN 0; END IF; END$$",
        "SELECT own(owner + 1) FROM messages",
        "SELECT own(a.owner) FROM messages a JOIN messages b USING (body)",
        "SELECT own(b.owner) FROM messages a JOIN messages b ON a.owner = b.owner GROUP BY ROLLUP (b.owner)",
        "WITH gone AS (DELETE FROM messages RETURNING *) SELECT count(*) FROM gone, messages",
        "WITH gone AS (DELETE FROM messages RETURNING *) INSERT INTO messages SELECT owner + 1 FROM gone",
        "WITH gone AS (DELETE FROM messages RETURNING *) INSERT INTO messages SELECT owner FROM gone LIMIT 1",
        "CREATE POLICY quota ON messages FOR INSERT WITH CHECK ((SELECT count(*) FROM messages) < 20)",
        "CREATE POLICY p ON messages USING (owner NOT IN (SELECT m.owner FROM messages m))",
        "CREATE POLICY p ON messages USING (owner IN (SELECT m.owner FROM messages m LIMIT 1))",
        *(
            f"CREATE FUNCTION copies() RETURNS trigger LANGUAGE plpgsql AS 'DECLARE who {declaration}; BEGIN {change}; "
            "DELETE FROM messages WHERE owner = who; RETURN NEW; END'; "
            "CREATE TRIGGER copies AFTER INSERT ON messages FOR EACH ROW EXECUTE FUNCTION copies()"
            for declaration, change in [("int := NEW.owner", "who := 1"), ("int", "SELECT 1 INTO who"), ("real := NEW.owner", "NULL")]
        ),
        "SELECT own(1), own(2), own(3), own(4)",
        "SELECT own(1), count(*) FROM messages",
        "SET plan_cache_mode = force_generic_plan; SELECT own(1); SELECT own(2); SELECT own(3); SELECT run('SELECT ow' || 'n(4)')",
        "CREATE FUNCTION anything() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE NEW.body; RETURN NEW; END'; "
        "CREATE TRIGGER anything AFTER INSERT ON messages FOR EACH ROW EXECUTE FUNCTION anything()",
        "DELETE FROM messages WHERE ctid = '(0,1)'",
        "DELETE FROM messages WHERE owner IN (1, 2, 3, 4) AND ctid = '(0,1)'",
        "DELETE FROM messages WHERE xmin::text::int8 > 0",
        "SELECT DISTINCT ctid FROM messages",
        "CREATE VIEW located AS SELECT owner, ctid AS place FROM messages; SELECT FROM located WHERE place = '(0,1)'",
        "SELECT (owner + 1).own FROM messages",
        "SELECT (abs(owner + 1)).own FROM messages",
        "CREATE FUNCTION wider(who int) RETURNS bigint LANGUAGE sql AS 'SELECT ### 1 FROM messages WHERE owner = who'; SELECT wider(1)",
        "CREATE FUNCTION shift() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.owner := NEW.owner + 1; RETURN NEW; END'; "
        "CREATE TRIGGER shift BEFORE UPDATE ON messages FOR EACH ROW EXECUTE FUNCTION shift(); UPDATE messages SET body = ''",
        "CREATE FUNCTION listed(who int, list json) RETURNS bigint LANGUAGE sql AS "
        "'SELECT count(*) FROM messages, json_to_recordset(list) r (who int) WHERE owner = who'; SELECT listed(1, '[]')",
        "SELECT hidden(1)",
        "SELECT changed(1)",
        "CREATE TRIGGER spread AFTER INSERT ON messages FOR EACH ROW EXECUTE FUNCTION spread()",
    ],
)
def test_access_from_one_shard_is_refused(router, sql):
    with pytest.raises(psycopg.errors.FeatureNotSupported):
        router.query(sql)
    assert router.query("SELECT count(*) FROM messages, rates") == [(24,)]


def test_refused_ddl_names_its_cause_and_a_remedy(router):
    with pytest.raises(psycopg.errors.FeatureNotSupported, match=r"(?s)HINT: .* shard key"):
        router.query("CREATE UNIQUE INDEX ON messages (body)")
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="function spread of messages"):
        router.query(
            "CREATE FUNCTION harmless() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'; "
            "CREATE TRIGGER harmless AFTER INSERT ON messages FOR EACH ROW EXECUTE FUNCTION harmless(); "
            "CREATE TRIGGER spread AFTER INSERT ON messages FOR EACH ROW EXECUTE FUNCTION spread()"
        )


def test_row_security_holds_on_reference_copies(database, router):
    with router.connect() as db:
        db.execute("CREATE ROLE member")
        db.execute("SET ROLE member")
        assert db.execute("SELECT count(*) FROM messages, rates").fetchall() == [(12,)]
        for owner in range(1, 5):
            assert db.execute("SELECT team FROM messages, rates WHERE owner = %s", [owner]).fetchall() == [("red",)]
        db.execute("UPDATE rates SET team = 'green'")  # it also changes the row that the role cannot select
    assert router.query("SELECT team, count(*) FROM messages, rates GROUP BY 1") == [("green", 24)]
    assert "are equal" in database.run("verify")


def test_parameters_in_the_error_context_are_not_taken_for_a_caller(router):
    with router.connect(options="-c log_parameter_max_length_on_error=-1") as db, db.transaction(force_rollback=True):
        db.execute("INSERT INTO messages VALUES (1, %s)", ["SQL"])
        assert db.execute("SELECT count(*) FROM messages WHERE body = %s", ["SQL"]).fetchall() == [(1,)]


@pytest.mark.parametrize("kind", sampled(["uuid", "varchar", "int2"]))
def test_key_check_accepts_every_routed_call_and_is_hidden(server, tmp_path, kind):
    body = "-- own rows\n<<main>> DECLARE n int; BEGIN SELECT count(*) INTO n FROM notes WHERE owner = who; RETURN n; END"
    schema = f"""CREATE TABLE notes (owner {kind});
        CREATE FUNCTION own(unused bool, who {kind}) RETURNS int STABLE LANGUAGE plpgsql AS '{body}'"""
    database = ShardedDatabase(tmp_path, dict.fromkeys("ab", server), tables={"notes": {"key": "owner"}}).init(schema)
    with database.router() as router:
        router.query(f"INSERT INTO notes SELECT lpad(n::text, 32, '0')::{kind} FROM generate_series(1, 30) n")
        assert router.query("SELECT sum(own(true, owner)) FROM notes") == [(30,)]
        assert router.query("SELECT prosrc FROM pg_proc WHERE proname = 'own'") == [(body,)]


def test_create_table_as_with_a_parameter_names_a_remedy(router):
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="INSERT"):
        router.query("CREATE TABLE report AS SELECT %s::int", [1])


@pytest.mark.parametrize("body", ["RETURN ({})", "BEGIN ATOMIC {}; END"])
def test_standard_function_body_checks_its_key(database, router, body):
    body = body.format("SELECT count(*) FROM messages WHERE owner = who")
    router.query(f"CREATE OR REPLACE FUNCTION standard(who int) RETURNS bigint STABLE {body}")
    assert router.query("SELECT sum(standard(owner)) FROM messages") == [(12,)]
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="shard key of another shard"):
        router.query("SELECT (abs(owner + 1)).standard FROM messages")
    [(shown,)] = router.query("SELECT pg_get_function_sqlbody(oid) || pg_get_functiondef(oid) FROM pg_proc WHERE proname = 'standard'")
    assert "messages" in shown
    assert "pilotfish" not in shown
