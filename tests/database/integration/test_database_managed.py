"""Shards as a managed service offers them: no superuser, TLS files that only the routers have, and passwords that rotate."""

import subprocess
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from agent.database.admin import prepared
from tests.harness.command import pilotfish
from tests.harness.net.addresses import closed_address
from tests.harness.net.slow_link import SlowLink
from tests.harness.postgres.server import PASSWORD, USER, PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.programs import require_program
from tests.harness.wait import BOUND_S, wait_until

# What the services have in common. Some also allow session_replication_role.
ROLES = """CREATE ROLE admin LOGIN CREATEROLE REPLICATION PASSWORD 'secret'; GRANT pg_create_subscription, pg_signal_backend TO admin;
CREATE ROLE game LOGIN PASSWORD 'secret'"""
SCHEMA = """
CREATE TABLE teams (id int PRIMARY KEY, captain int);
CREATE TABLE people (id int PRIMARY KEY, team int REFERENCES teams);
ALTER TABLE teams ADD FOREIGN KEY (captain) REFERENCES people DEFERRABLE;
CREATE TABLE notes (id serial PRIMARY KEY, owner int REFERENCES people, next int);
ALTER TABLE notes ADD FOREIGN KEY (next) REFERENCES notes;
CREATE TABLE sums (owner int, n int, doubled int GENERATED ALWAYS AS (2 * n) STORED);
DO $$BEGIN CREATE TABLE made (n int); INSERT INTO made VALUES (1); END$$;
INSERT INTO teams VALUES (1, NULL); INSERT INTO people SELECT generate_series(1, 20), 1; UPDATE teams SET captain = 1;
INSERT INTO notes (owner) SELECT id FROM people; UPDATE notes SET next = id; INSERT INTO sums SELECT id, id FROM people
"""
TABLES = {"notes": {"key": "owner"}, "sums": {"key": "owner"}}
IN_FLEET = {"control": {"coordinators": [closed_address()], "security": {"plaintext": True}}}


class ManagedDatabase(ShardedDatabase):
    def configure_shard(self, shard, server):
        super().configure_shard(shard, server)
        server.query(f"ALTER DATABASE {self.names[shard]} OWNER TO admin")
        self.section["shards"][shard] = server.url(self.names[shard], user="admin")


def test_everything_works_without_a_superuser(server, tmp_path):
    server.query(ROLES)
    database = ManagedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES)
    schema = database.file("schema.sql", "GRANT CREATE ON SCHEMA public TO game")
    done = pilotfish("database", "init", "--schema", schema, "--buckets", "2", "--config", database.config_file())
    assert "initialized 2 shard(s)" in done.stdout, done.stderr
    with database.router(IN_FLEET) as router, router.connect(user="game") as db:
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="GRANT game TO admin"):
            db.execute(SCHEMA)
        server.query("GRANT game TO admin")
        db.execute(SCHEMA)
        database.run("drain", "b")
        database.configure_shard("c", server)
        database.run("add", "c")
        assert db.execute("SELECT count(*), sum(doubled) FROM notes JOIN sums USING (owner)").fetchall() == [(20, 420)]
        for user in ("admin", "game"):
            url = router.database_url().replace(f"{USER}:", f"{user}:", 1)
            dump = subprocess.run([require_program("pg_dump"), url], capture_output=True, text=True, check=False)
            assert "COPY public.sums" in dump.stdout, dump.stderr
    with database.cluster() as cluster:
        name = f"pilotfish:{cluster.map.id}:a:left:c"
        database.direct("c", f"SET ROLE game; BEGIN; DELETE FROM sums; PREPARE TRANSACTION '{name}'")
        database.direct("a", "SELECT pilotfish.decide('left')")
        prepared.finish_all(cluster)
    assert database.direct("c", "TABLE sums") == server.query("TABLE pg_prepared_xacts") == []
    database.direct("c", "SET pilotfish.reference_writes = apply; UPDATE people SET team = NULL")
    assert "people: the copy on shard c" in database.run("verify", "--repair")
    database.assert_clean()


@pytest.fixture(scope="module")
def plain_shards(server, tmp_path_factory):
    server.query("CREATE ROLE rotated LOGIN PASSWORD 'first'")
    database = ShardedDatabase(tmp_path_factory.mktemp("database"), {"a": server}).init(buckets=2)
    return database, {"a": server.url(database.names["a"], user="rotated").replace(f":{PASSWORD}", "")}


