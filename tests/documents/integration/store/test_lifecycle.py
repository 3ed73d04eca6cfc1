"""Replicas that are new, leaving, unreachable, behind a pooler, or restored."""

import shutil
import subprocess
from contextlib import closing

import psycopg
import pytest

from agent.cli.main import main
from agent.features.documents.discovery import SETTLE_MAX_S
from pilotfish import CompareFailed, Sidecar, Unavailable, Update
from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import KEY, OTHER_KEY
from tests.harness.documents.regions import DocumentRegions, impatiently
from tests.harness.net.addresses import loopback_address
from tests.harness.postgres.server import RUN_AS, PostgresServer, server_programs
from tests.harness.programs import require_program
from tests.harness.wait import wait_until


def test_new_replica_waits_for_its_first_catch_up_and_leaves_cleanly(tmp_path):
    with DocumentRegions(tmp_path, "eu") as region:
        region.client("eu").documents.document("profiles", "ann").update(Update().set("level", 42))
        region.add("eu-2")
        region.cut()
        new = region.start("eu-2")
        with pytest.raises(Unavailable, match="has not caught up"):
            impatiently(region.client("eu-2", 1.0).documents.document("profiles", "ann").get)
        assert new.call("/readyz")[0] == 503
        region.heal()
        profile = region.client("eu-2").documents.document("profiles", "ann")
        assert profile.get().value == {"level": 42}
        region.wait_connected()
        profile.update(Update().set("level", 43))
        assert new.stop() == 0
        documents = region.client("eu").documents
        assert documents.document("profiles", "ann", max_staleness_s=0).get().value == {"level": 43}
        assert documents.erase("ann", wait_s=30).confirmed == ["eu/eu"]


@pytest.mark.slow
def test_unreachable_replica_is_reported(tmp_path, capsys):
    region = DocumentRegions(tmp_path, "eu", "eu-2")
    with closing(region):
        for name in region.hosts:
            region.add(name)
        region.cut()
        agent, _ = map(region.start, region.hosts)
        (peer,) = wait_until(lambda: region.status("eu")["replicas"], "the silent peer")
        assert (peer["name"], peer["reachable"]) == ("eu-2", False)
        assert agent.metric("pilotfish_documents_staleness_seconds", peer_region="eu") > 5
        assert main(["documents", "status", "--api", region.api("eu")]) == 1
        assert f"no connection to its documents port, {region.links['eu-2'].address}" in capsys.readouterr().out
        main(["doctor", "--admin", agent.addresses["admin"]])
        assert "documents do not replicate with eu/eu-2" in " ".join(capsys.readouterr().out.split())
        region.heal()
        region.wait_connected()


@pytest.mark.slow
def test_restored_database_catches_up_with_its_original_before_it_serves(tmp_path):
    """An operator moves the owners of a region to a restored copy one at a time."""
    with PostgresServer() as server, DocumentRegions(tmp_path, "eu", "eu-2", postgres={"eu": server.create_database("old")}) as region:
        original, copy = (region.client(name).documents for name in region.agents)
        original.document("saves", "zoe").update(Update().set("text", "secret"))
        dump = subprocess.run([server_programs() / "pg_dump", server.url("old")], capture_output=True, check=True).stdout
        subprocess.run([server_programs() / "psql", "-q", server.create_database("new")], input=dump, capture_output=True, check=True)
        original.document("saves", "ann").update(Update().set("level", 42))
        assert original.erase("zoe", wait_s=30).complete
        region.agents["eu-2"].stop()
        region.postgres["eu"] = server.url("new")
        restored = region.start("eu-2")
        with pytest.raises(CompareFailed):
            copy.document("saves", "ann", consistency="causal").update(Update().set("level", 1), if_absent=True)
        assert copy.document("saves", "zoe").get() is None
        for documents, gold in ((original, 100), (copy, 1000)):
            documents.document("saves", "ann").update(Update().increment("gold", gold))
        for documents in (original, copy):
            assert documents.document("saves", "ann", max_staleness_s=0).get().value == {"level": 42, "gold": 1100}
        assert wait_until(lambda: restored.event("documents_store_replaced"), "the warning")["cause"] == "restore"


@pytest.mark.slow
def test_empty_replica_waits_for_its_seed(tmp_path):
    with DocumentRegions(tmp_path, "eu") as region:
        region.client("eu").documents.document("profiles", "ann").update(Update().set("level", 42))
        region.agents["eu"].stop()
        region.add("eu-2")
        region.start("eu-2")
        with pytest.raises(Unavailable, match="has not caught up"):
            impatiently(region.client("eu-2", 1.0).documents.document("profiles", "ann").get)
        region.start("eu")
        assert region.client("eu-2", 60).documents.document("profiles", "ann").get().value == {"level": 42}


