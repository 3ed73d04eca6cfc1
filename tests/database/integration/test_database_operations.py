"""Migrations, moves, rebalancing and import."""

import asyncio
import subprocess
from contextlib import ExitStack

import asyncpg
import psycopg
import pytest

from agent.database.admin import operations
from agent.database.admin.cluster import FAILURES
from tests.harness.net.addresses import closed_address
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.postgres.workload import ACCOUNTS, SCHEMA, TABLES, Workload
from tests.harness.programs import require_program
from tests.harness.traffic import Traffic
from tests.harness.wait import wait_until

# With a control section, an agent does not resume operations itself.
IN_FLEET = {"control": {"coordinators": [closed_address()], "security": {"plaintext": True}}}


@pytest.fixture
def database(server, tmp_path):
    return ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES).init(SCHEMA, 4)


@pytest.fixture(scope="module")
def unchanged(server, tmp_path_factory):
    database = ShardedDatabase(tmp_path_factory.mktemp("database"), {"a": server, "b": server}, tables=TABLES).init(SCHEMA, 2)
    database.direct("b", f"INSERT INTO accounts (id, entries) VALUES ({next(database.keys_on('b'))}, 5)")
    database.section["tables"] = TABLES | {"extra": {"key": "k"}}
    return database


def move_all(cluster, source, target, progress):
    operations.start_moves(cluster, operations.plan_move(cluster, cluster.map.buckets_of(source), target))
    operations.run_pending(cluster, lambda move, step: progress(step))


def fail_commit_on(database, shard, condition):
    """Make a shard's transactions fail at COMMIT, as if its server crashed just then. Returns the repair."""
    database.direct(
        shard,
        f"""CREATE FUNCTION pilotfish.crash() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''crash''; END';
        CREATE FUNCTION pilotfish.defer() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN SET CONSTRAINTS ALL DEFERRED; RETURN new; END';
        CREATE TRIGGER defer BEFORE UPDATE ON pilotfish.map FOR EACH ROW EXECUTE FUNCTION pilotfish.defer();
        CREATE CONSTRAINT TRIGGER crash AFTER UPDATE ON pilotfish.map DEFERRABLE
        FOR EACH ROW WHEN ({condition}) EXECUTE FUNCTION pilotfish.crash()""",
    )
    return lambda: database.direct(shard, "DROP FUNCTION pilotfish.crash, pilotfish.defer CASCADE")


def test_add_and_drain_cause_no_errors(server, database):
    # As in the Helm chart, the agent has no password of its own.
    shards = {name: url.replace(":secret", "") for name, url in database.section["shards"].items()}
    database.section["fence_timeout"] = "1h"
    with database.router(IN_FLEET, shards=shards) as router, Workload([router, router]) as workload:
        database.configure_shard("c", server)
        assert "-> c: buckets" in database.run("add", "c", "--dry-run")
        assert database.shard_map().shards.keys() == {"a", "b"}
        assert "moved and verified" in database.run("add", "c")
        workload.wait_for_writes()
        assert "no longer used" in database.run("drain", "b")
        workload.wait_for_writes()
    assert workload.errors == []
    workload.assert_nothing_lost_or_duplicated(database)
    database.assert_clean()
    assert {shard["name"]: shard["buckets"] for shard in database.status()["shards"]} == {"a": 2, "c": 2}
    assert database.direct("b", "SELECT relname FROM pg_stat_user_tables") == []


def test_router_that_misses_every_update_is_fenced(database):
    database.section["fence_timeout"] = "100ms"
    key = next(database.keys_on("b"))
    # The map watcher cannot log in as this user, so the router learns of changes only through the fence.
    shards = {name: url.replace("postgres:", "nobody:") for name, url in database.section["shards"].items()}
    with database.router(IN_FLEET, shards=shards) as router, router.connect() as db, router.connect(autocommit=False) as open_transaction:
        open_transaction.execute("SELECT * FROM accounts WHERE id = %s", [key])
        db.execute("INSERT INTO accounts (id) VALUES (%s)", [key])
        with database.cluster() as cluster:
            move_all(cluster, "b", "a", lambda step: None)
        with pytest.raises(psycopg.errors.ConnectionFailure):
            open_transaction.execute("SELECT * FROM accounts WHERE id = %s", [key])
        assert db.execute("UPDATE accounts SET entries = 1 WHERE id = %s", [key]).rowcount == 1
        open_transaction.rollback()


@pytest.mark.slow
def test_move_that_committed_only_on_its_source_is_completed(database):
    key = next(database.keys_on("b"))
    database.direct("b", f"INSERT INTO accounts (id) VALUES ({key})")
    bucket = int(database.run("explain", f"SELECT FROM accounts WHERE id = {key}").split()[-1])
    repair = fail_commit_on(database, "a", "new.buckets <> old.buckets")
    assert "database resume" in database.run("move", bucket, "--to", "a", status=1)
    with database.router(IN_FLEET) as router:
        assert router.query("UPDATE accounts SET entries = 7 WHERE id = %s RETURNING id", [key]) == [(key,)]
        assert router.query("SELECT sum(entries) FROM accounts") == [(7,)]
        repair()
        database.run("resume")
        assert router.query("SELECT sum(entries) FROM accounts") == [(7,)]
    database.assert_clean()


