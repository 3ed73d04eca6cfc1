"""Finding a subject's documents among the personas, in each layout."""

import pytest
from msgspec.json import encode

from agent.documents.crdt.editor import Editor
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import PARTITIONS, partition_of
from agent.documents.replication.core.positions import IndexState
from agent.documents.stored_names import MarkerPath
from agent.roleplay.chat.migrations.extension import MigratingExtension
from agent.roleplay.chat.migrations.first_layout import MoveProgress, move_progress, progress_flag
from agent.roleplay.chat.migrations.indexes import restore_marker
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.layout import record_layout
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.personas.ownership import indexing_conversation
from tests.documents.unit.erasure.stores import HOME, name_in, put, put_each, run, setting

UNMOVED = DocumentKey(COLLECTION, "inn/conversations/ann/1")


def conversation(name, persona="inn"):
    return ids.spread(ids.conversation_id(persona, name), name)


def write(node, key, edit=None):
    assert node.write(key, indexing_conversation(key, edit or setting("title", "Chat")))
    run(node, lambda: record_layout(node.replica(key)))


def documents_of(node, subject):
    return run(node, lambda: {key for replica in node.store.replicas() for key in MigratingExtension().documents_of(replica, subject)})


def markers(node, key):
    return run(node, lambda: len(node.replica(key).document(key).markers(MarkerPath.CHAT_OWNER)))


def test_a_user_owns_their_conversations_with_every_persona(node):
    own = {conversation("ann/1"), conversation("ann/a/b", "bar")}
    for key in (*own, conversation("ann"), conversation("ann2/1"), conversation("bob/ann/1")):
        write(node, key)
    assert documents_of(node, "ann") == own
    assert documents_of(node, "ann/a") == {conversation("ann/a/b", "bar")}


def test_a_persona_owns_its_documents_in_every_partition(node):
    users = [name_in(partition) for partition in (0, PARTITIONS - 1)]
    own = {ids.relationship_key("inn", user) for user in users}
    for key in (*own, ids.relationship_key("inn2", "ann")):
        write(node, key)
    assert documents_of(node, "inn") == own
    assert documents_of(node, f"inn/relationships/{users[0]}") == {ids.relationship_key("inn", users[0])}


def test_conversations_of_the_first_layout_are_found(node):
    put_each(node, [UNMOVED, DocumentKey(COLLECTION, "inn/conversations/ann2/1"), DocumentKey("chats", UNMOVED.id)])
    assert documents_of(node, "ann") == {UNMOVED}


@pytest.mark.parametrize(
    ("is_complete", "histories_ago", "is_searched"), [(False, 10, True), (True, 0, True), (True, 1.9, True), (True, 2.1, False)]
)
def test_the_former_place_is_searched_while_the_log_may_hold_its_text(node, is_complete, histories_ago, is_searched):
    put(node, UNMOVED, title="Chat")
    progress = MoveProgress(7, is_complete, node.world.now - histories_ago * node.world.config.history)
    run(node, lambda: node.store.set_flag(progress_flag(partition_of(UNMOVED.id)), encode(progress).decode()))
    assert (UNMOVED in documents_of(node, "ann")) == is_searched


def test_a_partition_without_a_flag_has_moved_nothing():
    flags = {"personas moved 3": '{"revision": 7, "is_complete": true, "conversations_at": 1.5}'}
    assert move_progress(flags, 3) == MoveProgress(7, True, 1.5)
    assert move_progress(flags, HOME + 1) == MoveProgress(0, False, 0.0)


def test_a_users_conversation_gets_one_marker(node):
    key = conversation("ann/1")
    for _ in range(2):
        write(node, key)
    assert markers(node, key) == 1


def test_other_documents_get_no_marker(node):
    for key in (conversation("party"), ids.relationship_key("inn", "ann/1")):
        write(node, key)
        assert markers(node, key) == 0
    write(node, conversation("ann/1"), lambda editor: None)
    assert markers(node, conversation("ann/1")) == 0


def test_a_deletion_stays_recognizable_so_that_it_can_go_in_steps():
    assert indexing_conversation(conversation("ann/1"), Editor.delete) is Editor.delete


@pytest.fixture
def hidden(node):
    """A conversation whose marker is missing from the index."""
    key = conversation("0007/1")
    write(node, key)
    node.database.query("UPDATE partition_entries SET subject = NULL")
    return key


def set_index_state(node, key, state):
    run(node, lambda: node.replica(key).set_index_state(COLLECTION, state))


def test_a_hidden_conversation_is_found_while_the_index_is_being_repaired(node, hidden):
    set_index_state(node, hidden, IndexState("signature", 0))
    assert documents_of(node, "0007") == {hidden}


@pytest.mark.parametrize("state", [None, IndexState("signature", None)])
def test_the_repair_puts_a_hidden_conversation_back(node, hidden, state):
    set_index_state(node, hidden, state)
    assert documents_of(node, "0007") == set()
    run(node, lambda: restore_marker(node.replica(hidden), hidden))
    assert documents_of(node, "0007") == {hidden}
