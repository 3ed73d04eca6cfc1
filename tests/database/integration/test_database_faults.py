"""Crashes during moves, dead shards, replicas and TLS."""

import signal
import socket
import sys
import time
from contextlib import ExitStack, suppress
from multiprocessing.connection import wait as readable

import psutil
import psycopg
import pytest

from agent.database.admin import operations
from agent.database.sql.shard_map import Move
from tests.harness.coordinator.processes import CoordinatorProcess
from tests.harness.net import host_certificate
from tests.harness.net.addresses import closed_address
from tests.harness.postgres import stepped_coordinator
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.postgres.workload import ACCOUNTS, SCHEMA, TABLES, Workload
from tests.harness.wait import BOUND_S, wait_until

STEPS = ("prepare", "copy", "verify", "switch", "commit", "clean up")
READ = "SELECT entries FROM accounts WHERE id = %s"


def eventually(router, statement, parameters=None):
    def attempt():
        with suppress(psycopg.OperationalError):
            return [router.query(statement, parameters)]

    return wait_until(attempt, "the shard to be available")[0]


def restart(process):
    process.kill()
    getattr(process, "events", []).clear()
    process.start()


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["agent", "coordinator", "source", "target"])
def test_growth_survives_a_kill_at_every_step(tmp_path, victim):
    with ExitStack() as stack:
        servers = {name: stack.enter_context(PostgresServer()) for name in "abc"}
        database = ShardedDatabase(tmp_path, {name: servers[name] for name in "ab"}, tables=TABLES, fence_timeout="500ms").init(SCHEMA, 32)
        # With a control section, agents leave moves to the coordinator. Their configuration never lists the new shard.
        fleet = {"control": {"coordinators": [closed_address()], "security": {"plaintext": True}}}
        routers = [stack.enter_context(database.router(fleet)) for _ in range(3)]
        paused = routers.pop()
        with Workload(routers, interval_s=0.05) as workload:
            stale = stack.enter_context(paused.connect())
            assert all(stale.execute(READ, [account]).fetchall() for account in range(ACCOUNTS))
            paused.signal(signal.SIGSTOP)
            stack.callback(paused.signal, signal.SIGCONT)
            database.configure_shard("c", servers["c"])
            with database.cluster() as cluster:
                moves = [Move((bucket,), move.source, "c") for move in operations.plan_add(cluster, "c") for bucket in move.buckets][4:6]
                operations.start_add(cluster, "c", tuple(moves))

            wrapper = (sys.executable, stepped_coordinator.__file__, database.file("breakpoint", STEPS[0]))
            coordinator = CoordinatorProcess({}, database=database.section)
            coordinator.wrapper = wrapper
            stack.enter_context(coordinator)
            stack.callback(coordinator.kill)
            for step, following in zip(STEPS, (*STEPS[1:], ""), strict=True):
                wait_until(lambda: psutil.Process(coordinator.pid).status() == psutil.STATUS_STOPPED, f"the step {step}")
                database.file("breakpoint", following)
                source = servers[moves[0].source]
                restart({"agent": routers[0], "coordinator": coordinator, "source": source, "target": servers["c"]}[victim])
                if victim != "coordinator":
                    coordinator.signal(signal.SIGCONT)
            moved = "pilotfish_database_buckets_moved_total"
            wait_until(lambda: coordinator.metric(moved) == len(moves) and not database.shard_map().step, "the moves", 180)
            workload.wait_for_writes()

        paused.signal(signal.SIGCONT)
        for account, entries in database.direct("c", "SELECT id, entries FROM accounts"):
            with suppress(psycopg.errors.ConnectionFailure):
                assert stale.execute(READ, [account]).fetchall() == [(entries,)]
        assert eventually(paused, "SELECT count(*) FROM accounts") == [(ACCOUNTS,)]
        workload.assert_nothing_lost_or_duplicated(database)
        database.assert_clean()


def test_dead_shard_fails_only_its_queries(server, tmp_path):
    with PostgresServer() as home:
        database = ShardedDatabase(tmp_path, {"a": home, "b": server}, tables=TABLES).init(SCHEMA)
        dead, alive = (next(database.keys_on(shard)) for shard in "ab")
        with database.router() as router, router.connect() as db, router.connect(autocommit=False) as interrupted:
            for key in (dead, alive):
                db.execute("INSERT INTO accounts (id) VALUES (%s)", [key])
            interrupted.execute("UPDATE accounts SET entries = 1 WHERE id = %s", [dead])
            home.kill()
            with pytest.raises(psycopg.errors.ConnectionFailure):
                interrupted.commit()
            for statement in (READ % dead, "SELECT count(*) FROM accounts"):
                with pytest.raises(psycopg.OperationalError, match=r'"(pilotfish_)?a"'):
                    db.execute(statement)
            assert db.execute(READ, [alive]).fetchall() == [(0,)]
            with database.router() as newcomer:
                assert newcomer.query("SELECT name FROM plans") == [("free",)]
            assert "down, home" in database.run("status", status=1)
            home.start()
            assert eventually(router, READ, [dead]) == [(0,)]


