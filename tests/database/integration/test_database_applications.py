"""Unmodified frameworks create their own schemas through the router, and get the same results as on one plain server."""

import json
import random
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest

from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.programs import NODE_MODULES, require_program

APPLICATIONS = Path(__file__).with_name("applications")


@pytest.fixture
def compare(server, tmp_path, request):
    """Runs `use(url)` on a plain server and through a router, and checks that the listed tables ended up on both shards."""

    def run(use, keys, spread=True):
        database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables={name: {"key": key} for name, key in keys.items()}).init(
            buckets=8
        )
        expected = use(server.create_database(request.node.name))
        with database.router() as router:
            assert use(router.database_url()) == expected
        assert all(database.direct(shard, f"SELECT 1 FROM {name} LIMIT 1") for shard in "ab" for name in keys if spread)
        return expected

    return run


def output(*command):
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=240, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_django(compare, tmp_path):
    def use(url):
        return json.loads(output(sys.executable, APPLICATIONS / "django_project.py", url, tmp_path / url.rpartition("/")[2]))

    results = compare(use, {"shop_order": "customer_id", "shop_line": "customer_id"}, spread=False)
    assert results["ids match rows"] == [{"n": n} for n in range(24)] and results["duplicate"].endswith("_uniq")


@pytest.mark.slow
def test_alembic_and_sqlalchemy(compare):
    import sqlalchemy as sa
    from alembic.autogenerate import compare_metadata, produce_migrations
    from alembic.migration import MigrationContext
    from alembic.operations import Operations
    from sqlalchemy import orm

    def models(*extra):
        metadata = sa.MetaData()
        sa.Table("teams", metadata, sa.Column("id", sa.Integer, primary_key=True), sa.Column("name", sa.Text, unique=True))
        sa.Table(
            "tasks",
            metadata,
            sa.Column("id", sa.BigInteger, primary_key=True),
            sa.Column("team_id", sa.ForeignKey("teams.id"), nullable=False, index=True),
            sa.Column("parent_id", sa.ForeignKey("tasks.id", ondelete="SET NULL")),
            sa.Column("title", sa.String(40), comment="shown in lists"),
            sa.UniqueConstraint("team_id", "title", name="one_title"),
            *extra,
        )
        return metadata

    def upgrade(engine, metadata):
        with engine.begin() as connection:
            context = MigrationContext.configure(connection, opts={"include_schemas": True, "compare_server_default": True})
            pending = list(produce_migrations(context, metadata).upgrade_ops.ops)
            while pending:
                operation = pending.pop(0)
                pending[:0] = getattr(operation, "ops", [])
                if not hasattr(operation, "ops"):
                    Operations(context).invoke(operation)
            assert compare_metadata(context, metadata) == []

    def use(url):
        engine = sa.create_engine(url.replace("postgresql", "postgresql+psycopg"))
        upgrade(engine, models())
        upgrade(engine, metadata := models(sa.Column("done", sa.Boolean, server_default=sa.false()), sa.Index("by_done", "done")))
        base = orm.declarative_base(metadata=metadata)
        team, task = (type(name, (base,), {"__table__": metadata.tables[name]}) for name in ("teams", "tasks"))
        with orm.Session(engine) as session:
            session.add_all(team(id=n, name=f"team {n}") for n in range(8))
            session.flush()
            session.add_all(tasks := [task(team_id=n * 5 % 8, title=f"task {n}") for n in range(30)])
            session.commit()
            titles = [one.title for one in tasks]  # reloaded by the ids that the batch returned
        inspector = sa.inspect(engine)
        described = [inspector.get_pk_constraint("tasks"), inspector.get_foreign_keys("tasks"), inspector.get_indexes("tasks")]
        engine.dispose()
        return titles, described

    assert compare(use, {"tasks": "team_id"})[0] == [f"task {n}" for n in range(30)]


