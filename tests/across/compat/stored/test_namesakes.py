"""Erasures that tell a persona from a user of the same name, in a store and in the list beside a backup."""

import pytest

from tests.across.compat.builds import CURRENT, Agent
from tests.across.compat.stored.fixtures import agent_config, each_release, restored_config
from tests.harness.access import sdk

pytestmark = [pytest.mark.slow, each_release("namesakes")]
BACKUP = "before-erasures.backup"
ERASED_USER = "mira"
ERASED_PERSONA = "orin"
NAMES = (ERASED_USER, ERASED_PERSONA)
"""Each is both a persona and a user."""


def record(release, folder):
    with Agent(release, agent_config(folder)) as old, sdk(old) as sidecar:
        for name in NAMES:
            persona = sidecar.persona(name)
            persona.remember("Fears the sea", lore=True)
            for user in NAMES:
                persona.add_message(f"{user}/1", user, "Hello")
                persona.remember(f"Knows {user}", user=user)
        release.run("-m", "agent", "backup", "save", folder / BACKUP, "--admin", old.addresses["admin"])
        assert sidecar.documents.erase(ERASED_USER, wait_s=60).complete
        assert sidecar.documents.erase_persona(ERASED_PERSONA, wait_s=60).complete
        release.run("-m", "agent", "backup", "save", folder, "--admin", old.addresses["admin"])
        old.kill()
    for later in set(folder.glob("*.backup")) - {folder / BACKUP}:
        later.unlink()


def contents(persona):
    chats = [chat.id for chat in persona.conversations(all_users=True)]
    memories = {memory.content for user in NAMES for memory in persona.recall(user=user, lore=True)}
    return chats, memories


def assert_namesakes_remain(config):
    with Agent(CURRENT, config) as agent, sdk(agent) as sidecar:
        assert sidecar.documents.erasure(ERASED_USER, wait_s=60).complete
        assert sidecar.documents.persona_erasure(ERASED_PERSONA, wait_s=60).complete
        assert contents(sidecar.persona("mira")) == (["orin/1"], {"Fears the sea", "Knows orin"})
        assert contents(sidecar.persona("orin")) == ([], set())


def test_store_opens(saved):
    assert_namesakes_remain(agent_config(saved.scenario("namesakes").folder))


def test_a_restore_repeats_each_erasure_and_spares_the_namesake(saved):
    folder = saved.scenario("namesakes").folder
    assert_namesakes_remain(restored_config(folder / BACKUP, folder))
