"""`python -m loadtest.database`: the shard router beside PgBouncer, one server and the last release.

See docs/benchmarks/performance.md#the-sql-router.
"""

import argparse
import itertools
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import psycopg
import yaml

from agent.database.admin import operations
from loadtest.database import guarantees, orm
from loadtest.database.rounds import interleaved, ratio, servers_cpu_s
from loadtest.harness import builds, processes
from tests.harness.postgres.server import PASSWORD, USER, PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.programs import require_program
from tests.harness.wait import wait_until

SCHEMA = f"""{guarantees.SCHEMA};
CREATE TABLE users (id bigint PRIMARY KEY, name text);
CREATE TABLE messages (user_id bigint, id bigint, tokens int, body text, PRIMARY KEY (user_id, id)); CREATE INDEX ON messages (id)"""
TABLES = {"users": {"key": "id"}, "messages": {"key": "user_id"}} | guarantees.TABLES
USERS = 10_000
CLIENTS = 16
PICK = f"\\set user random(1, {USERS - 1})\n"
READ = "SELECT tokens FROM messages WHERE user_id = :user AND id = :user;\n"
WRITE = "UPDATE messages SET tokens = tokens + 1 WHERE user_id = :user AND id = :user;\n"
KEYLESS = {
    "one row by an indexed id": "SELECT * FROM messages WHERE id = %(id)s",
    "join with a top 20": "SELECT m.id, name FROM messages m JOIN users u ON u.id = user_id WHERE m.id > %(id)s ORDER BY m.id LIMIT 20",
    "top ten, unindexed": "SELECT user_id, id, tokens FROM messages ORDER BY tokens DESC, id LIMIT 10",
    "count and sum": "SELECT count(*), sum(tokens) FROM messages",
    "count over a subquery": "SELECT count(*) FROM (SELECT user_id FROM messages GROUP BY user_id HAVING sum(tokens) > 10) busy",
    "latest row per key": "SELECT DISTINCT ON (user_id) user_id, id FROM messages ORDER BY user_id, id DESC",
}
RELEASE = builds.ROOT / builds.RELEASE_FOLDER
ROUND_S = 0.3
WARM_UP_RUNS = 15
"""Enough for psycopg to prepare a statement, and for the servers to settle on a plan."""


def local_url(port, database):
    return f"postgresql://{USER}:{PASSWORD}@127.0.0.1:{port}/{database}"


@contextmanager
def running(command, url, log, cwd=None):
    process = processes.Process(command, None, log, cwd)
    try:
        is_ready = [require_program("pg_isready"), "-q", "-d", url]
        processes.until(lambda: subprocess.run(is_ready, check=False).returncode == 0, process, log.stem, patience_s=120)
        yield process.pid, url
    finally:
        process.stop()


def router(database, python, build):
    port = processes.free_port()
    section = database.section | {"listen": f"127.0.0.1:{port}", "pool_size": CLIENTS}
    section |= {"idle_timeout": "10m"}
    config = {"listen": {"egress": "127.0.0.1:0", "admin": "127.0.0.1:0"}, "drain": {"delay": "0s"}, "database": section}
    command = [str(python), "-m", "agent", "agent", "--config", database.file("agent.yaml", yaml.safe_dump(config))]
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


def relay(database, server):
    port = processes.free_port()
    command = [sys.executable, "-m", "loadtest.database.relay", str(port), str(server.port)]
    return running(command, local_url(port, "plain"), database.folder / "relay.log", builds.ROOT)


def keyed(database, routed, pooled, relayed, rounds):
    proxies = {"router": routed, "pgbouncer": pooled, "relay": relayed}

    def compare(label, work):
        """`work` takes a proxy's name, and returns how many statements it sent."""

        def cpu_us(name):
            before = processes.cpu_s(proxies[name][0])
            statements = work(name)
            return (processes.cpu_s(proxies[name][0]) - before) / statements * 1e6

        ours, theirs, least = interleaved(rounds, *(partial(cpu_us, name) for name in proxies))
        cells = [label, f"{statistics.median(ours):.1f}", f"{statistics.median(theirs):.1f}", ratio(ours, theirs), ratio(least, theirs)]
        print(f"| {' | '.join(cells)} |", flush=True)

    def requests(client, name):
        return sum(client.request(name, user) for user in range(200))

    def pgbench(mode, script, name):
        options = ["-n", f"-c{CLIENTS}", f"-t{480 // script.count(';')}", "-M", mode, "-f", database.file("script.sql", PICK + script)]
        subprocess.run([require_program("pgbench"), *options, proxies[name][1]], check=True, stdout=subprocess.DEVNULL)
        return 480 * CLIENTS

    print("\n| Client | Router, µs | PgBouncer, µs | Ratio | Ratio of an empty relay |\n|---|---|---|---|---|")
    for label, client in (("Django", orm.Django), ("SQLAlchemy", orm.SqlAlchemy)):
        compare(label, partial(requests, client({name: url for name, (_, url) in proxies.items()})))
    for label, script in (("query", READ), ("transaction", f"BEGIN;\n{READ}{READ}COMMIT;\n")):
        for mode in ("simple", "extended"):
            compare(f"pgbench {label}, {mode} protocol", partial(pgbench, mode, script))