@pytest.mark.parametrize("fault", ["abort", "corruption"])
@pytest.mark.slow
def test_stopped_move_leaves_nothing_behind(database, fault):
    owners = database.shard_map().owners
    database.direct("b", f"INSERT INTO accounts (id) VALUES ({next(database.keys_on('b'))})")

    def interfere(step):
        if (fault, step) == ("abort", "copy"):
            database.run("abort")
        elif step == "verify":
            database.direct("a", "UPDATE accounts SET entries = 1")

    with database.cluster() as cluster, pytest.raises(FAILURES, match="connection" if fault == "abort" else "verification failed"):
        move_all(cluster, "b", "a", interfere)
    database.run("abort")
    assert (database.shard_map().owners, database.status()["unfinished"]) == (owners, False)
    database.assert_clean()


@pytest.mark.slow
def test_preflight_stops_a_move_before_any_change(tmp_path):
    with PostgresServer(wal_level="replica") as server:
        database = ShardedDatabase(tmp_path, {"a": server}, tables=TABLES).init(SCHEMA, 2)
        database.configure_shard("b", server)
        assert "shard a needs wal_level = logical" in database.run("add", "b", status=1)
        database.direct("b", "CREATE TABLE precious (a int)")
        assert "shard b needs an empty database" in database.run("add", "b", status=1)
        assert database.shard_map().shards.keys() == {"a"}


@pytest.mark.parametrize(
    ("script", "message"),
    [
        ("\nCREATE TABEL extra", "line 2: syntax error"),
        ("CREATE TABLE extra (id int)", "needs its shard key"),
        ("CREATE TABLE extra (k int, id serial PRIMARY KEY, name text UNIQUE)", "cannot enforce extra_name_key"),
        ("CREATE UNIQUE INDEX ON ledger (token)", "must include all partitioning columns"),
        ("CREATE TABLE extra (k int, id int PRIMARY KEY)", "must include the shard key"),
        ("CREATE TABLE extra (k date PRIMARY KEY)", "integer, text or UUID"),
        ("CREATE TABLE extra (k int PRIMARY KEY, owner bigint REFERENCES accounts)", "would span shards"),
        ("CREATE MATERIALIZED VIEW everything AS TABLE ledger", "materialized view cannot"),
        ("CREATE FUNCTION total() RETURNS bigint RETURN (SELECT count(*) FROM ledger); CREATE VIEW v AS SELECT total()", "mentions ledger"),
        ("CREATE SCHEMA other; CREATE TABLE other.ledger ()", "would hide"),
        ("ALTER TABLE accounts ADD number serial", "would repeat ids"),
        ("ALTER SEQUENCE ledger_id_seq INCREMENT 2", "would repeat ids"),
        ("ALTER TABLE accounts RENAME id TO key", "must keep its shard key"),
        ("ALTER TABLE accounts ADD CHECK (entries < 5)", "violated by some row"),
        ("UPDATE accounts SET entries = (SELECT count(*) FROM accounts)", "another shard"),
    ],
)
def test_unsafe_migration_changes_no_shard(unchanged, script, message):
    with unchanged.cluster() as cluster:
        with pytest.raises(FAILURES, match=message):
            operations.migrate(cluster, "bad.sql", f"CREATE TABLE witness (a int); {script}")
        assert [server.value(t"SELECT to_regclass('witness')") for server in cluster.servers()] == [None, None]


@pytest.mark.slow
def test_interrupted_migration_resumes(database):
    repair = fail_commit_on(database, "b", "true")
    script = database.file("1.sql", "ALTER TABLE accounts ADD note text; INSERT INTO plans (name) VALUES ('pro')")
    assert "crash" in database.run("migrate", script, status=1)
    assert database.status()["unfinished"]
    repair()
    assert "already applied" in database.run("migrate", script)
    for shard in "ab":
        assert database.direct(shard, "SELECT plans.*, note FROM plans LEFT JOIN accounts ON true") == [(1, "free", None), (2, "pro", None)]


@pytest.mark.slow
def test_emptied_shard_is_not_recreated(server, database):
    database.configure_shard("b", server)
    assert "shard b has lost data" in database.run("resume", status=1)


def test_connected_clients_follow_migrations(database):
    async def use(router):
        db = await asyncpg.connect(router.database_url())
        await db.execute("INSERT INTO accounts VALUES (1, 3)")
        assert await db.fetchval("SELECT entries FROM accounts WHERE id = $1", 1) == 3
        database.section["tables"] = TABLES | {"notes": {"key": "id"}}
        script = "ALTER TABLE accounts ALTER entries TYPE float4; DROP TABLE ledger; CREATE TABLE notes (id int PRIMARY KEY)"
        database.run("migrate", database.file("1.sql", script))
        assert await db.fetchval("SELECT count(*) FROM notes") == 0
        assert repr(await db.fetchval("SELECT entries FROM accounts WHERE id = $1", 1)) == "3.0"
        await db.close()

    with database.router() as router:
        asyncio.run(use(router))


