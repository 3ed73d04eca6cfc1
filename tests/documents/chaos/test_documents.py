"""Real agents under kill -9, partitions, clock skew, a full disk and PostgreSQL failures."""

import shutil
import sqlite3
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from random import Random

import pytest

from agent.cli.main import main
from agent.documents.config import LEVELS
from agent.documents.storage.database import StorageError
from agent.documents.storage.sqlite import SqliteDatabase
from pilotfish import Full, Unavailable, Update
from tests.harness.documents import broken_agent
from tests.harness.documents.history import STALENESS_S, History, value_of
from tests.harness.documents.regions import DocumentRegions, impatiently
from tests.harness.postgres.server import PostgresServer
from tests.harness.process.wallclock import COMPILER, WallClocks
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


def synced(regions, name, collection="c", document="d"):
    return regions.client(name).documents.document(collection, document, max_staleness_s=0)


@pytest.mark.skipif(not COMPILER, reason="there is no C compiler")
def test_every_level_holds_under_faults(tmp_path):
    names, clocks, done = ("eu", "us", "ap"), WallClocks(tmp_path), threading.Event()
    histories = [History(level) for level in LEVELS]
    with DocumentRegions(tmp_path, *names, strong=True) as regions, ThreadPoolExecutor(8) as pool:
        clients = [regions.client(name, 1.5) for name in names]

        def work(history, process):
            random = Random(f"{history.level}{process}")
            while not done.wait(0.05):
                history.perform(random.choice(clients), process, random.choice(("read", "write")))

        def progress(*among):
            goals = {(history, name): len(history.completed(name)) + 5 for history in among or histories for name in ("read", "write")}
            wait_until(lambda: all(len(history.completed(name)) >= goal for (history, name), goal in goals.items()), "progress", 90)

        workers = [pool.submit(work, history, process) for history in histories for process in range(2)]
        try:
            progress()
            regions.cut()
            time.sleep(2 * STALENESS_S)
            progress(histories[0])
            regions.agents["us"].kill()  # with writes that only its disk holds
            regions.start("us", wrapper=clocks.wrapper("clock"))
            regions.heal()
            progress()
            for offset in (-3600, 3600, 0):
                clocks.jump("clock", offset)
                progress()
            regions.agents["eu"].kill()
            regions.start("eu")
            progress()
        finally:
            done.set()
        for worker in workers:
            worker.result()
        for history in histories:
            assert history.violations() == set(), history.level

            def agreed(level=history.level):
                first, *others = (value_of(synced(regions, name, level, "history")) for name in names)
                return others == [first, first] and first

            assert not history.lost(wait_until(agreed, "convergence"))


def test_checker_catches_a_broken_build(tmp_path):
    histories = {level: History(level) for level in LEVELS}
    with DocumentRegions(tmp_path, "eu", "us") as regions:
        for name in ("eu", "us"):
            regions.agents[name].kill()
            regions.start(name, wrapper=(sys.executable, broken_agent.__file__))
        eu, us = regions.client("eu"), regions.client("us")
        assert all(history.perform(eu, 0, "write") for history in histories.values())
        time.sleep(STALENESS_S * 1.1)
        assert all(history.perform(us, 0, name) for history in histories.values() for name in ("read", "write", "read"))
        assert histories["eventual"].lost(value_of(synced(regions, "us", "eventual", "history"))) == {0}
    assert histories["causal"].violations() == {"a session missed its own past", "an effect before its cause"}
    assert histories["bounded"].violations() == {"a stale read"}
    assert histories["strong"].violations() == {"a stale read", "not linearizable"}


def test_full_disk_refuses_writes_and_recovers(tmp_path):
    disk = tmp_path / "eu"
    disk.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", disk], capture_output=True, check=False).returncode:
        pytest.skip("mounting a small file system needs root")
    with ExitStack() as stack:
        stack.callback(subprocess.run, ["umount", "-l", disk], check=True)
        regions = stack.enter_context(DocumentRegions(tmp_path, "eu", "us"))
        eu, us = (regions.client(name).documents.document("c", "d") for name in ("eu", "us"))
        eu.update(Update().increment("n", 1))
        with pytest.raises(OSError, match="No space"):
            (disk / "ballast").write_bytes(bytes(5 << 20))
        with pytest.raises(Full):
            eu.update(Update().increment("n", 10).set("filler", "x" * 500_000))
        us.update(Update().increment("n", 100))
        assert eu.get().value == {"n": 1}
        assert regions.agents["eu"].metric("pilotfish_documents_storage_errors_total") > 0
        regions.agents["eu"].kill()
        regions.start("eu")
        (disk / "ballast").unlink()
        assert synced(regions, "eu").get().value == synced(regions, "us").get().value == {"n": 101}


