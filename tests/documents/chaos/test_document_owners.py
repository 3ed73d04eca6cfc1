"""Real owners of partitions under takeover, pauses, restarts, database failover, a new server and the format upgrade."""

import signal
import time

import pytest

from agent.documents.replication.core.partitions import assign, partition_of
from pilotfish import Update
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
            client.persona(f"persona-{number}").remember("kept", embedding=[1.0], lore=True)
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
