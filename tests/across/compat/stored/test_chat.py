"""Indexes, conversations with alternatives, room versions and scenes, in a store and in a backup."""

import pytest

from pilotfish import Sidecar
from tests.across.compat.builds import CURRENT, Agent
from tests.across.compat.stored.fixtures import each_engine, each_release, opened_store, restored_config, saved_store
from tests.across.compat.test_stored_chat import INDEXES, assert_usable, fill
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, each_release("chat-sqlite")]
BACKUP = "release.backup"
CHATS_BY_AGE = ["eve/2", "eve", "hall", "eve/1"]


def record(release, folder, engine):
    with saved_store(folder, engine, collections=INDEXES) as config, Agent(release, config) as old:
        stored = fill(release, old)
        with Sidecar(old.api, timeout_s=60) as sidecar:
            for name in CHATS_BY_AGE:
                sidecar.persona("orin").add_message(name, "eve", "Hello")
        if engine == "sqlite":
            release.run("-m", "agent", "backup", "save", folder / BACKUP, "--admin", old.addresses["admin"])
        old.kill()
    return stored


@each_engine
def test_store_opens(saved, engine):
    folder, stored = saved.scenario(f"chat-{engine}")
    with opened_store(folder, engine, collections=INDEXES) as config:
        assert_usable(CURRENT, config, stored)


def test_recent_chats_keep_their_order(saved):
    folder = saved.scenario("chat-sqlite").folder
    with opened_store(folder, "sqlite") as config, Agent(CURRENT, config) as agent, Sidecar(agent.api, timeout_s=60) as sidecar:
        wait_until(lambda: [chat.id for chat in sidecar.recent_conversations("eve")] == CHATS_BY_AGE[::-1], "the newest chat first")


def test_backup_restores(saved):
    folder, stored = saved.scenario("chat-sqlite")
    assert_usable(CURRENT, restored_config(folder / BACKUP, folder, collections=INDEXES), stored)
