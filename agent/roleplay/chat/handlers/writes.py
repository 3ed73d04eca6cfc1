"""The writes to a conversation, with their guards and the work that follows them."""

import time
from collections.abc import Callable, Sequence

from agent.documents.crdt.editor import Editor
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import Replica, Write
from agent.documents.interface.routes import Response
from agent.documents.interface.subjects import Start
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.conversations import branches, deleted_branches, deleted_messages, history, importing, redaction
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.personas import model
from agent.roleplay.chat.personas.authorship import is_users_own
from agent.roleplay.chat.replies.live import ReplyKey

Guard = Callable[[Replica], None]


def own_writer(message: model.NewMessage | model.ImportedMessage, persona: str, user: str | None) -> str:
    """The user who has written a new message, or an empty string if it is a character's or an alternative."""
    is_own = message.alternative_to is None and is_users_own(message, persona, user)
    return (user or message.author) if is_own else ""


class MessageAddition:
    """Appends a message or an alternative to a conversation, and drops the oldest messages beyond `keep`."""

    def __init__(self, key: DocumentKey, persona: str, message_id: str, new: model.NewMessage, keep: int) -> None:
        self.key = key
        self.new = new
        self.subject = new.user or new.author
        self.response: Response = {"id": new.alternative_to or message_id}
        if new.alternative_to:
            self.response["alternative"] = message_id
        keys = [message_id, new.reply_to, new.alternative_to]
        may_replace = new.id is not None and not new.streaming
        newest = redaction.LATEST_MESSAGES if may_replace else int(new.branch)
        self.selection = Selection().add(MESSAGES, keys=keys, oldest=1 if keep else 0, newest=newest)
        self._persona = persona
        self._id = message_id
        self._keep = keep
        self._time = time.time()
        self._path: branches.Path | None = None

    @property
    def reply_key(self) -> ReplyKey:
        return ReplyKey(self.key, self.new.alternative_to or self._id, self._id)

    def find_path(self, replica: Replica) -> None:
        """Find the branch of the message that this one replies to. Call it in the write's job, before `edit`."""
        if self.new.reply_to:
            self._path = history.path_through(replica, self.key, self.new.reply_to)

    def refuse_if_deleted(self, start: Start, replica: Replica) -> None:
        """The guard against work that began before the deletion of this message."""
        if start.for_deletions and self.new.id is not None:
            start.check_deletion(replica.inspect(self.key, lambda document: deleted_messages.deleted_ms(document, self._id)))

    def edit(self, editor: Editor) -> None:
        """Adding a message again replaces its content, which is an edit."""
        is_imported = importing.is_from_export(self.new.conversation)
        redaction.edit_for_good(editor, self._add, self.new.alternative_to or self._id, self._time, is_imported=is_imported)

    def _add(self, editor: Editor) -> None:
        if dropped := conversation.add(editor, self._persona, self._id, self.new, self._keep, self._time, self._path):
            self.response["dropped"] = dropped


class ConversationWrite:
    """Edits a conversation, and finds out whether the messages of deleted branches remain to be pruned."""

    def __init__(
        self, key: DocumentKey, edit: Callable[[Editor], object], subject: str, selection: Selection, guards: Sequence[Guard] = ()
    ) -> None:
        self.key = key
        self.needs_pruning = False
        self.is_urgent = False
        self._edit = edit
        self._subject = subject
        self._selection = selection
        self._guards = guards

    def write(self) -> Write:
        """The write, without a limit in bytes.

        Only `messages_max` bounds a conversation. With a limit in bytes, long messages would fill it for good.
        """
        return Write(self._apply, self._subject, selection=self._selection, unlimited=True, guard=self._check, is_urgent=self.is_urgent)

    def _check(self, replica: Replica) -> None:
        for guard in self._guards:
            guard(replica)

    def _apply(self, editor: Editor) -> None:
        self._edit(editor)
        self.needs_pruning = bool(deleted_branches.pending(editor.document))
