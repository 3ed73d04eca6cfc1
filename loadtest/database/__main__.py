"""`python -m loadtest.database`: the shard router beside PgBouncer and an unsharded server. Needs `make system-packages test-tools`."""

import argparse
import itertools
import os
import signal
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg
import yaml

from agent.database.admin import operations
from loadtest.harness import builds, processes
from tests.harness.postgres.server import PASSWORD, USER, PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.programs import require_program
from tests.harness.wait import wait_until

SCHEMA = """CREATE TABLE users (id bigint PRIMARY KEY, name text);
CREATE TABLE messages (user_id bigint, id bigint, tokens int, body text, PRIMARY KEY (user_id, id)); CREATE INDEX ON messages (id)"""
TABLES = {"users": {"key": "id"}, "messages": {"key": "user_id"}}
USERS = 10_000
CLIENTS = 16
PICK = f"\\set user random(1, {USERS - 1})\n"
READ = "SELECT tokens FROM messages WHERE user_id = :user AND id = :user;\n"
# As ORMs send it: quoted names, an escaped LIKE pattern and a tracing comment. In simple mode, pgbench makes each comment different.
ORM_READ = (
    'SELECT "messages"."id", "messages"."tokens", "messages"."body" FROM "messages" WHERE ("messages"."user_id" = :user '
    r"""AND "messages"."id" = :user AND "messages"."body"::text NOT LIKE E'%a\\_b%') LIMIT 21 /*traceparent='00-TRACE'*/;"""
    "\n"
)
WRITE = "UPDATE messages SET tokens = tokens + 1 WHERE user_id = :user AND id = :user;\n"
CROSS_SHARD = {
    "count": "SELECT count(*) FROM messages",
    "count and sum": "SELECT count(*), sum(tokens) FROM messages",
    "top ten": "SELECT user_id, id, tokens FROM messages ORDER BY tokens DESC, id LIMIT 10",
    "one id without the key": "SELECT * FROM messages WHERE id = %(id)s",
    "join with a top 20": "SELECT m.id, name FROM messages m JOIN users u ON u.id = user_id WHERE m.id > %(id)s ORDER BY m.id LIMIT 20",
}


def local_url(port, database):
    return f"postgresql://{USER}:{PASSWORD}@127.0.0.1:{port}/{database}"


@contextmanager
def running(command, url, log, cwd=None):
    process = processes.Process(command, None, log, cwd)
    try:
        is_ready = [require_program("pg_isready"), "-q", "-d", url]
        processes.until(lambda: subprocess.run(is_ready, check=False).returncode == 0, process, log.stem)
        yield process.pid, url
    finally:
        process.stop()


def router(database, build):
    port = processes.free_port()
    section = database.section | {"listen": f"127.0.0.1:{port}", "pool_size": CLIENTS, "idle_timeout": "10m"}
    config = {"listen": {"egress": "127.0.0.1:0", "admin": "127.0.0.1:0"}, "drain": {"delay": "0s"}, "database": section}
    command = [sys.executable, "-m", "agent", "agent", "--config", database.file("agent.yaml", yaml.safe_dump(config))]
    return running(command, local_url(port, database.names["a"]), database.folder / "agent.log", build)


def pgbouncer(database, server):
    port = processes.free_port()
    database.folder.chmod(0o755)
    users = database.file("users.txt", f'"{USER}" "{PASSWORD}"\n')
    config = (
        f"[databases]\nplain = host=127.0.0.1 port={server.port}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n"
        f"unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = {users}\npool_mode = transaction\ndefault_pool_size = {CLIENTS}\n"
    )
    command = [require_program("pgbouncer"), *(["-u", "nobody"] if os.geteuid() == 0 else []), database.file("pgbouncer.ini", config)]
    return running(command, local_url(port, "plain"), database.folder / "pgbouncer.log")


def compare(label, unit, rounds, ours, theirs):
    """Print the median of paired ratios from interleaved rounds, after one round of warm-up."""
    pairs = [(ours(), theirs()) for _ in range(rounds + 1)][1:]
    ratios = sorted(own / other for own, other in pairs)
    own, other = (statistics.median(costs) for costs in zip(*pairs, strict=True))
    print(f"{label}: {statistics.median(ratios):.2f} ({ratios[0]:.2f}-{ratios[-1]:.2f}), {own:.0f} against {other:.0f} {unit}", flush=True)


def relay(database, routed, pooled, rounds):
    def cpu_us(proxy, mode, script):
        pid, url = proxy
        script = script.replace("TRACE", ":user" if mode == "simple" else "0")
        transactions = 480 // script.count(";")
        command = ["-n", f"-c{CLIENTS}", f"-t{transactions}", "-M", mode, "-f", database.file("script.sql", PICK + script), url]

        def measure():
            before = processes.cpu_s(pid)
            subprocess.run([require_program("pgbench"), *command], check=True, stdout=subprocess.DEVNULL)
            return (processes.cpu_s(pid) - before) / (480 * CLIENTS) * 1e6

        return measure

    for label, script in (("query", READ), ("transaction", f"BEGIN;\n{READ}{READ}COMMIT;\n"), ("ORM query", ORM_READ)):
        for mode in ("simple", "extended", "prepared"):
            # PgBouncer before 1.21 has no prepared statements in transaction mode.
            theirs = cpu_us(pooled, mode.replace("prepared", "extended"), script)
            compare(f"{label}, {mode}, CPU relative to PgBouncer", "µs per statement", rounds, cpu_us(routed, mode, script), theirs)


