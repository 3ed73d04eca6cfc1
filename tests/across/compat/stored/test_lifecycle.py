"""Chats that a release deleted, branched, imported and erased stay usable after the upgrade."""

import json
from pathlib import Path

import pytest

from pilotfish import Sidecar
from tests.across.compat.builds import CURRENT, Agent
from tests.across.compat.stored.fixtures import each_engine, each_release, opened_store, saved_store
from tests.across.compat.test_upgrade import leader
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow

# 0.4.0 read the owner of a deleted chat as a time, and zero-padded IDs as times long past.
USERS = ["ann", "42", "0000000042"]
ERASED = "bob"
RETURNED = "00007"
"""Erased, and then active again."""
ACTIVE = [*USERS, RETURNED]
GREETED = "00009"
"""Has written nothing, so only the name of a chat makes it this user's data."""
CHATS = ("deleted", "rewritten", "branched", "imported")


def stored_chats(user):
    chats = {
        "branched": ["which way", "go south", "sandstorm", "take cover"],
        "imported": ["long ago", "corrected", "farewell"],
    }
    if user.isdigit():
        chats["rewritten"] = ["second start"]
    return chats


def continued_chats(user):
    chats = stored_chats(user) | {"branched": ["which way", "go north", "snowfall"]}
    return {name: [*chats.get(name, []), "upgraded"] for name in CHATS}


def run(sdk, agent, action, *users):
    return json.loads(sdk.run(Path(__file__).parents[1] / "released_lifecycle.py", agent.api, action, *users))


def assert_chats(sidecar, user, expected):
    """The histories, every listing and the export agree."""
    mira = sidecar.persona("mira")
    for name in CHATS:
        assert [message.content for message in mira.history(f"{user}/{name}")] == expected.get(name, []), (user, name)
    for listing in (
        mira.conversations(user=user),
        mira.conversations(prefix=f"{user}/"),
        sidecar.conversations(user),
        sidecar.recent_conversations(user),
    ):
        assert sorted(chat.id for chat in listing) == sorted(f"{user}/{name}" for name in expected)
    documents = sidecar.documents.export(user).documents
    exported = json.dumps(documents)
    assert bool(documents) == bool(expected), exported
    assert "discarded" not in exported
    texts = [text for history in expected.values() for text in history]
    for text in texts:
        assert exported.count(text) >= texts.count(text), (user, text)


def continue_chats(sidecar, user):
    mira = sidecar.persona("mira")
    fork = mira.message(f"{user}/branched", "fork")
    mira.edit_message(f"{user}/branched", "fork", selected=fork.alternatives[0].id)
    for name in CHATS:
        mira.add_message(f"{user}/{name}", user, "upgraded")


def record(release, folder, engine):
    with saved_store(folder, engine) as config, Agent(release, config) as old, Sidecar(old.api, timeout_s=60) as sidecar:
        leader(old)
        run(release, old, "create", *ACTIVE, ERASED)
        assert all(run(release, old, "erase", ERASED, RETURNED).values())
        run(release, old, "create", RETURNED)
        stored = run(release, old, "read", *ACTIVE, ERASED)
        sidecar.persona("mira").add_message(f"{GREETED}/inn", "mira", "welcome")
        if release.version == "0.4.0":
            wait_until(lambda: not sidecar.documents.export(GREETED).documents, "the collector to hide the chat", 120)
        old.kill()
    return stored


@each_engine
@each_release("lifecycle-sqlite")
def test_chats_continue_after_the_upgrade(saved, engine):
    folder, stored = saved.scenario(f"lifecycle-{engine}")
    with opened_store(folder, engine) as config, Agent(CURRENT, config) as new, Sidecar(new.api, timeout_s=60) as sidecar:
        leader(new)
        assert "welcome" in json.dumps(sidecar.documents.export(GREETED).documents)
        assert run(CURRENT, new, "read", *ACTIVE, ERASED) == stored
        assert run(CURRENT, new, "import_chat", *ACTIVE) == dict.fromkeys(ACTIVE, 0)
        assert_chats(sidecar, ERASED, {})
        for user in ACTIVE:
            assert_chats(sidecar, user, stored_chats(user))
            continue_chats(sidecar, user)
        for user in ACTIVE:  # an erasure must spare the users after it
            assert_chats(sidecar, user, continued_chats(user))
            assert sidecar.documents.erase(user, wait_s=60).complete
            assert_chats(sidecar, user, {})
        assert run(CURRENT, new, "read", *ACTIVE) == dict.fromkeys(ACTIVE, stored[ERASED])
        assert sidecar.documents.erase(GREETED, wait_s=60).complete
        assert sidecar.persona("mira").history(f"{GREETED}/inn") == []