def test_owner_is_unready_with_wrong_settings_but_not_during_an_outage():
    with PostgresServer() as server:
        with standalone(postgres=server.url(password="wrong")) as agent:
            wait_until(lambda: b"refuses this agent's settings" in agent.call("/readyz")[1], "the agent to be unready")
        server.stop()
        with standalone(postgres=server.url()) as agent:
            assert agent.call("/readyz")[0] == 200


def standalone(**documents):
    return AgentProcess({"api": {"listen": f"{loopback_address()}:15030"}, "documents": documents})


@pytest.mark.slow
def test_watch_resends_only_what_a_failover_has_changed(tmp_path):
    with PostgresServer() as primary, PostgresServer(primary=primary) as standby:
        dsn = f"postgresql://postgres:secret@127.0.0.1:{standby.port},127.0.0.1:{primary.port}/postgres"
        with DocumentRegions(tmp_path, "eu", postgres={"eu": dsn}, relayed=False) as region:
            documents = region.client("eu", 60).documents
            for name in ("kept", "reverted"):
                documents.document("saves", name).put({"n": 1})
            (position,) = primary.query("SELECT pg_current_wal_lsn()")[0]
            wait_until(lambda: standby.query("SELECT pg_last_wal_replay_lsn() >= %s", [position])[0][0], "the standby")
            standby.stop()
            documents.document("saves", "reverted").put({"n": 2})
            watch = documents.watch("saves")
            cursor = [next(watch) for _ in range(2)][-1].cursor
            primary.stop()
            standby.start().query("SELECT pg_promote()")
            resent = next(documents.watch("saves", after=cursor))
            assert (resent.id, resent.value) == ("reverted", {"n": 1})


@pytest.mark.slow
@pytest.mark.parametrize("hides_restart", [False, True])
def test_regions_converge_after_a_restore_that_keeps_the_timeline(tmp_path, hides_restart):
    with PostgresServer() as server, DocumentRegions(tmp_path, "eu", "us", postgres={"eu": server.url()}) as regions:

        def append(text):
            regions.client("eu").documents.document("chats", "ann").update(Update().append("events", text))

        def events(name):
            return regions.client(name).documents.document("chats", "ann", consistency="eventual").get().value["events"]

        regions.agents["eu"].kill()
        server.stop()
        subprocess.run(["cp", "-a", server.data, tmp_path / "backup"], check=True)
        server.start()
        regions.start("eu")
        regions.wait_connected()
        ((replica_id,),) = server.query("SELECT id FROM pilotfish_documents.replica")
        append("lost")
        wait_until(lambda: regions.client("us").documents.document("chats", "ann").get() is not None, "the write in us")
        regions.agents["eu"].kill()
        server.stop()
        shutil.rmtree(server.data)
        subprocess.run(["cp", "-a", tmp_path / "backup", server.data], check=True)
        server.start()
        if hides_restart:
            server.query("DELETE FROM pilotfish_documents.flags WHERE name LIKE 'started %%'")
            server.query("UPDATE pilotfish_documents.replica SET id = %s", [replica_id])
        regions.cut()
        eu = regions.start("eu")
        append("new")
        assert (regions.status("eu")["replica"] == replica_id) == hides_restart
        regions.heal()
        wait_until(lambda: events("eu") == events("us") == ["lost", "new"], "both writes in both regions")
        if hides_restart:
            assert wait_until(lambda: eu.event("documents_fork_repaired"), "the report")["changes"] == 1


@pytest.mark.slow
def test_key_rotation_waits_for_a_replica_that_membership_has_forgotten(tmp_path):
    with DocumentRegions(tmp_path, "eu", "eu-2") as region:
        staying = region.agents["eu"]
        replica_id = region.status("eu-2")["replica"]
        region.agents["eu-2"].kill()
        wait_until(lambda: staying.call("/cluster/remove", {"member": "eu-2"}, "POST")[0] == 200, "eu-2 to be dead")
        install = {"op": "install", "key": OTHER_KEY}
        errors = wait_until(lambda: staying.post("/cluster/keys", install)["errors"], "the replica to be missed")
        assert f"documents retire {replica_id}" in errors["eu-2"]
        assert staying.call("/cluster/keys", {"op": "use", "key": OTHER_KEY}, "POST")[0] == 400


@pytest.mark.slow
def test_region_that_missed_a_key_rotation_reports_it(tmp_path):
    with DocumentRegions(tmp_path, "eu", "us") as regions:
        eu = regions.agents["eu"]
        regions.agents["us"].stop()
        for operation, key in (("install", OTHER_KEY), ("use", OTHER_KEY), ("remove", KEY)):
            eu.post("/cluster/keys", {"op": operation, "key": key, "force": True})
        regions.start("us")
        us = regions.agents["us"]
        wait_until(lambda: "cluster.wan: no member accepts" in us.get("/cluster/health")["problem"], "the report")
        for operation in ("install", "use"):
            us.post("/cluster/keys", {"op": operation, "key": OTHER_KEY, "force": True})
        wait_until(lambda: not us.get("/cluster/health")["problem"], "the region to rejoin", 90)


