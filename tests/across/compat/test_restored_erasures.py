"""Releases' backups and lists of erasures, and erasures beside a release's replica. Run by `make compat`."""

import pytest

from tests.across.compat.builds import CURRENT, Agent
from tests.across.integration.backup.test_privacy import backup, said, say
from tests.across.integration.backup.test_scenes import has_checkpoint, in_consensus, is_registered, post, texts
from tests.harness.access import sdk
from tests.harness.documents.networks import BesideRelease
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.slow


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
        assert not sidecar.documents.erase("nobody", wait_s=BOUND_S).pending
        assert texts(sidecar) == ["returned", "returned"]


def test_a_releases_replica_confirms_a_repeated_erasure(release, tmp_path):
    with DocumentRegions(tmp_path, "eu", "us", relayed=False, over=BesideRelease(release, {"us"})) as regions:
        say(regions.client("us"), "ann")
        assert regions.client("eu").documents.erase("ann", wait_s=BOUND_S, repeat_after_s=1).complete
        assert said(regions.client("us"), "ann") == []