@pytest.mark.slow
def test_builtin_pgbench_script_on_an_imported_database(server, tmp_path):
    def run(program, *arguments):
        return subprocess.run([require_program(program), *arguments], capture_output=True, text=True, check=True).stdout

    url = server.create_database("pgbench")
    run("pgbench", "--initialize", url)
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables={"pgbench_accounts": {"key": "aid"}})
    database.init(run("pg_dump", "--schema-only", url)).run("import", url)
    with database.router() as router:
        assert "processed: 200/200" in run("pgbench", "--select-only", "-c4", "-t50", "-Mprepared", router.database_url())


def test_import_from_a_schema_dump(server, tmp_path):
    url = server.create_database("original")
    rows = f"INSERT INTO accounts SELECT generate_series(1, {ACCOUNTS}); INSERT INTO ledger (account, token) SELECT id, id FROM accounts"
    server.query(SCHEMA + rows, database="original")
    dump = subprocess.run([require_program("pg_dump"), "--schema-only", url], capture_output=True, text=True, check=True).stdout
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES).init(dump, 4)
    with database.router() as router, router.connect() as db:
        database.direct("b", "ALTER TABLE ledger ADD CONSTRAINT broken CHECK (false)")
        database.run("import", url, status=1)
        with pytest.raises(psycopg.OperationalError, match="import has not finished"):
            db.execute("SELECT count(*) FROM ledger")
        database.direct("b", "ALTER TABLE ledger DROP CONSTRAINT broken")
        assert "ledger: 100 rows verified" in database.run("import", url)
        for account in range(1, 21):
            db.execute("INSERT INTO ledger (account) VALUES (%s)", [account])
        assert db.execute("SELECT count(DISTINCT id), sum(doubled) FROM ledger").fetchall() == [(120, 10100)]
    assert "needs empty tables" in database.run("import", url, status=1)


@pytest.mark.slow
def test_hot_shard_is_rebalanced_only_when_enabled(server, tmp_path):
    policy = {"rate_min": 1, "buckets_max": 1}
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES, rebalance=policy).init(SCHEMA, 16)
    on_a = database.keys_on("a")
    hot, *others = (next(on_a) for _ in range(50))
    with ExitStack() as stack:
        db = stack.enter_context(stack.enter_context(database.router()).connect())

        def status_under_load():
            for key in ([hot] * 50 + others) * 10:
                db.execute("SELECT * FROM accounts WHERE id = %s", [key])
            return database.status()

        status = wait_until(lambda: (status := status_under_load())["proposed"] and str(hot) in status["hot_keys"] and status, "a proposal")
        assert len(status["hot_buckets"]) == 1
        assert "dry run" in database.run("rebalance") and database.status()["buckets_moved"] == 0
        stack.enter_context(database.router({"agent": {"id": "other"}}, rebalance=policy | {"apply": True}))
        wait_until(lambda: (status := status_under_load())["buckets_moved"] and not status["unfinished"], "the move")
    assert [shard["buckets"] for shard in database.status()["shards"]] == [7, 9]


@pytest.mark.slow
def test_rebalancing_repeats_after_its_interval(server, tmp_path):
    policy = {"rate_min": 1, "buckets_max": 1, "apply": True, "interval": "1s"}
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES, rebalance=policy).init(SCHEMA, 16)
    on_a = database.keys_on("a")
    keys = [next(on_a) for _ in range(50)]
    with database.router() as router, router.connect() as db:

        def read(number):
            for key in keys:
                assert db.execute("SELECT count(*) FROM accounts WHERE id = %s", [key]).fetchone() == (0,)

        with Traffic(read) as traffic:
            traffic.until(lambda: database.status()["buckets_moved"] >= 2, "a second round")


@pytest.mark.slow
def test_abandoned_spilled_rows_expire(tmp_path):
    large_merge = "SELECT count(DISTINCT name) FROM notes"
    with PostgresServer() as server:
        database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables={"notes": {"key": "id"}})
        database.init("CREATE TABLE notes (id bigint PRIMARY KEY, name text)", 16)
        shards = [name for (name,) in server.query("SELECT datname FROM pg_database WHERE NOT datistemplate AND datname <> 'postgres'")]

        def on_shards(statement):
            return [server.query(statement, database=shard) for shard in shards]

        with database.router() as router, router.connect() as db:
            for shard in ("a", "b"):
                db.execute("INSERT INTO notes (id, name) VALUES (%s, %s)", [next(database.keys_on(shard)), shard * 5_000_000])

            def read(number):
                assert db.execute(large_merge).fetchone() == (2,)

            with Traffic(read) as traffic:
                on_shards("INSERT INTO pilotfish.spilled VALUES ('old', now() - interval '1 day'), ('young', now() - interval '23 hours')")
                remaining = "SELECT token FROM pilotfish.spilled WHERE token IN ('old', 'young')"
                traffic.until(lambda: [("young",)] in on_shards(remaining), "the merging shard to delete the old row")
