"""Restarts of PostgreSQL leave no trace in the version vectors, and a restore is still told from them."""

import shutil

import pytest

from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("owners", [("eu",), ("eu", "eu-2")])
def test_only_a_restart_that_loses_a_write_changes_the_replica_id(tmp_path, owners):
    with PostgresServer() as server, DocumentRegions(tmp_path, *owners, postgres={"eu": server.url()}, relayed=False) as region:

        def id_after_a_write():
            region.client("eu").persona("mira").add_message("ann/inn", "ann", "Hello")
            region.wait_connected()
            return server.query("SELECT id FROM pilotfish_documents.replica")[0]

        ids = [id_after_a_write()]
        for _ in range(3):
            server.stop()
            server.start()
            ids.append(id_after_a_write())
        # An owner that has stalled and lost its partitions to another cannot tell.
        assert len(set(ids)) <= len(owners)

        copy = PostgresServer(primary=server)  # of the running server, so that it records the same start
        id_after_a_write()
        server.stop()
        shutil.rmtree(server.data)
        (copy.data / "standby.signal").unlink()
        copy.data.rename(server.data)
        copy.__exit__()
        server.start()
        assert id_after_a_write() not in ids
