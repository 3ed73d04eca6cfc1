"""Restarts of PostgreSQL leave no trace in the version vectors, and a restore is still told from them."""

import shutil
import threading

import httpx
import pytest

from agent.documents.replication.core import folding
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import BOUND_S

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


def test_a_cursor_stays_short_and_valid_across_many_replica_ids(tmp_path):
    with PostgresServer() as server, DocumentRegions(tmp_path, "eu", postgres={"eu": server.url()}, relayed=False) as region:

        def changes(after, **query):
            url = f"http://{region.api('eu')}/v1/personas/mira/changes"
            query |= {"conversation": "ann/inn", "after": after}
            return httpx.get(url, params=query, trust_env=False, timeout=BOUND_S).json()

        def say(text):
            region.client("eu").persona("mira").add_message("ann/inn", "ann", text)

        def news(page):
            assert not page["reset"]
            return [message["content"] for message in page["messages"]]

        say("first")
        page = changes("")
        for number in range(folding.FORMER_MAX + 3):
            region.agents["eu"].stop()
            server.stop()
            server.start()
            region.start("eu")
            say(str(number))
            page = changes(page["cursor"])
            assert news(page) == [str(number)]
        for text in ("waited", "pushed"):
            writer = threading.Timer(0.3, say, [text])
            writer.start()
            page = changes(page["cursor"], wait="20s")
            writer.join()
            assert news(page) == [text] and page["cursor"].count(",") == 1
