"""Releases' backups and lists of erasures, and erasures beside a release's replica. Run by `make compat`."""

import pytest

from pilotfish import Sidecar, SidecarError
from tests.compat.builds import CURRENT, Agent, each_release
from tests.harness.access import sdk
from tests.harness.documents.networks import BesideRelease
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import BOUND_S, wait_until
from tests.integration.backup.test_privacy import PRIVATE, backup, restore, said, say
from tests.integration.backup.test_scenes import has_checkpoint, in_consensus, is_registered, post, texts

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


@each_release(since="0.6.0")
def test_restored_documents_spare_the_scenes_of_a_user_who_returned_before_the_upgrade(release, tmp_path):
    config, file, settings = in_consensus(tmp_path)
    with Agent(release, config) as agent, sdk(agent) as sidecar:
        sidecar.scene("other").post("bob", "stays")
    with Agent(release, config) as agent, sdk(agent) as sidecar:  # it looks for scenes when it starts
        wait_until(lambda: is_registered(tmp_path / "documents"), "the registration of the scenes")
        assert backup("save", file, "--admin", agent.addresses["admin"]) == 0
        assert sidecar.documents.erase("ann", wait_s=BOUND_S).complete
        post(sidecar, "returned")
    with Agent(CURRENT, config):
        wait_until(lambda: has_checkpoint(tmp_path / "member-0"), "the checkpoint")
    assert backup("restore", file, "--config", settings, "--force", "--only", "documents") == 0
    with Agent(CURRENT, config) as agent, sdk(agent) as sidecar:
        assert sidecar.documents.erase("nobody", wait_s=BOUND_S).complete
        assert texts(sidecar) == ["returned", "returned"]


@each_release(since="0.6.0")
def test_a_releases_replica_confirms_a_repeated_erasure(release, tmp_path):
    with DocumentRegions(tmp_path, "eu", "us", relayed=False, over=BesideRelease(release, {"us"})) as regions:
        say(regions.client("us"), "ann")
        assert regions.client("eu").documents.erase("ann", wait_s=BOUND_S, repeat_after_s=1).complete
        assert said(regions.client("us"), "ann") == []
