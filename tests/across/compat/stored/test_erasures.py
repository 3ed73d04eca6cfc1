"""A backup, and a later list of erasures."""

import shutil

import pytest

from pilotfish import Sidecar
from tests.across.compat.builds import Agent
from tests.across.compat.stored.fixtures import each_release
from tests.across.integration.backup.test_privacy import PRIVATE, agent_on, backup, restore, said, say
from tests.harness.access import sdk

pytestmark = pytest.mark.slow
BACKUP = "monday.backup"


def record(release, folder):
    config = {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(folder / "old")}}
    with Agent(release, config) as agent, Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar:
        for user in ("ann", "bob"):
            say(sidecar, user)
        release.run("-m", "agent", "backup", "save", folder / BACKUP, "--admin", agent.addresses["admin"])
        sidecar.documents.erase("ann")
        release.run("-m", "agent", "backup", "save", folder, "--admin", agent.addresses["admin"])
    shutil.rmtree(folder / "old")


@each_release("erasures")
def test_a_backup_restores_without_its_erased_users(saved):
    folder = saved.scenario("erasures").folder
    if not (folder / "erasures.jsonl").exists():  # before 0.6, only a later backup has them
        (later,) = set(folder.glob("*.backup")) - {folder / BACKUP}
        assert restore(later, folder / "later") == 0
        with agent_on(folder / "later") as agent:
            assert backup("save", folder, "--admin", agent.addresses["admin"]) == 0
    assert backup("verify", folder / BACKUP) == restore(folder / BACKUP, folder / "new") == 0
    with agent_on(folder / "new") as agent, sdk(agent) as sidecar:
        assert (said(sidecar, "ann"), said(sidecar, "bob")) == ([], [PRIVATE])
