"""Real agents on stores of format 1, and on PostgreSQL without `cluster`."""

from contextlib import closing

import pytest

from agent.documents.storage.postgres import PostgresDatabase
from agent.documents.storage.sqlite import SqliteDatabase
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.documents.single_log import SingleLog, save_update, save_value
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

CLUSTER = {"name": "migrations", "bind": "127.0.0.1:0", "keys": ["A" * 43 + "="]}
BLOCKED = "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND objid = 42 AND NOT granted"


def agent_of(documents, name="game", **sections):
    return AgentProcess({"agent": {"id": name, "region": "eu"}, "api": {"listen": "127.0.0.1:0"}, "documents": documents, **sections})


def saves_at(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=30) as sidecar:
        return {int(snapshot.id): snapshot.value for snapshot in sidecar.documents.scan("saves")}


def refusal_of(agent, meanwhile=lambda: None):
    wait_until(lambda: meanwhile() or agent.process.poll() is not None, "the agent to exit", 30)
    assert agent.process.returncode == 2
    return wait_until(lambda: agent.event("cannot start"), "the reason")["error"]


@pytest.fixture
def server():
    with PostgresServer() as server:
        yield server


@pytest.mark.parametrize("sections", [{}, {"cluster": CLUSTER}], ids=["alone", "cluster"])
def test_file_is_converted_before_it_serves(tmp_path, sections):
    with closing(SqliteDatabase(tmp_path, "game")) as database:
        SingleLog(database, saves=450)
    with agent_of({"data": str(tmp_path)}, **sections) as agent:
        assert saves_at(agent) == {number: save_value(number) for number in range(450)}
        assert agent.get("/status")["documents"]["format"] == 2


@pytest.mark.slow
def test_database_is_converted_despite_kills_in_its_steps(server):
    """A trigger makes each transaction end after a step or two, and holds the second of each run open until the agent has been killed."""
    with closing(PostgresDatabase(server.url())) as database, server.connect() as gate:
        SingleLog(database, saves=1450, flags=("upgrade",))
        server.query(
            "CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.3); "
            "IF OLD.value != TG_ARGV[0] AND OLD.xmin != pg_current_xact_id()::xid THEN PERFORM pg_advisory_xact_lock(42); END IF; "
            "RETURN NEW; END'"
        )
        progress = []
        for _ in range(3):
            ((copied,),) = server.query("SELECT value FROM pilotfish_documents.flags")
            assert copied not in progress
            progress.append(copied)
            server.query(
                f"CREATE OR REPLACE TRIGGER hold BEFORE UPDATE ON pilotfish_documents.flags FOR EACH ROW EXECUTE FUNCTION hold('{copied}')"
            )
            gate.execute("SELECT pg_advisory_lock(42)")
            with agent_of({"postgres": server.url()}) as agent:
                ((backend,),) = wait_until(lambda: server.query(BLOCKED), "the next step", 30)
                assert agent.get("/healthz")["status"] == "ok"
                wait_until(lambda agent=agent: agent.get("/status")["documents"]["upgrade"], "the reported progress")
                wait_until(lambda agent=agent: agent.event("documents_upgrading"), "the log line")
                agent.kill()
            server.query("SELECT pg_terminate_backend(%s)", [backend])
            gate.execute("SELECT pg_advisory_unlock(42)")
        server.query("DROP TRIGGER hold ON pilotfish_documents.flags")
        with agent_of({"postgres": server.url()}) as agent:
            assert saves_at(agent) == {number: save_value(number) for number in range(1450)}
            wait_until(lambda: agent.event("documents_upgraded"), "the log line")


@pytest.mark.slow
def test_agent_exits_beside_one_that_runs_format_1(server):
    with closing(PostgresDatabase(server.url())) as database:
        old = SingleLog(database, saves=1)
        with agent_of({"postgres": server.url()}) as agent:
            assert "Stop all its agents" in refusal_of(agent, old.renew_lease)
        assert not database.has_table("positions") and not database.has_table("flags")


@pytest.mark.slow
def test_one_agent_without_a_cluster_owns_every_partition_across_a_crash(server):
    for number in range(2):
        with agent_of({"postgres": server.url()}, f"pod-{number}") as agent, Sidecar(agent.addresses["api"][0], timeout_s=30) as sidecar:
            sidecar.documents.document("saves", str(number)).update(save_update(number))
            assert saves_at(agent) == {earlier: save_value(earlier) for earlier in range(number + 1)}
            assert sidecar.documents.status()["partitions"] == {f"eu/pod-{number}": 32}
            agent.kill()


@pytest.mark.slow
@pytest.mark.parametrize(("first_sections", "second_sections"), [({}, {}), ({}, {"cluster": CLUSTER}), ({"cluster": CLUSTER}, {})])
def test_second_agent_exits_unless_both_have_a_cluster(server, first_sections, second_sections):
    with agent_of({"postgres": server.url()}, "first", **first_sections) as first:
        assert saves_at(first) == {}
        with agent_of({"postgres": server.url()}, "second", **second_sections) as second:
            assert "need `cluster`" in refusal_of(second)
        assert first.get("/status")["documents"]["partitions"] == {"eu/first": 32}