@pytest.mark.slow
def test_langgraph_checkpointer(compare):
    from langgraph.checkpoint.base import empty_checkpoint
    from langgraph.checkpoint.postgres import PostgresSaver

    def use(url):
        with PostgresSaver.from_conn_string(url) as saver:
            saver.setup()
            for thread in range(8):
                config = {"configurable": {"thread_id": f"thread {thread}", "checkpoint_ns": ""}}
                for step in range(3):
                    state = {
                        "id": f"{step}{thread}",
                        "ts": "now",
                        "channel_values": {"said": [thread] * step},
                        "channel_versions": {"said": str(step)},
                    }
                    config = saver.put(config, empty_checkpoint() | state, {"step": step}, state["channel_versions"])
                    saver.put_writes(config, [("said", step), ("other", thread)], "task")
            saver.delete_thread("thread 0")
            return [saver.get_tuple(config), *saver.list(None, filter={"step": 2}), *saver.list(None, limit=4)]

    found = compare(use, dict.fromkeys(("checkpoints", "checkpoint_blobs", "checkpoint_writes"), "thread_id"))
    assert len(found) == 12 and found[0].checkpoint["channel_values"] == {"said": [7, 7]}


@pytest.mark.slow
def test_pgvector(compare):
    from pgvector import Vector
    from pgvector.psycopg import register_vector

    def use(url):
        rng = random.Random(1)
        with psycopg.connect(url, autocommit=True) as db:
            db.execute("CREATE EXTENSION vector; CREATE TABLE chunks (id serial PRIMARY KEY, tenant int, n int, embedding vector(3))")
            register_vector(db)
            with db.cursor().copy("COPY chunks (tenant, n, embedding) FROM STDIN (FORMAT binary)") as copy:
                copy.set_types(["int4", "int4", "vector"])
                for n in range(200):
                    copy.write_row([n % 10, n, Vector([rng.random() for _ in range(3)])])
            db.execute("CREATE INDEX ON chunks USING hnsw (embedding vector_l2_ops)")
            near = "SELECT n, embedding FROM chunks WHERE {} ORDER BY embedding <-> %s LIMIT 5"
            conditions = ["true", *(f"tenant = {tenant}" for tenant in range(10))]
            results = [
                db.execute(near.format(where), [Vector([0.5] * 3)], binary=binary) for where in conditions for binary in (False, True)
            ]
            return [[(n, type(embedding), repr(embedding)) for n, embedding in rows] for rows in results]

    assert all(len(rows) == 5 and rows[0][1] is not str for rows in compare(use, {"chunks": "tenant"}))


@pytest.mark.slow
def test_sequelize(compare):
    if not (NODE_MODULES / "sequelize").exists():
        pytest.skip("Sequelize is not installed: run `make test-tools`")
    results = compare(
        lambda url: json.loads(output(require_program("node"), APPLICATIONS / "sequelize_project.cjs", url)), {"posts": "authorId"}
    )
    assert results[1] == "replaced"


@pytest.mark.slow
def test_pgbench_creates_and_runs_its_default_workload(compare):
    def use(url):
        output(require_program("pgbench"), "--initialize", "--foreign-keys", url)
        for mode in ("simple", "prepared"):
            assert "processed: 100/100" in output(require_program("pgbench"), "-c4", "-t25", "-M", mode, "--random-seed=1", url)
        sums = (
            "abalance) FROM pgbench_accounts",
            "tbalance) FROM pgbench_tellers",
            "bbalance) FROM pgbench_branches",
            "delta) FROM pgbench_history",
        )
        with psycopg.connect(url) as db:
            totals = db.execute("SELECT " + ", ".join(f"(SELECT sum({part})" for part in sums)).fetchone()
            return totals, db.execute("SELECT count(*) FROM pgbench_accounts").fetchone()

    assert compare(use, {"pgbench_accounts": "aid", "pgbench_history": "aid"})[1] == (100_000,)