@pytest.mark.slow
def test_status_shows_a_recovery_that_no_client_has_seen(tmp_path):
    with PostgresServer() as shard, ShardedDatabase(tmp_path, {"a": shard}).init().router() as router:

        def unavailable():
            return list(router.get("/status")["database"]["unavailable"])

        shard.kill()
        with pytest.raises(psycopg.OperationalError):
            router.query("SELECT 1")
        assert unavailable() == ["a"]
        shard.start()
        wait_until(lambda: not unavailable(), "the status to show the recovery")


@pytest.mark.slow
def test_replica_serves_bounded_reads_and_is_followed_when_promoted(server, tmp_path):
    with PostgresServer() as primary:
        database = ShardedDatabase(tmp_path, {"a": server, "b": primary}, tables=TABLES).init(SCHEMA)
        key = next(database.keys_on("b"))
        read = f"SELECT pg_is_in_recovery(), entries FROM accounts WHERE id = {key}"
        with PostgresServer(primary=primary) as replica:
            database.section["replicas"] = {"b": [{"url": replica.url(database.names["b"])}]}
            database.run("relink")
            with database.router() as router, router.connect() as db:
                db.execute("INSERT INTO accounts (id) VALUES (%s)", [key])
                assert db.execute(read).fetchall() == [(False, 0)]
                db.execute("SET pilotfish.max_lag = '100ms'")
                wait_until(lambda: db.execute(read).fetchall() == [(True, 0)], "a read from the replica")
                replica.query("SELECT pg_wal_replay_pause()")
                wait_until(lambda: replica.query("SELECT pg_get_wal_replay_pause_state()") == [("paused",)], "replay to pause")
                db.execute("UPDATE accounts SET entries = 1 WHERE id = %s", [key])
                db.execute("SELECT pg_sleep(0.1)")
                assert db.execute(read).fetchall() == [(False, 1)]
                replica.query("SELECT pg_wal_replay_resume()")
                wait_until(lambda: db.execute(read).fetchall() == [(True, 1)], "the replica to catch up")

                primary.kill()
                db.execute("SET pilotfish.max_lag = '1ms'; SET pilotfish.max_lag_in_outage = '1h'")
                assert db.execute(read).fetchall() == [(True, 1)]
                db.execute("RESET pilotfish.max_lag_in_outage")
                with pytest.raises(psycopg.OperationalError):
                    db.execute(read)
                replica.query("SELECT pg_promote()")
                assert eventually(router, "UPDATE accounts SET entries = 2 WHERE id = %s RETURNING entries", [key]) == [(2,)]
                assert eventually(router, "SELECT sum(entries) FROM accounts") == [(2,)]


@pytest.mark.slow
def test_silent_replica_is_avoided_after_a_client_gives_up(server, tmp_path):
    database = ShardedDatabase(tmp_path, {"a": server}, tables=TABLES).init(SCHEMA, 2)
    read = "SELECT count(*) FROM accounts WHERE id = 1"
    with socket.create_server(("127.0.0.1", 0)) as replica:
        replica.settimeout(BOUND_S)
        replicas = {"a": [{"url": f"postgresql://app@127.0.0.1:{replica.getsockname()[1]}/app"}]}
        with database.router(replicas=replicas, connect_timeout="60s") as router, router.connect() as db:
            impatient = router.connect()
            impatient.execute("SET pilotfish.max_lag = '5s'")
            impatient.pgconn.send_query(read.encode())
            attempt, _ = replica.accept()
            with attempt:
                time.sleep(1.1)  # the client's timeout
                impatient.close()
                while attempt.recv(1024):
                    pass  # until the router has given up too
            db.execute("SET pilotfish.max_lag = '5s'")
            assert db.execute(read).fetchall() == [(0,)]
            assert not readable([replica], 0), "the router tried the replica again"


def test_swapped_addresses_are_refused(server, tmp_path):
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES).init(SCHEMA, 2)
    swapped = dict(zip("ab", reversed(database.section["shards"].values()), strict=True))
    with database.router(shards=swapped) as router, pytest.raises(psycopg.OperationalError, match='shard "a" leads to shard "b"'):
        router.connect()


def test_tls_on_both_sides(tmp_path):
    files = host_certificate.write(tmp_path, "localhost")
    with PostgresServer(tls=(files.certificate, files.key)) as server:
        database = ShardedDatabase(tmp_path, {"a": server}, tables=TABLES).init(SCHEMA, 2)
        url = f"{database.section['shards']['a']}?sslmode=verify-full&sslrootcert={files.certificate}"
        tls = files._asdict()
        with database.router(tls=tls, shards={"a": url}) as router:
            with router.connect(sslmode="verify-ca", sslrootcert=files.certificate) as db:
                query = "SELECT ssl, repeat('x', 3000000) FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
                assert db.execute(query).fetchall() == [(True, "x" * 3_000_000)]
            with pytest.raises(psycopg.OperationalError, match="requires TLS"):
                router.connect(sslmode="disable")
        url = url.replace(files.certificate, "system")
        with database.router(shards={"a": url}) as router, pytest.raises(psycopg.OperationalError, match="certificate verify failed"):
            router.connect()
