"""Appends a batch of messages from another product, with their original times."""

from typing import Final

from agent.documents.crdt.editor import EditError, Editor
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.stored_message import merge_versions
from agent.roleplay.chat.personas.model import ConversationEdit, ImportedMessage, MessageImport, NewMessage

SILLYTAVERN_PREFIX: Final = "sillytavern-"
CHATGPT_PREFIX: Final = "chatgpt-"


def is_from_export(name: str) -> bool:
    """Tell whether `import-chats` has named this conversation. A later export holds its removed texts again, so they must leave traces."""
    return name.partition("/")[2].startswith((SILLYTAVERN_PREFIX, CHATGPT_PREFIX))


def append_batch(editor: Editor, persona: str, batch: MessageImport, keep: int) -> int:
    """Returns how many messages and alternatives were new. The others stay as they are, so an import can be repeated."""
    if batch.metadata is not None and not conversation.metadata(editor.document):
        conversation.describe(editor, ConversationEdit(batch.metadata))
    added = 0
    for index, message in enumerate(batch.messages):
        if _exists(editor, message):
            continue
        editor.stamp += 1  # messages sort by their stamps
        try:
            _append(editor, persona, message, message.user or batch.user or message.author)
        except EditError as error:
            raise EditError(error.code, f"messages[{index}]: {error}") from None
        added += 1
    if added and 0 < keep < conversation.message_count(editor.document):
        raise EditError("too_large", f"the conversation would exceed chat.messages_max, {keep}; raise it, or set it to 0")
    return added


def _exists(editor: Editor, message: ImportedMessage) -> bool:
    stored = editor.document.find_event(MESSAGES, message.alternative_to or message.id)
    if not stored or message.alternative_to is None:
        return bool(stored)
    return merge_versions(stored).version(message.id) is not None


def _append(editor: Editor, persona: str, message: ImportedMessage, user: str) -> None:
    new = NewMessage(
        conversation="",
        author=message.author,
        author_name=message.author_name,
        content=message.content,
        payload=message.payload,
        metadata=message.metadata,
        reply_to=message.reply_to,
        alternative_to=message.alternative_to,
        branch=message.branch,
        user=user if message.alternative_to is None else None,
    )
    if message.alternative_to is not None and not message.selected:
        conversation.add_unselected(editor, message.alternative_to, message.id, new, message.time)
        return
    conversation.add(editor, persona, message.id, new, 0, message.time)
