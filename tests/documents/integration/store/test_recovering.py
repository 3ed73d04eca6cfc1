"""A restored replica expires nothing by itself while it waits for another, and reports that."""

import shutil

import pytest

from agent.cli.commands.documents import _storage_lines
from pilotfish import Update
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import wait_until


@pytest.mark.slow
def test_a_restored_replica_is_recovering_until_the_lost_one_is_retired(tmp_path):
    with DocumentRegions(tmp_path, "eu", "us") as regions:
        lost = regions.status("us")["replica"]
        assert not regions.status("eu")["recovering"]
        regions.agents["us"].stop()
        regions.agents["eu"].stop()
        shutil.copytree(tmp_path / "eu", tmp_path / "backup")
        shutil.rmtree(tmp_path / "eu")
        (tmp_path / "backup").rename(tmp_path / "eu")

        regions.start("eu")
        wait_until(lambda: not regions.status("eu")["joining"], "the restored replica serves")
        assert any("recovering" in line for line in _storage_lines(regions.status("eu")))

        visits = regions.client("eu").documents.document("visits", "ann")
        visits.update(Update().increment("count", 5), ttl_s=1)
        wait_until(lambda: visits.get() is None, "the document expires")
        visits.update(Update().increment("count", 1))

        regions.client("eu").documents.retire(lost)
        wait_until(lambda: not regions.status("eu")["recovering"], "the recovery ends")
        assert visits.get().value == {"count": 1}
