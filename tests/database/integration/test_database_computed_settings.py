"""A setting reaches every shard, also if its name is computed or it is set by generated SQL."""

from itertools import cycle

import psycopg
import pytest

from tests.harness.postgres.sharded import ShardedDatabase

SCHEMA = """
    CREATE TABLE secrets (owner int PRIMARY KEY, team text);
    INSERT INTO secrets SELECT n, team FROM generate_series(1, 20) n, LATERAL (SELECT (ARRAY['red', 'blue'])[n % 2 + 1]) t (team);
    ALTER TABLE secrets ENABLE ROW LEVEL SECURITY;
    GRANT SELECT ON secrets TO computed_member, computed_guest;
    CREATE FUNCTION by_name(name text, value text, is_local bool) RETURNS text LANGUAGE sql AS 'SELECT set_config(name, value, is_local)';
    CREATE FUNCTION by_suffix(name text, value text, is_local bool) RETURNS text LANGUAGE sql
        AS $$SELECT set_config('app.' || name, value, is_local)$$;
    CREATE FUNCTION by_execute(value text) RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE format('SET app.team = %L', value); END$$;
    CREATE FUNCTION by_format(name text, value text) RETURNS void LANGUAGE plpgsql
        AS $$BEGIN EXECUTE format('SET app.%I = %L', name, value); END$$;
    CREATE FUNCTION become(name text) RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE 'SET LOCAL ROLE ' || quote_ident(name); END$$;
    CREATE FUNCTION quoted() RETURNS void LANGUAGE plpgsql AS $$BEGIN SET "app.team" = 'blue'; END$$;
    CREATE TABLE hosts (port int);
    CREATE FUNCTION renumber() RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE 'UPDATE hosts ' || 'SET port = 1'; END$$;
    CREATE FUNCTION run(code text) RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE code; END$$;
    CREATE FUNCTION forget() RETURNS void LANGUAGE plpgsql AS $$BEGIN RESET ALL; END$$;
    CREATE FUNCTION log_in() RETURNS void LANGUAGE plpgsql AS $$BEGIN SET SESSION AUTHORIZATION computed_guest; END$$;
    CREATE FUNCTION context(name text) RETURNS text STABLE LANGUAGE sql AS $$SELECT current_setting('app.' || name, true)$$;
    CREATE FUNCTION load_context() RETURNS text LANGUAGE sql AS $$SELECT set_config('app.' || 'squ' || 'ad', 'blue', false)$$;
    CREATE TABLE visits (owner int, name text, value text, is_local bool);
    GRANT ALL ON visits TO computed_member, computed_guest;
    CREATE FUNCTION visit() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
        IF NEW.name = 'team' THEN PERFORM set_config('app.team', NEW.value, NEW.is_local); END IF;
        IF NEW.name = 'unread' THEN PERFORM set_config('app.visit', NEW.value, NEW.is_local); END IF;
        IF NEW.name = 'role' THEN PERFORM set_config('role', NEW.value, NEW.is_local); END IF;
        RETURN NEW; END$$;
    CREATE TRIGGER visit BEFORE INSERT OR UPDATE ON visits FOR EACH ROW EXECUTE FUNCTION visit();
    CREATE POLICY squad ON secrets TO computed_guest USING (team = context('squad'));
    CREATE POLICY own ON secrets TO computed_member USING (team = current_setting('app.team'))"""
VISIBLE = "SELECT team, count(*) FROM secrets GROUP BY team"
CALLS = (
    """SELECT set_config('app.' || key, value, {}) FROM json_each_text('{{"team": "blue", "other": "x"}}')""",
    "SELECT by_name('app.team', 'blue', {})",
    "SELECT by_suffix('team', 'blue', {})",
)
GENERATED = (
    "SELECT by_execute('blue')",
    "SELECT quoted()",
    """DO $$BEGIN SET "app.team" = 'blue'; END$$""",
    "SELECT by_format('team', 'blue')",
    "DO $$BEGIN EXECUTE format('SET app.team = %L', 'blue'); END$$",
    "DO $$DECLARE name text := 'app.team'; BEGIN PERFORM set_config(name, 'blue', false); END$$",
    "DO $$BEGIN PERFORM set_config('app.' || 'te' || 'am', 'blue', false); END$$",
    "DO $$BEGIN EXECUTE format('SET app.%I = %L', 'team', 'blue'); END$$",
    "SELECT run('SET app.team = blue')",
)
VISIT = "INSERT INTO visits VALUES (%s, %s, %s, %s)"


