"""A conversation belongs to the user before its first slash."""

import pytest

from pilotfish import InvalidRequest
from tests.roleplay.integration.chat.test_deleted_chats import running


def test_a_user_with_a_slash_cannot_name_a_conversation(tmp_path):
    secret = {"id": "1", "author": "acme/cy", "time": 1000.0, "content": "I have vertigo"}
    with running(tmp_path) as sidecar:
        mira = sidecar.persona("mira")
        for write in (
            lambda: mira.add_message("acme/cy/inn", "acme/cy", "I have vertigo"),
            lambda: mira.add_message("acme/cy", "mira", "You have vertigo", user="acme/cy"),
            lambda: mira.import_messages("acme/cy/inn", [secret]),
            lambda: mira.set_conversation_metadata("acme/cy/inn", {"title": "Vertigo"}, user="acme/cy"),
        ):
            with pytest.raises(InvalidRequest, match="without a slash"):
                write()
        assert not sidecar.documents.export("acme").documents

        mira.add_message("tavern", "acme/cy", "Hello")
        mira.add_message("acme/inn", "meta/llama", "Hello", user="acme")
