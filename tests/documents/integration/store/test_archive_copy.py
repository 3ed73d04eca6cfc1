"""New replicas copy the archive of erasures between SQLite and a region with several owners and database servers."""

import sqlite3
from contextlib import closing

import pytest

from agent.documents.erasure import archive
from agent.documents.replication.archive_copy import CHANGES_MIN
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.storage.sqlite import FILE_NAME
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.slow

ERASURES = CHANGES_MIN // (2 * PARTITIONS)  # a request and an acknowledgement in each partition
ARCHIVED = f"SELECT count(DISTINCT document) FROM {{}}partition_terms WHERE name = {archive.NAME}"


@pytest.mark.timeout(600)
def test_erasures_pass_through_postgres_to_a_third_replica(tmp_path):
    with PostgresServer() as server:
        urls = {"us": [server.url(), server.create_database("second")]}
        with closing(DocumentRegions(tmp_path, "eu", "us", "us-2", "ap", postgres=urls, relayed=False)) as regions:

            def join(name):
                regions.start(name)
                wait_until(lambda: not regions.status(name)["joining"], f"{name} to catch up", 3 * BOUND_S, interval_s=0.5)
                return regions.client(name, BOUND_S)

            regions.sections["documents"] = {"bootstrap_expect": 1}
            eu = join("eu")
            for number in range(ERASURES):
                eu.documents.erase(f"user{number}", wait_s=0)
            eu.persona("mira").add_message("user0/inn", "user0", "I am back")
            regions.sections["documents"] = {"bootstrap_expect": 2}
            join("us")
            join("us-2")  # a handover at the start of the copy can leave the work to the streams
            owners = {"us/us", "us/us-2"}
            wait_until(lambda: regions.status("us")["partitions"].keys() == owners, "the handover")
            assert server.query(ARCHIVED.format("pilotfish_documents."), database="second") == [(ERASURES,)]

            regions.agents["eu"].kill()
            ap = join("ap")
            with closing(sqlite3.connect(tmp_path / "ap" / FILE_NAME)) as database:
                assert database.execute(ARCHIVED.format("")).fetchall() == [(ERASURES,)]
            assert [message.content for message in ap.persona("mira").history("user0/inn")] == ["I am back"]
            assert "ap/ap" in ap.documents.erasure("user1").confirmed
