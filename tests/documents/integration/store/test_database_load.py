"""What the store asks of PostgreSQL: which servers a batch reads, and how its tables are vacuumed."""

import psycopg
import pytest

from agent.documents.storage.postgres import NAMESPACE, VACUUM_SETTINGS, PostgresDatabase
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

WRITES = 60


def open_partitioned(server):
    database = PostgresDatabase(server.url())
    database.set_patience(patient=False)
    database.open()
    database.create_partitioned()
    database.commit()
    database.close()


def test_vacuum_settings_spare_an_operators_own_and_wait_for_no_lock():
    def settings():
        rows = server.query(f"SELECT relname::text, reloptions FROM pg_class WHERE relnamespace = '{NAMESPACE}'::regnamespace")
        return {table: options for table, options in rows if options}

    with PostgresServer() as server:
        open_partitioned(server)
        assert settings().keys() == VACUUM_SETTINGS.keys()
        for table in ("partition_entries", "partition_documents"):  # as version 0.5 has created them
            server.query(f"ALTER TABLE {NAMESPACE}.{table} RESET (autovacuum_vacuum_scale_factor)")
        server.query(f"ALTER TABLE {NAMESPACE}.partition_terms SET (autovacuum_vacuum_scale_factor = 0.5)")
        with psycopg.connect(server.url()) as vacuum:
            vacuum.execute(f"LOCK TABLE {NAMESPACE}.partition_entries IN SHARE UPDATE EXCLUSIVE MODE")
            open_partitioned(server)
            assert VACUUM_SETTINGS.keys() - settings().keys() == {"partition_entries"}
        open_partitioned(server)
        assert settings().keys() == VACUUM_SETTINGS.keys()
        assert settings()["partition_terms"] == ["autovacuum_vacuum_scale_factor=0.5"]


@pytest.mark.slow
def test_a_write_reads_another_server_only_if_another_owner_may_have_written(tmp_path):
    """Periodic batches read both servers alike, so the difference between the counts is that of the writes."""

    def surplus_of_one_server():
        starts = [server.log.stat().st_size for server in servers]
        for number in range(WRITES):
            documents.document("notes", "one").put({"number": number})
        first, second = (server.log.read_bytes()[start:].count(b"read_batch(") for server, start in zip(servers, starts, strict=True))
        return abs(first - second)

    with PostgresServer(log_statement="all") as one, PostgresServer(log_statement="all") as other:
        servers = one, other
        with DocumentRegions(tmp_path, "eu", relayed=False, postgres={"eu": [one.url(), other.url()]}) as regions:
            wait_until(lambda: regions.status("eu")["servers"] == [16, 16], "the partitions to move")
            documents = regions.client("eu").documents
            assert surplus_of_one_server() > WRITES / 2
            regions.add("eu-2")
            regions.start("eu-2")
            wait_until(lambda: len(regions.status("eu")["partitions"]) == 2, "the second owner")
            assert surplus_of_one_server() < WRITES / 2