def cross_shard(servers, routed, plain_url, rounds):
    def total_cpu_s():
        exited = (server.processes()[0].cpu_times() for server in servers)
        living = (routed[0], *(server.process.pid for server in servers))
        return sum(map(processes.cpu_s, living)) + sum(times.children_user + times.children_system for times in exited)

    def cpu_us(connection, query, mode):
        cursor = psycopg.ClientCursor(connection) if mode == "literals" else connection.cursor()
        runs, ids = 50 if "%" in query else 10, itertools.count(1000)

        def measure():
            before = total_cpu_s()
            for _ in range(runs):
                cursor.execute(query, {"id": next(ids)}, prepare=mode == "prepared")
            return (total_cpu_s() - before) / runs * 1e6

        return measure

    with psycopg.connect(routed[1], autocommit=True) as sharded, psycopg.connect(plain_url, autocommit=True) as plain:
        for label, query in CROSS_SHARD.items():
            assert sharded.execute(query, {"id": 999}).fetchall() == plain.execute(query, {"id": 999}).fetchall()
            for mode in ("literals", "parameters", "prepared") if "%" in query else ("literals",):
                compare(
                    f"{label}, {mode}, CPU relative to unsharded", "µs", rounds, cpu_us(sharded, query, mode), cpu_us(plain, query, mode)
                )


def memory(routed, rows):
    pid, url = routed
    with psycopg.connect(url, autocommit=True) as connection:
        for count in (rows // 10, rows):
            stream = connection.cursor().stream(f"SELECT *, repeat(body, 10) FROM messages LIMIT {count}", size=1000)
            peak = max(processes.memory(pid).rss for number, _ in enumerate(stream) if number % 4000 == 0)
            print(f"router memory while streaming {count} rows: {peak / 1024:.1f} MiB", flush=True)


def moves(database, routed, server):
    database.configure_shard("c", server)
    command = [require_program("pgbench"), "-n", "-l", "-c4", "-R200", "-T3600", "-f", database.file("script.sql", PICK + WRITE), routed[1]]
    writers = processes.Process(command, None, database.folder / "writers.log", database.folder)
    pauses = []
    try:
        with database.cluster() as cluster:
            operations.start_add(cluster, "c", operations.plan_add(cluster, "c"))
            operations.run_pending(cluster, lambda move, step: step == "done" and pauses.append(cluster.map.last_pause_s))
        assert writers.alive() and "error" not in writers.tail(), writers.tail()
        os.kill(writers.pid, signal.SIGALRM)  # pgbench ends its run and flushes its log
        wait_until(lambda: not writers.alive(), "pgbench to finish")
    finally:
        writers.stop()
    print(f"longest pause of each move at 200 writes/s: {', '.join(f'{pause * 1e3:.0f}' for pause in pauses)} ms")
    latencies_us = [int(line.split()[2]) for line in (database.folder / f"pgbench_log.{writers.pid}").read_text().splitlines()]
    print(f"slowest of {len(latencies_us)} writes during the moves: {max(latencies_us) / 1e3:.0f} ms")


def main():
    parser = argparse.ArgumentParser(prog="python -m loadtest.database", description=__doc__)
    parser.add_argument("--rows", type=int, default=400_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--build", type=Path, help="the folder to run the agent from (default: a compiled copy of this checkout)")
    options = parser.parse_args()
    with ExitStack() as stack:
        # Parallel workers would add their startup cost to the unsharded baseline.
        servers = [stack.enter_context(PostgresServer(shared_buffers="256MB", max_parallel_workers_per_gather=0)) for _ in range(3)]
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        plain_url = servers[2].create_database("plain")
        rows = f"SELECT n % {USERS}, n, abs(hashint4(n) % 100000), md5(n::text) FROM generate_series(1, {options.rows}) n"
        servers[2].query(f"{SCHEMA}; INSERT INTO messages {rows}", database="plain")
        servers[2].query(f"INSERT INTO users SELECT n, md5(n::text) FROM generate_series(0, {USERS}) n", database="plain")
        database = ShardedDatabase(folder, {"a": servers[0], "b": servers[1]}, tables=TABLES).init(SCHEMA, 64)
        database.run("import", plain_url)
        for server, name in zip(servers, [*database.names.values(), "plain"], strict=True):
            server.query("VACUUM ANALYZE", database=name)
        routed = stack.enter_context(router(database, options.build or builds.build(compiled=True)))
        cross_shard(servers, routed, plain_url, options.rounds)
        relay(database, routed, stack.enter_context(pgbouncer(database, servers[2])), options.rounds)
        memory(routed, options.rows)
        moves(database, routed, servers[2])


if __name__ == "__main__":
    main()