@pytest.fixture(scope="module")
def database(server, tmp_path_factory):
    server.query("CREATE ROLE computed_member; CREATE ROLE computed_guest")
    tables = {"secrets": {"key": "owner"}, "visits": {"key": "owner"}}
    return ShardedDatabase(tmp_path_factory.mktemp("database"), {"a": server, "b": server}, tables=tables).init(buckets=4)


@pytest.fixture(scope="module", params=["ab", "ba"])
def owners(database, request):
    """A key on each shard, in both orders."""
    return [next(database.keys_on(shard)) for shard in request.param]


@pytest.fixture(scope="module")
def router(database):
    with database.router() as running:
        running.query(SCHEMA)
        yield running


@pytest.fixture
def member(router):
    with router.connect() as connection:
        connection.execute("SET ROLE computed_member; SET app.team = 'red'")
        yield connection


@pytest.mark.parametrize("statement", [*(call.format("false") for call in CALLS), *GENERATED])
def test_session_setting_reaches_every_shard(member, statement):
    member.execute(statement)
    assert member.execute(VISIBLE).fetchall() == [("blue", 10)]


@pytest.mark.parametrize("call", CALLS)
def test_local_setting_lasts_for_the_transaction(member, call):
    with member.transaction():
        member.execute(call.format("true"))
        assert member.execute(VISIBLE).fetchall() == [("blue", 10)]
    assert member.execute(VISIBLE).fetchall() == [("red", 10)]


def test_computed_name_may_use_parameters(member):
    member.execute("SELECT set_config('app.' || %s, %s, false)", ("team", "blue"))
    assert member.execute(VISIBLE).fetchall() == [("blue", 10)]


def test_generated_set_role_reaches_every_shard(router):
    with router.connect() as connection:
        with connection.transaction():
            connection.execute("SELECT become('computed_guest')")
            assert connection.execute(VISIBLE).fetchall() == []
        assert len(connection.execute(VISIBLE).fetchall()) == 2


def test_setting_that_the_schema_does_not_read_stays_in_the_session(router):
    with router.connect() as connection:
        connection.execute("SELECT by_name('app.unread', 'kept', false)")
        assert connection.execute("SHOW app.unread").fetchone() == ("kept",)


def test_generated_update_changes_no_setting(router):
    with router.connect() as connection, connection.transaction():
        connection.execute("SELECT renumber()")
        assert len(connection.execute(VISIBLE).fetchall()) == 2


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT by_name('role', 'computed_guest', false)",
        "DO $$DECLARE name text := 'role'; BEGIN PERFORM set_config(name, 'computed_guest', false); END$$",
        "SELECT log_in()",
    ],
)
def test_computed_change_of_role_reaches_every_shard(router, statement):
    with router.connect() as connection:
        connection.execute(statement)
        assert connection.execute(VISIBLE).fetchall() == []
    assert len(router.query(VISIBLE)) == 2


@pytest.mark.parametrize("statement", ["SELECT forget()", "DO $$BEGIN RESET ALL; END$$"])
def test_reset_all_in_code_reaches_every_shard(member, statement):
    member.execute(statement)
    assert member.execute(VISIBLE).fetchall() == []


@pytest.mark.parametrize("statement", ["SELECT by_suffix('squad', 'blue', false)", "SELECT load_context()"])
def test_policy_may_compute_the_name_that_it_reads(router, statement):
    with router.connect() as connection:
        connection.execute("SET ROLE computed_guest")
        connection.execute(statement)
        assert connection.execute(VISIBLE).fetchall() == [("blue", 10)]


@pytest.mark.parametrize(("name", "value"), [("TimeZone", "Asia/Tokyo"), ("my.own", "x")])
def test_setting_that_only_a_query_reads_reaches_every_shard(router, name, value):
    with router.connect() as connection:
        connection.execute("SELECT by_name(%s, %s, false)", (name, value))
        assert connection.execute("SELECT current_setting(%s, true) FROM secrets", (name,)).fetchall() == [(value,)] * 20


def test_value_may_come_from_a_row_on_any_shard(router):
    with router.connect() as connection:
        for owner in range(1, 21):
            connection.execute("SELECT set_config('app.owner', owner::text, false) FROM secrets WHERE owner + 0 = %s", (owner,))
            assert connection.execute("SELECT current_setting('app.owner') FROM secrets").fetchall() == [(str(owner),)] * 20