def rotate(server, password):
    """Also end the open server connections, as the router does once they are idle."""
    server.query(f"ALTER ROLE rotated PASSWORD '{password}'")
    server.query("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'rotated'")


def read_until_settled(db):
    """The router may not have noticed yet that its connection has ended."""

    def settled():
        try:
            return db.execute("SELECT 1").fetchall()
        except psycopg.OperationalError:
            return db.closed

    wait_until(settled, "the statement to succeed or the connection to close")


def test_connection_follows_the_password_file(server, plain_shards):
    database, shards = plain_shards
    rotate(server, "first")
    file = database.file("password", "first\n")
    with database.router(IN_FLEET, shards=shards, password_file=file) as router, router.connect(user="rotated", password="first") as db:
        database.file("password", "second\n")
        rotate(server, "second")
        read_until_settled(db)
        assert not db.closed
        router.connect(user="rotated", password="second").close()
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            router.connect(user="rotated", password="wrong")


def test_router_with_an_outdated_password_closes_old_clients_and_accepts_new_ones(server, plain_shards):
    database, shards = plain_shards
    rotate(server, "first")
    with database.router(IN_FLEET, shards=shards, password="first") as router, router.connect(user="rotated", password="first") as db:
        rotate(server, "second")
        read_until_settled(db)
        assert db.closed
        router.connect(user="rotated", password="second").close()


@pytest.mark.slow
def test_a_frozen_server_ends_a_statement_but_a_long_statement_runs_on(server, plain_shards):
    database, _ = plain_shards
    with SlowLink(("127.0.0.1", server.port)) as link:
        shards = {shard: url.replace(f"127.0.0.1:{server.port}", link.address) for shard, url in database.section["shards"].items()}
        with database.router(IN_FLEET, shards=shards, connect_timeout="10s") as router, router.connect() as db:
            db.execute("SELECT pg_sleep(14)")
            link.stall()
            with pytest.raises(psycopg.OperationalError, match=r"shard .* has stopped responding"):
                db.execute("SELECT pg_sleep(0)")
            link.flow()


def test_cancel_interrupts_a_wait_for_the_pool(plain_shards):
    database, _ = plain_shards
    with (
        database.router(IN_FLEET, pool_size=1, queue_timeout="1h") as router,
        ThreadPoolExecutor() as threads,
        router.connect() as db,
        router.connect(autocommit=False) as holder,
    ):
        holder.execute("SELECT 1")
        waiting = threads.submit(db.execute, "SELECT 2")
        wait_until(lambda: router.metric("pilotfish_database_pool", state="waiting"), "the statement to wait")
        db.cancel_safe()
        assert isinstance(waiting.exception(BOUND_S), psycopg.errors.QueryCanceled)
        holder.commit()
        assert db.execute("SELECT 3").fetchall() == [(3,)]


@pytest.mark.slow
def test_buckets_move_although_only_the_routers_have_the_tls_files(tmp_path):
    certificate, key = tmp_path / "tls.crt", tmp_path / "tls.key"
    subject = ["-subj", "/CN=postgres", "-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run(
        ["openssl", "req", "-x509", "-noenc", "-sha384", *subject, "-out", certificate, "-keyout", key], check=True, capture_output=True
    )
    with PostgresServer(tls=(certificate, key), ssl_ca_file="server.crt") as server:
        database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES)
        options = f"?sslmode=verify-full&channel_binding=require&sslrootcert={certificate}&sslcert={certificate}&sslkey={key}"
        database.section["shards"] = {name: url + options for name, url in database.section["shards"].items()}
        database.init("CREATE TABLE notes (owner int)", 2)
        with database.router(IN_FLEET) as router:
            router.query("INSERT INTO notes SELECT generate_series(1, 20)")
            assert router.query("SELECT client_dn FROM pg_stat_ssl WHERE pid = pg_backend_pid()") == [("/CN=postgres",)]
            database.run("drain", "b")
            assert router.query("SELECT count(*) FROM notes") == [(20,)]
            rules = server.data / "pg_hba.conf"
            rules.write_text(f"hostssl all {USER} 127.0.0.1/32 cert\n")
            server.stop()
            server.start()
        with database.router(IN_FLEET) as router, pytest.raises(psycopg.OperationalError, match="certificate without a password"):
            router.connect(password="wrong")