def test_postgres_region_survives_its_agents_and_database(tmp_path):
    with (
        PostgresServer() as server,
        DocumentRegions(tmp_path, "eu", "eu-2", "us", postgres={"eu": server.url()}, documents={"history": "1s"}) as regions,
    ):
        documents = {name: regions.client(name).documents.document("c", "d") for name in regions.agents}
        with ThreadPoolExecutor(6) as pool:
            list(pool.map(lambda document: document.update(Update().increment("n")), [*documents.values()] * 20))
        assert [synced(regions, name).get().value for name in documents] == [{"n": 60}] * 3
        assert regions.status("eu")["replica"] == regions.status("eu-2")["replica"]

        regions.agents["eu"].kill()  # the lease holder and gateway
        documents["eu-2"].update(Update().increment("n"))
        assert synced(regions, "us").get().value == {"n": 61}

        server.kill()
        regions.start("eu")
        with pytest.raises(Unavailable, match="storage"):
            impatiently(regions.client("eu", 1.0).documents.document("c", "d").get)
        regions.cut()
        documents["us"].update(Update().increment("n"))
        server.start()
        documents["eu"].update(Update().increment("n"))
        wait_until(lambda: not server.query("SELECT 1 FROM pilotfish_documents.partition_changes"), "the log to be trimmed")
        regions.heal()
        assert [synced(regions, name).get().value for name in documents] == [{"n": 63}] * 3
        assert regions.agents["us"].metric("pilotfish_documents_snapshots_total") >= 1
        assert regions.client("eu-2").documents.erase("d", wait_s=30).complete
        assert documents["us"].get() is None


def test_new_leader_reaches_a_region_that_gossip_never_showed_it(tmp_path):
    with PostgresServer() as server, DocumentRegions(tmp_path, "eu", "us-client", "us", postgres={"eu": server.url()}) as regions:
        regions.agents["us-client"].kill()  # the gateway
        wait_until(lambda: regions.agents["eu"].get("/cluster/wan")["regions"] == {"us": None}, "gossip to lose the region")
        regions.add("eu-2")
        regions.start("eu-2")
        wait_until(lambda: [peer["reachable"] for peer in regions.status("eu-2")["replicas"]] == [True], "the leader's roster")
        regions.agents["eu"].kill()
        regions.client("eu-2").documents.document("c", "d").update(Update().set("a", 1))
        assert synced(regions, "us").get().value == {"a": 1}


def test_lost_replica_can_be_retired(tmp_path):
    with DocumentRegions(tmp_path, "eu", "eu-2", "eu-3", "us") as regions:
        documents, lost = regions.client("eu-3").documents, regions.status("eu-2")["replica"]
        regions.agents["eu-2"].kill()
        documents.document("c", "d").update(Update().set("a", 1))
        assert "eu/eu-2" in documents.erase("someone", wait_s=0).pending
        wait_until(lambda: [peer["id"] for peer in documents.status()["replicas"] if not peer["reachable"]] == [lost], "silence")
        documents.retire(lost)
        assert documents.erasure("someone", wait_s=30).complete
        assert synced(regions, "us").get().value == {"a": 1}


def test_replacement_pod_catches_up_beyond_the_send_window(tmp_path):
    values = {f"field{number}": Random(number).randbytes(500_000).hex() for number in range(10)}
    with DocumentRegions(tmp_path, "eu", "us", relayed=False, documents={"history": "1s"}) as regions:
        document = regions.client("us").documents.document("c", "d")
        for field, value in values.items():
            document.update(Update().set(field, value))
        assert synced(regions, "eu").get().value == values
        regions.agents["us"].kill()
        shutil.rmtree(tmp_path / "us")
        with closing(sqlite3.connect(tmp_path / "eu" / "documents.sqlite")) as store:
            wait_until(lambda: not store.execute("SELECT 1 FROM partition_changes").fetchall(), "the log to be trimmed")
        regions.start("us")
        regions.wait_connected()
        assert document.get().value == values
        assert regions.agents["us"].metric("pilotfish_documents_snapshots_total") >= 1


@pytest.fixture
def disk(tmp_path):
    folder = tmp_path / "eu"
    folder.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=24m", "tmpfs", folder], capture_output=True, check=False).returncode:
        pytest.skip("mounting a small file system needs root")
    yield folder
    subprocess.run(["umount", "-l", folder], check=True)


@pytest.mark.parametrize("last_checkpoint", range(0, 40, 4))
def test_reserve_holds_the_log_whenever_the_volume_fills(disk, last_checkpoint):
    with closing(SqliteDatabase(disk, "eu")) as database:
        database.execute("CREATE TABLE rows (data BLOB)")

        def insert(rows):
            for _ in range(rows):
                database.execute("INSERT INTO rows VALUES (zeroblob(100000))")

        insert(last_checkpoint + 1)
        database.purge()
        with pytest.raises(StorageError, match="full"):
            insert(1000)
        assert database.release_reserve()
        assert database.purge()


def test_nearly_full_volume_can_be_backed_up_and_emptied(tmp_path, disk):
    with DocumentRegions(tmp_path, "eu") as regions:
        documents, stored = regions.client("eu").documents, []
        with suppress(Full):
            for number in range(1000):
                documents.document("c", str(number)).update(Update().set("text", "x" * 100_000))
                stored.append(number)
        assert 50 < len(stored) < 250
        assert main(["backup", "save", str(tmp_path / "backup"), "--admin", regions.agents["eu"].addresses["admin"]]) == 0
        assert main(["backup", "verify", str(tmp_path / "backup")]) == 0
        size = (disk / "documents.sqlite").stat().st_size
        for number in stored[1:]:
            documents.document("c", str(number)).delete()
        wait_until(lambda: (disk / "documents.sqlite").stat().st_size < size * 0.7 and not regions.status("eu")["error"], "free space")
        documents.document("c", "new").update(Update().set("text", "x" * 100_000))
        assert [snapshot.id for snapshot in documents.scan("c")] == ["0", "new"]
