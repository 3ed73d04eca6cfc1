"""Makes a backend's edit hold against a chat client, which still has the old text and resends it with each turn."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from agent.documents.crdt.editor import EditError, Editor
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations import forgetting
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.stored_message import StoredMessage, merge_versions
from agent.roleplay.chat.personas.model import ConversationEdit, MessageEdit

LATEST_MESSAGES: Final = 2
"""How many of the chat's last messages a write must load."""


def edit_for_good(editor: Editor, edit: Callable[[Editor], None], message_id: str, now: float, *, is_imported: bool = False) -> None:
    """Run an edit of a message. If it replaces text that a client may resend, keep that text's trace, and renew a title made from it."""
    stored = editor.document.find_event(MESSAGES, message_id)
    edit(editor)
    if not stored:
        return
    before = merge_versions(stored)
    after = merge_versions(editor.document.find_event(MESSAGES, message_id))
    replaced = before.version(after.selected_id)
    if replaced is None or (replaced.content, replaced.payload) == (after.content, after.payload):
        return
    metadata = forgetting.after_editing(replaced, after.shown())
    if metadata is None or not (is_imported or _is_resent(editor, before)):
        return
    _renew_title(editor, before, after)
    with suppress(EditError):  # the edit is stored even if the metadata is full
        conversation.edit(editor, message_id, MessageEdit(metadata=metadata), now)


def _is_resent(editor: Editor, message: StoredMessage) -> bool:
    latest = [merge_versions([event]) for event in editor.document.latest_events(MESSAGES, LATEST_MESSAGES)]
    return any(map(forgetting.shows_resending_client, [message, *latest]))


def _renew_title(editor: Editor, before: StoredMessage, after: StoredMessage) -> None:
    title = conversation.metadata_fields(editor.document).get("title")
    if forgetting.is_title_of(before, title) and not forgetting.is_title_of(after, title):
        content = after.content if isinstance(after.content, str) else ""
        conversation.patch_metadata(editor, ConversationEdit({"title": forgetting.title_from(content) or None}))
