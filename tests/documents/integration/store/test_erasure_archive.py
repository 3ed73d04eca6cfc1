"""Archived erasure records on PostgreSQL follow their partitions to another server, and reach a new region."""

import pytest

from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

RECORDS = "SELECT part FROM pilotfish_documents.partition_documents WHERE collection = '_erasures'"


@pytest.mark.slow
def test_erasure_stays_complete(tmp_path):
    with (
        PostgresServer() as first,
        PostgresServer() as second,
        DocumentRegions(tmp_path, "eu", postgres={"eu": first.url()}, relayed=False, documents={"history": "1s"}) as regions,
    ):
        documents = regions.client("eu").documents
        for _ in range(2):
            documents.readmit("ann")
            documents.document("saves", "ann").put({"level": 3})
            assert documents.erase("ann").complete
            wait_until(lambda: first.query(RECORDS) == [(0,)], "the record to be archived")

        regions.postgres["eu"] = [first.url(), second.url()]
        regions.agents["eu"].stop()
        regions.start("eu")
        wait_until(lambda: regions.status("eu")["servers"] == [16, 16], "the partitions to move")
        wait_until(lambda: first.query(RECORDS) + second.query(RECORDS) == [(0,)], "the moved copies to be archived")
        assert documents.erasure("ann", wait_s=30).complete

        regions.gateways["us"] = "us"
        regions.add("us")
        regions.start("us")
        regions.wait_connected()
        assert regions.client("us").documents.erasure("ann", wait_s=30).complete