def test_kept_connection_gets_a_setting_from_another_shard(router):
    with router.connect() as connection:
        connection.execute("CREATE TEMP TABLE kept AS SELECT 1")
        for owner in range(1, 21):
            with connection.transaction():
                connection.execute("SELECT set_config('app.owner', owner::text, false) FROM secrets WHERE owner = %s", (owner,))
                connection.execute("TABLE kept")
            assert connection.execute("SELECT current_setting('app.owner', true) FROM kept").fetchone() == (str(owner),)


def test_sql_prepare_cannot_change_a_setting(member):
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="change a setting"):
        member.execute("PREPARE choose (text) AS SELECT set_config('app.team', $1, false)")


@pytest.mark.parametrize(
    ("changes", "kept"),
    [
        ([("blue", False), ("green", True)], "blue"),
        ([("blue", False), ("red", True)], "blue"),
        ([("blue", False), ("red", False)], "red"),
        ([("blue", True), ("blue", False)], "blue"),
        ([("blue", True), ("blue", True)], "red"),
        ([("green", False), ("blue", False), ("white", True)], "blue"),
    ],
)
def test_session_keeps_the_last_change_that_is_not_local(member, owners, changes, kept):
    with member.transaction():
        for owner, (team, is_local) in zip(cycle(owners), changes):
            member.execute(VISIT, (owner, "team", team, is_local))
            assert member.execute("SELECT current_setting('app.team')").fetchone() == (team,)
    assert member.execute(VISIBLE).fetchall() == [(kept, 10)]


def test_code_that_changes_nothing_keeps_another_shards_change(member, owners):
    with member.transaction():
        member.execute(VISIT, (owners[0], "team", "blue", False))
        member.execute(VISIT, (owners[1], None, None, None))
        assert member.execute(VISIBLE).fetchall() == [("blue", 10)]
    assert member.execute(VISIBLE).fetchall() == [("blue", 10)]


def test_savepoint_rolls_back_only_the_later_change(member, owners):
    with member.transaction():
        member.execute(VISIT, (owners[0], "team", "blue", False))
        with member.transaction(force_rollback=True):
            member.execute(VISIT, (owners[1], "team", "red", False))
    assert member.execute(VISIBLE).fetchall() == [("blue", 10)]


@pytest.mark.parametrize(("is_local", "kept"), [(False, "computed_guest"), (True, "computed_member")])
def test_role_outlasts_a_two_phase_commit(member, owners, is_local, kept):
    with member.transaction():
        member.execute(VISIT, (owners[0], "role", "computed_guest", is_local))
        member.execute(VISIT, (owners[1], None, None, None))
        member.execute("SELECT count(*) FROM visits")
    assert member.execute("SELECT current_user").fetchone() == (kept,)


def insert_visits(connection, rows):
    connection.execute(VISIT + ", (%s, %s, %s, %s)", [value for row in rows for value in row])


def copy_visits(connection, rows):
    with connection.cursor().copy("COPY visits FROM STDIN") as copy:
        for row in rows:
            copy.write_row(row)


def update_visits(connection, rows):
    connection.execute("DELETE FROM visits")
    insert_visits(connection, [(owner, f"later {name}", value, is_local) for owner, name, value, is_local in rows])
    connection.execute("UPDATE visits SET name = substr(name, 7)")


@pytest.mark.parametrize("write", [insert_visits, copy_visits, update_visits])
@pytest.mark.parametrize(("is_local", "kept"), [(False, "blue"), (True, "red")])
def test_write_on_several_shards_may_change_a_setting_on_any(member, owners, write, is_local, kept):
    with member.transaction():
        write(member, [(owners[0], "team", "blue", is_local), (owners[1], None, None, None)])
        assert member.execute(VISIBLE).fetchall() == [("blue", 10)]
    assert member.execute(VISIBLE).fetchall() == [(kept, 10)]


def test_shards_must_agree_on_a_setting_that_row_security_may_read(member, owners):
    insert_visits(member, [(owners[0], "unread", "blue", True), (owners[1], "unread", "green", True)])
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="different values"):
        insert_visits(member, [(owners[0], "team", "blue", False), (owners[1], "team", "green", False)])
    assert member.execute(VISIBLE).fetchall() == [("red", 10)]
