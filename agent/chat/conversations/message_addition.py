"""The write that adds a message or an alternative, whether its request is a record or takes the general route."""

import time
from collections.abc import Awaitable
from typing import Final

from msgspec.json import Decoder

from agent.chat.conversations import branches, deleted_branches, history
from agent.chat.conversations import conversation_model as conversation
from agent.chat.conversations.conversation_model import MESSAGES
from agent.chat.conversations.pruning import Pruner
from agent.chat.personas import ids, model
from agent.chat.personas.erasure_fence import refuse_recently_erased
from agent.chat.personas.layout import ChatRequests, record_spreading
from agent.chat.personas.ownership import add_marker
from agent.chat.personas.routing import user_in
from agent.chat.replies.live import Replies, ReplyKey
from agent.core.crdt.editor import EditError, Editor
from agent.core.crdt.partial import Selection
from agent.documents.interface.jobs import Replica, UnfinishedError, Write
from agent.documents.interface.routes import PlannedWrite, Response, WriteRecord, fingerprint_of
from agent.documents.interface.subjects import Issued, parse_issued
from agent.documents.keys import DocumentKey, check_name

NEW_MESSAGE: Final = Decoder(model.NewMessage)


class MessageAddition:
    """`keep` is `messages_max`."""

    def __init__(self, key: DocumentKey, persona: str, message_id: str, new: model.NewMessage, keep: int) -> None:
        self.key = key
        self.new = new
        self.subject = new.user or new.author
        self.response: Response = {"id": new.alternative_to or message_id}
        if new.alternative_to:
            self.response["alternative"] = message_id
        keys = [message_id, new.reply_to, new.alternative_to]
        self.selection = Selection().add(MESSAGES, keys=keys, oldest=1 if keep else 0, newest=1 if new.branch else 0)
        self._persona = persona
        self._id = message_id
        self._keep = keep
        self._time = time.time()
        self._path: branches.Path | None = None

    @property
    def reply_key(self) -> ReplyKey:
        return ReplyKey(self.key, self.new.alternative_to or self._id, self._id)

    def find_path(self, replica: Replica) -> None:
        """Call in the write's job, before `edit`."""
        if self.new.reply_to:
            self._path = history.path_through(replica, self.key, self.new.reply_to)

    def edit(self, editor: Editor) -> None:
        if dropped := conversation.add(editor, self._persona, self._id, self.new, self._keep, self._time, self._path):
            self.response["dropped"] = dropped


class MessageRecords:
    """Plans the records of `conversations.add_message`."""

    def __init__(self, requests: ChatRequests, pruner: Pruner, replies: Replies) -> None:
        self.pruner = pruner
        self.replies = replies
        self.config = requests.config
        self._service = requests.service
        self._layout = requests.layout

    def plan(self, record: WriteRecord, label: str) -> PlannedWrite | None:
        new = NEW_MESSAGE.decode(record.body)
        persona = check_name("persona", record.name.decode())
        if "/" in persona or not self._layout.has_moved(persona):
            return None
        public_key = self._service.key(model.COLLECTION, ids.conversation_id(persona, new.conversation))
        key = ids.spread(public_key.id, new.conversation)
        addition = MessageAddition(key, persona, new.id or record.idempotency_key, new, self.config.messages_max)
        issued = parse_issued(record.token.decode()) if record.token else None
        return _PlannedMessage(self, addition, issued, record.idempotency_key, fingerprint_of(label, record.body))


class _PlannedMessage(PlannedWrite):
    def __init__(self, records: MessageRecords, addition: MessageAddition, issued: Issued | None, request: str, fingerprint: bytes) -> None:
        self.key = addition.key
        self.response = addition.response
        self._records = records
        self._addition = addition
        self._issued = issued
        self._request = request
        self._fingerprint = fingerprint
        self._needs_pruning = False

    def write(self) -> Write:
        addition = self._addition
        subject = check_name("subject", addition.subject)
        return Write(self._edit, subject, self._request, self._fingerprint, addition.selection, unlimited=True, guard=self._guard)

    def _guard(self, replica: Replica) -> None:
        new = self._addition.new
        if self._issued is not None:
            self._issued.check(replica)
        else:
            users = {new.user or "", user_in(new.conversation)} - {new.author, ""}
            refuse_recently_erased(replica, users, self._records.config.erasure_fence)
        try:
            self._addition.find_path(replica)
        except UnfinishedError:
            raise EditError("conflict", "further steps would delay the other records of the frame") from None
        record_spreading(replica)

    def _edit(self, editor: Editor) -> None:
        self._addition.edit(editor)
        self._needs_pruning = bool(deleted_branches.pending(editor.document))
        add_marker(editor, self._addition.new.conversation)

    def on_commit(self) -> Awaitable[object] | None:
        if self._needs_pruning:
            self._records.pruner.start(self.key)
        if self._addition.new.streaming:
            return self._records.replies.expect_tokens(self._addition.reply_key)
        return None
