"""Real owners of partitions under takeover, pauses, restarts, database failover, a new server and the format upgrade."""

import signal
import time

import pytest

from agent.cli.main import main
from agent.documents.replication.core.partitions import assign, partition_of
from pilotfish import Sidecar, Update
from tests.harness.agent import AgentProcess
from tests.harness.documents.regions import DocumentRegions
from tests.harness.documents.workloads import OneVoter, checked_histories, counting
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


def owner_of_history(regions, name="eu"):
    return assign(frozenset(regions.status(name)["partitions"]))[partition_of("history")].partition("/")[2]


def test_every_level_holds_through_takeovers_and_a_failover(tmp_path):
    with PostgresServer() as primary, PostgresServer(primary=primary) as standby:
        primary.query("ALTER SYSTEM SET synchronous_standby_names = '*'")
        primary.query("SELECT pg_reload_conf()")
        dsn = f"postgresql://postgres:secret@127.0.0.1:{primary.port},127.0.0.1:{standby.port}/postgres"
        with (
            OneVoter(tmp_path, "eu", "eu-2", "eu-3", "us", postgres={"eu": dsn}, strong=True) as regions,
            checked_histories(regions, ("eu", "eu-2", "eu-3", "us")) as progress,
        ):
            paused = regions.agents[owner_of_history(regions)]
            paused.signal(signal.SIGSTOP)
            wait_until(
                lambda: list(regions.status("eu")["partitions"].values()) == [32] and regions.status("eu")["error"] == "", "takeover"
            )
            progress()
            paused.signal(signal.SIGCONT)
            regions.wait_connected()
            progress()
            regions.agents[killed := owner_of_history(regions)].kill()
            progress()
            regions.start(killed)
            progress()
            primary.kill()
            standby.query("SELECT pg_promote()")
            progress()
            wait_until(
                lambda: [peer["id"] for peer in regions.status("us")["replicas"]] == [regions.status("eu-2")["replica"]], "the new ID"
            )


def test_rolling_restart_fails_no_request_and_adds_a_server(tmp_path):
    with (
        PostgresServer() as first,
        PostgresServer() as second,
        DocumentRegions(tmp_path, "eu-client", "eu-2", "eu-3", "us", postgres={"eu": first.url()}, relayed=False) as regions,
    ):
        client = regions.client("eu-client")
        for number in range(600):
            client.documents.document("saves", f"user-{number % 2}/{number}").update(
                Update().set("n", number), subject=f"user-{number % 2}"
            )
        for number in range(20):
            client.persona(f"persona-{number}").remember("kept", embedding=[1.0])
        with counting(client):
            regions.postgres["eu"] = [first.url(), second.url()]
            for name in ("eu-2", "eu-3"):
                assert regions.agents[name].stop() == 0
                regions.start(name)
                regions.wait_connected()
            wait_until(lambda: regions.status("eu-2")["servers"] == [16, 16], "the partitions to move")
        here, there = (
            {s.id: s.value for c in ("saves", "tills") for s in regions.client(name).documents.scan(c, consistency="strong")}
            for name in ("eu-2", "us")
        )
        assert here == there and len(here) == 700
        assert [len(client.persona(f"persona-{number}").recall(embedding=[1.0])) for number in range(20)] == [1] * 20
        stored = " UNION ".join(f"SELECT part FROM pilotfish_documents.partition_{table}" for table in ("entries", "terms"))
        wait_until(lambda: not set(first.query(stored)) & set(second.query(stored)), "the first server to drop what has moved")
        began = time.monotonic()
        regions.agents["eu-2"].kill()
        assert len(list(client.documents.scan("tills"))) == 100
        print(f"a killed owner's documents answered after {time.monotonic() - began:.1f} s")


