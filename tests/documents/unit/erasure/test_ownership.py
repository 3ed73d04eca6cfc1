"""Which documents and entries count as a subject's data."""

import pytest

from agent.documents.crdt.editor import Editor
from agent.documents.erasure.ownership import is_content, owned_documents, owns
from agent.documents.keys import DocumentKey
from pilotfish import Update
from tests.documents.unit.erasure.stores import HOME, OWN, put_each, request_erasure, run

OWNED = [DocumentKey("chats", "ann"), OWN, DocumentKey("notes", "ann/a/b")]
FOREIGN = [DocumentKey("chats", name) for name in ("an", "ann.1", "ann0", "ann2/1", "bob/ann")]


def test_a_subject_owns_the_documents_with_and_below_its_name(node):
    request_erasure(node)  # its record has the subject's name too
    put_each(node, OWNED + FOREIGN)
    replica = node.store.replica(HOME)
    assert run(node, lambda: owned_documents(replica, "ann")) == OWNED
    assert [key for key in OWNED + FOREIGN if owns(replica, "ann", key)] == OWNED


def test_an_application_can_name_further_documents(node):
    conversation = DocumentKey("personas", "inn/conversations/ann/1")
    put_each(node, [conversation])
    replica = node.replica(conversation)
    assert run(node, lambda: owned_documents(replica, "ann")) == [conversation]
    assert owns(replica, "ann", conversation)


@pytest.mark.parametrize(
    ("edit", "expected"),
    [
        (Update().set("title", "x"), True),
        (Update().append("messages", "x"), True),
        (Editor.keep_if_empty, True),
        (Editor.delete, False),
        (lambda editor: editor.expire_at(2e9), False),
        (lambda editor: editor.mark(("", "user"), b""), False),
    ],
    ids=["value", "event", "empty document", "tombstone", "time to live", "marker"],
)
def test_bookkeeping_entries_are_not_content(node, edit, expected):
    (entry,) = node.write(OWN, edit).adds
    assert is_content(entry) == expected