def keyless(servers, targets, rounds):
    """`targets` maps names to a router's process id, if there is one, and a URL."""

    def cpu_us(name, query, ids):
        """Of the servers and of the router."""
        pid = targets[name][0]
        runs = 0
        before = servers_cpu_s(servers), processes.cpu_s(pid) if pid else 0
        deadline = time.monotonic() + ROUND_S
        while not runs or time.monotonic() < deadline:
            connections[name].execute(query, {"id": next(ids)})
            runs += 1
        return (servers_cpu_s(servers) - before[0]) / runs * 1e6, ((processes.cpu_s(pid) if pid else 0) - before[1]) / runs * 1e6

    print(
        "\n| Statement | Shards, µs | Router, µs | Relative to the last release | Relative to one server | The same with 8 buckets |\n"
        + "|---" * 6
        + "|"
    )
    with ExitStack() as stack:
        connections = {name: stack.enter_context(psycopg.connect(url, autocommit=True)) for name, (_, url) in targets.items()}
        for label, query in KEYLESS.items():
            for number in range(WARM_UP_RUNS if "%" in query else 1):
                found = [connection.execute(query, {"id": 1000 + number}).fetchall() for connection in connections.values()]
                assert all(rows == found[0] for rows in found), label
            results = interleaved(rounds, *(partial(cpu_us, name, query, itertools.cycle(range(1000, 20_000))) for name in targets))
            costs = {name: [cost for cost, _ in result] for name, result in zip(targets, results, strict=True)}
            router_us = statistics.median(cost for _, cost in results[0])
            cells = [label, f"{statistics.median(costs['current']):.0f}", f"{router_us:.0f}"]
            cells.append(ratio(costs["current"], costs["release"]) if "release" in costs else "not installed")
            cells += [ratio(costs[name], costs["plain"]) for name in ("current", "few buckets")]
            print(f"| {' | '.join(cells)} |", flush=True)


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
    parser.add_argument("--release", type=Path, default=RELEASE, help="the last release as `make compat` installs it; left out if missing")
    parser.add_argument("--cpu-only", action="store_true", help="leave out the measurements of memory and moves")
    options = parser.parse_args()
    with ExitStack() as stack:
        # Parallel workers would add their startup cost to the unsharded baseline.
        servers = [stack.enter_context(PostgresServer(shared_buffers="256MB", max_parallel_workers_per_gather=0)) for _ in range(3)]
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        plain_url = servers[2].create_database("plain")
        rows = f"SELECT n % {USERS}, n, abs(hashint4(n) % 100000), md5(n::text) FROM generate_series(1, {options.rows}) n"
        servers[2].query(f"{SCHEMA}; INSERT INTO messages {rows}", database="plain")
        servers[2].query(f"INSERT INTO users SELECT n, md5(n::text) FROM generate_series(0, {USERS}) n", database="plain")
        servers[2].query("VACUUM ANALYZE", database="plain")
        build = options.build or builds.build(compiled=True)

        def sharded(name, buckets, python, directory):
            (folder / name).mkdir()
            database = ShardedDatabase(folder / name, {"a": servers[0], "b": servers[1]}, tables=TABLES)
            for words in (["init", "--schema", database.file("schema.sql", SCHEMA), "--buckets", str(buckets)], ["import", plain_url]):
                command = [python, "-m", "agent", "database", *words, "--config", database.config_file()]
                subprocess.run(command, cwd=directory, check=True, stdout=subprocess.DEVNULL)
            for shard in database.names:
                database.direct(shard, "VACUUM ANALYZE")
            return database, router(database, python, directory)

        database, current = sharded("current", 64, sys.executable, build)
        routed = stack.enter_context(current)
        with ExitStack() as others:
            targets = {"current": routed, "plain": (None, plain_url)}
            targets["few buckets"] = others.enter_context(sharded("few", 8, sys.executable, build)[1])
            if (python := options.release / ".venv/bin/python").exists():
                targets["release"] = others.enter_context(sharded("release", 64, python, options.release)[1])
            keyless(servers, targets, options.rounds)
            if "release" in targets:
                guarantees.compare(database, servers, routed, targets["release"], options.rounds)
        pooled = stack.enter_context(pgbouncer(database, servers[2]))
        relayed = stack.enter_context(relay(database, servers[2]))
        keyed(database, routed, pooled, relayed, options.rounds)
        if not options.cpu_only:
            print()
            memory(routed, options.rows)
            moves(database, routed, servers[2])


if __name__ == "__main__":
    main()
