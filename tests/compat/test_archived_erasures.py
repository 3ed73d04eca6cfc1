"""Compressed erasure records beside a release that does not know them. Run by `make compat`."""

import sqlite3
from contextlib import closing

import pytest

from agent.documents.storage.sqlite import FILE_NAME
from pilotfish import Sidecar
from tests.compat.builds import CURRENT, Agent, each_release
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


def count(folder, table):
    with closing(sqlite3.connect(f"file:{folder / FILE_NAME}?mode=ro", uri=True)) as database:
        return database.execute(f"SELECT count(*) FROM partition_{table} WHERE collection = '_erasures'").fetchone()[0]


@each_release(since="0.5.0", before="0.6.0")
def test_released_replica_carries_out_an_archived_erasure(release, tmp_path):
    regions = DocumentRegions(tmp_path, "eu", "us", relayed=False, documents={"history": "1s"})
    upgraded = regions.config("eu")
    upgraded["documents"]["compare_interval"] = "100ms"
    with Agent(release, regions.config("us")) as us, Sidecar(us.api, timeout_s=60) as sidecar:
        sidecar.documents.document("notes", "tavern").put({"text": "secret"}, subject="ann")
    with Agent(release, regions.config("eu")) as eu, Sidecar(eu.api, timeout_s=60) as sidecar:
        sidecar.documents.erase("ann", wait_s=0)
    with Agent(CURRENT, upgraded) as eu, Sidecar(eu.api, timeout_s=60) as sidecar:
        wait_until(lambda: count(tmp_path / "eu", "changes") == 0, "the log to expire")
        assert count(tmp_path / "eu", "documents") == 32
        CURRENT.run("-m", "agent", "documents", "compact-erasures", "--api", eu.api)
        wait_until(lambda: count(tmp_path / "eu", "documents") == 1, "the record to be archived")
        with Agent(release, regions.config("us")) as us, Sidecar(us.api, timeout_s=60) as there:
            wait_until(lambda: there.documents.document("notes", "tavern").get() is None, "the released replica to erase")
            wait_until(lambda: sidecar.documents.erasure("ann").complete, "the confirmation")
    with pytest.raises(AssertionError, match=r"version 0\.6 or later"), Agent(release, regions.config("eu")):
        pass