def test_session_recovers_after_a_failover_that_loses_a_write():
    with PostgresServer() as primary, PostgresServer(primary=primary) as standby:
        dsn = f"postgresql://postgres:secret@127.0.0.1:{standby.port},127.0.0.1:{primary.port}/postgres"
        with standalone(postgres=dsn) as agent, Sidecar(agent.addresses["api"][0], timeout_s=30) as sidecar:
            sidecar.persona("mira").feel({"joy": 0.5})
            (position,) = primary.query("SELECT pg_current_wal_lsn()")[0]
            wait_until(lambda: standby.query("SELECT pg_last_wal_replay_lsn() >= %s", [position])[0][0], "the standby")
            standby.stop()
            sidecar.persona("lost").feel({"joy": 0.1})
            primary.stop()
            standby.start().query("SELECT pg_promote()")
            # The owner serves its cached copy until it next renews its lease, and a failover can be faster than that.
            wait_until(lambda: sidecar.persona("lost").emotions() == {}, "the agent to read from the promoted server")
            assert sidecar.persona("mira").emotions() == {"joy": 0.5}
            assert agent.metric("pilotfish_documents_lost_write_sessions_total") >= 1
            assert "personas:" in wait_until(lambda: agent.event("documents_writes_lost"), "the report")["writes"]


@pytest.mark.parametrize("clustered", [pytest.param(False, marks=pytest.mark.slow), True])
@pytest.mark.slow
def test_transaction_pooler_is_shared_with_the_application(tmp_path, clustered):
    host = loopback_address()
    with PostgresServer() as server:
        server.query("CREATE TABLE orders (id int)")
        settings = server.data / "pgbouncer.ini"
        settings.write_text(
            f"[databases]\npostgres = host=127.0.0.1 port={server.port} user=postgres password=secret\n[pgbouncer]\nlisten_addr = {host}\n"
            "listen_port = 6432\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 1\n"
        )
        dsn = f"postgresql://postgres@{host}:6432/postgres"
        state = "SELECT current_setting('search_path'), current_setting('statement_timeout'), (SELECT count(*) FROM orders), "
        state += "(SELECT count(*) FROM pg_prepared_statements), (SELECT count(*) FROM pg_listening_channels())"
        with subprocess.Popen([require_program("pgbouncer"), "-q", settings], cwd="/", **RUN_AS) as pooler:
            try:
                with DocumentRegions(tmp_path, "eu", postgres={"eu": dsn}) if clustered else standalone(postgres=dsn) as running:
                    with Sidecar(running.api("eu") if clustered else running.addresses["api"][0], timeout_s=30) as sidecar:
                        for _ in range(10):
                            sidecar.documents.document("c", "d").update(Update().increment("n"))
                        assert sidecar.documents.document("c", "d").get().value == {"n": 10}
                    with psycopg.connect(dsn, autocommit=True) as application:
                        assert application.execute(state).fetchone() == ('"$user", public', "0", 0, 0, 0)
            finally:
                pooler.terminate()


@pytest.mark.slow
def test_expected_replicas_start_a_cluster_only_together(tmp_path):
    with DocumentRegions(tmp_path, documents={"bootstrap_expect": 2}) as region:
        for name in ("eu", "eu-2"):
            region.add(name)
        region.gateways["eu"] = "eu"
        region.start("eu")
        with pytest.raises(Unavailable, match="has not caught up"):
            impatiently(region.client("eu", 1.0).documents.document("profiles", "ann").get)
        region.start("eu-2")
        region.client("eu", 60).documents.document("profiles", "ann").update(Update().set("level", 42))


@pytest.mark.slow
def test_empty_region_waits_for_a_silent_one_until_an_operator_decides(tmp_path, capsys):
    """Only the gateway knows of the other region."""
    with closing(DocumentRegions(tmp_path, "eu", "eu-2", "us", relayed=False)) as regions:
        for name in ("eu", "eu-2"):
            regions.start(name)
        with pytest.raises(Unavailable, match="has not caught up"):
            impatiently(regions.client("eu-2", SETTLE_MAX_S + 3).documents.document("profiles", "ann").get)
        main(["documents", "status", "--api", regions.api("eu")])
        assert f"no answer    {regions.hosts['us']}:" in capsys.readouterr().out

        assert main(["documents", "bootstrap", "--api", regions.api("eu")]) == 0
        assert regions.client("eu-2").documents.document("profiles", "ann").get() is None