def fill_unpartitioned(server, documents):
    """An agent without a cluster keeps format 1. Returns a session token and a cursor."""
    config = {"agent": {"region": "eu"}, "api": {"listen": "127.0.0.1:0"}, "documents": {"postgres": server.url()}}
    with AgentProcess(config) as alone, Sidecar(alone.addresses["api"][0], timeout_s=30) as sidecar:
        for number in range(documents):
            sidecar.documents.document("saves", str(number)).update(Update().set("n", number).append("log", number))
        return sidecar.documents.session, next(sidecar.documents.document("saves", str(documents - 1)).watch()).cursor


def test_upgrade_resumes_after_a_kill_in_and_after_every_step(tmp_path):
    """A trigger holds each step's transaction open. It is rolled back after the first kill, and commits after the second."""
    blocked = "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND objid = 42 AND NOT granted"
    with PostgresServer() as server, server.connect() as gate:
        fill_unpartitioned(server, 650)
        with DocumentRegions(tmp_path, "eu", postgres={"eu": server.url()}, relayed=False) as regions:
            regions.client("eu").documents.document("saves", "0").get()
            regions.agents["eu"].stop()
            server.query(
                "INSERT INTO pilotfish_documents.flags VALUES ('upgrade', '');"
                "CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_xact_lock(42); RETURN NEW; END';"
                "CREATE TRIGGER hold BEFORE UPDATE ON pilotfish_documents.flags FOR EACH ROW EXECUTE FUNCTION hold()"
            )
            kills = 0
            while server.query("SELECT format FROM pilotfish_documents.replica") == [(1,)] and kills < 20:
                gate.execute("SELECT pg_advisory_lock(42)")
                agent = regions.start("eu")
                ((backend,),) = wait_until(lambda: server.query(blocked), "the next step")
                agent.kill()
                if not kills % 2:
                    server.query("SELECT pg_terminate_backend(%s)", [backend])
                gate.execute("SELECT pg_advisory_unlock(42)")
                wait_until(lambda pid=backend: not server.query("SELECT 1 FROM pg_stat_activity WHERE pid = %s", [pid]), "its end")
                kills += 1
            assert kills == 8
            regions.start("eu")
            saves = {int(snapshot.id): snapshot.value for snapshot in regions.client("eu").documents.scan("saves")}
            assert saves == {number: {"n": number, "log": [number]} for number in range(650)}


def test_every_level_holds_through_an_upgrade_with_kills(tmp_path, capsys):
    with PostgresServer() as server:
        token, cursor = fill_unpartitioned(server, 900)
        with DocumentRegions(tmp_path, "eu", "eu-2", "us", postgres={"eu": server.url()}, strong=True) as regions:
            assert [regions.status(name)["format"] for name in regions.agents] == [1, 1, 1]
            server.query(
                "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.3); RETURN NEW; END';"
                "CREATE TRIGGER slow BEFORE UPDATE ON pilotfish_documents.flags FOR EACH ROW EXECUTE FUNCTION slow()"
            )
            with checked_histories(regions, ("eu", "us")):
                regions.client("eu-2").documents.upgrade()
                for _ in range(3):
                    step = server.query("SELECT * FROM pilotfish_documents.flags")
                    wait_until(
                        lambda step=step: (
                            regions.status("eu")["format"] == 2 or server.query("SELECT * FROM pilotfish_documents.flags") != step
                        ),
                        "a step",
                    )
                    regions.agents["eu-2"].kill()
                    regions.start("eu-2")
                assert main(["documents", "upgrade", "--api", regions.api("eu")]) == 0
                wait_until(lambda: [regions.status(name)["format"] for name in regions.agents] == [2, 2, 2], "the other replica to follow")
            assert "has format 2" in capsys.readouterr().out
            for name in regions.agents:
                session = regions.client(name).documents.new_session(token)
                assert {int(s.id): s.value for s in session.scan("saves")} == {n: {"n": n, "log": [n]} for n in range(900)}
            documents = regions.client("eu-2").documents
            documents.document("saves", "5").delete()
            assert next(documents.watch("saves", after=cursor)).id == "5"
