"""Releases' backups and lists of erasures, and erasures beside a release's replica. Run by `make compat`."""

import pytest

from pilotfish import Sidecar, SidecarError
from tests.compat.builds import CURRENT, Agent, each_release
from tests.harness.documents.networks import BesideRelease
from tests.harness.documents.regions import DocumentRegions
from tests.integration.backup.test_privacy import PRIVATE, backup, restore, said, say

pytestmark = pytest.mark.slow


def on(data):
    return {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(data)}}


@each_release(since="0.3.0")
def test_a_releases_backup_restores_onto_a_new_cluster_without_its_erased_users(release, tmp_path):
    file = tmp_path / "monday.backup"
    with Agent(release, on(tmp_path / "old")) as agent, Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar:
        for user in ("ann", "bob"):
            say(sidecar, user)
        release.run("-m", "agent", "backup", "save", str(file), "--admin", agent.addresses["admin"])
        sidecar.documents.erase("ann")
        release.run("-m", "agent", "backup", "save", str(tmp_path), "--admin", agent.addresses["admin"])
        if not (tmp_path / "erasures.jsonl").exists():  # before 0.6
            assert backup("save", tmp_path, "--admin", agent.addresses["admin"]) == 0
    assert backup("verify", file) == restore(file, tmp_path / "new") == 0
    with Agent(CURRENT, on(tmp_path / "new")) as agent, Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar:
        assert (said(sidecar, "ann"), said(sidecar, "bob")) == ([], [PRIVATE])


@each_release(since="0.5.0", before="0.6.0")
def test_user_only_is_refused_while_a_replica_would_ignore_it(release, tmp_path):
    with DocumentRegions(tmp_path, "eu", "us", relayed=False, over=BesideRelease(release, {"us"})) as regions:
        documents = regions.client("eu").documents
        with pytest.raises(SidecarError, match="first upgrade us/us"):
            documents.erase("mira", user_only=True)
        assert documents.erase("ann", wait_s=30).complete
