"""Documents of every field type, personas, rooms and a scene, in a store and in a backup."""

import pytest

from pilotfish import Sidecar
from tests.across.compat.builds import CURRENT, Agent
from tests.across.compat.stored.fixtures import each_engine, each_release, opened_store, restored_config, saved_store
from tests.across.compat.test_stored_documents import SCENE, changed, created, fill, play
from tests.across.compat.test_upgrade import leader

pytestmark = [pytest.mark.slow, each_release("game-sqlite")]
BACKUP = "release.backup"


def record(release, folder, engine):
    with saved_store(folder, engine) as config, Agent(release, config) as old:
        fill(release, old)
        if engine == "sqlite":
            release.run("-m", "agent", "backup", "save", folder / BACKUP, "--admin", old.addresses["admin"])
        old.kill()


def assert_usable(config):
    with Agent(CURRENT, config) as agent, Sidecar(agent.api, timeout_s=60) as sidecar:
        leader(agent)
        assert play(CURRENT, agent, "read") == created("hero")
        assert sidecar.documents.document("purses", "hero").get().value == {"coins": 3}
        scene = sidecar.scene("hero")
        scene.post("narrator", "later")
        events = [[event.sequence, event.kind, event.data, event.next_player] for event in scene.history()]
        assert events[:2] == SCENE[:2]
        assert "later" in [data for _, _, data, _ in events]
        play(CURRENT, agent, "change")
        assert play(CURRENT, agent, "read") == changed("hero")


@each_engine
def test_store_opens(saved, engine):
    with opened_store(saved.scenario(f"game-{engine}").folder, engine) as config:
        assert_usable(config)


def test_backup_restores(saved):
    folder = saved.scenario("game-sqlite").folder
    assert_usable(restored_config(folder / BACKUP, folder))
