"""The watches of personas and conversations, at the agent that the client is connected to.

A conversation's watch builds its next page from the edits that the owner has pushed, and reads from the owner only if they do not suffice.
"""

from collections.abc import Iterable
from typing import Final

from agent.core.clocks.session_token import decode_token, encode_token
from agent.core.clocks.vector import descends, merge
from agent.documents.crdt.entries import Entry
from agent.documents.interface.changes import Notice, Topic
from agent.documents.interface.routes import Watcher, path_name
from agent.documents.interface.service import Edit
from agent.documents.keys import DocumentKey
from agent.documents.replication.core import folding
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations.changes import Delta
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.layout import LAYOUT
from agent.roleplay.chat.personas.model import COLLECTION
from agent.runtime.api import wire
from agent.runtime.api.call import Call
from agent.runtime.api.live import Position

SESSION_ENTRIES_MAX: Final = 16
"""The owner shortens a longer session token."""


def _delta_of(notices: list[Notice], after: dict[str, int]) -> tuple[Delta, dict[str, int]] | None:
    """What has changed after a cursor, and the version of those changes. None if only the owner can tell."""
    version: dict[str, int] = {}
    messages: dict[str, Entry] = {}
    deleted: set[str] = set()
    for notice in notices:
        if notice.edits is None:
            return None
        for edit in notice.edits:
            if not _is_about_messages(edit, after):
                return None
            if edit.sequence <= after[edit.origin]:
                continue
            version[edit.origin] = edit.sequence
            for name in edit.removed_events:
                messages.pop(name, None)
                deleted.add(name)
            for entry in edit.added:
                messages[entry.key] = entry
                deleted.discard(entry.key)
    seen = folding.advance(after, version, *[notice.unchanged_at for notice in notices])
    rendered = [conversation.render([entry]) for entry in sorted(messages.values(), key=Entry.order)]
    return Delta(seen, reset=False, messages=tuple(rendered), deleted=tuple(sorted(deleted))), version


def _is_about_messages(edit: Edit, after: dict[str, int]) -> bool:
    """An origin that the cursor lacks may belong to another partition than the one that was read."""
    return edit.origin in after and all(entry.path == conversation.MESSAGES for entry in edit.added)


def _session_after(requested: str, confirmed: str, delta: Delta, version: dict[str, int]) -> str | None:
    """The response's session token. None unless the replica is known to have the requested one, like the `confirmed` one."""
    session = version
    if requested:
        try:
            required = decode_token(COLLECTION, requested)
        except ValueError:
            return None
        beyond_page = {origin: sequence for origin, sequence in required.items() if sequence > delta.seen.get(origin, 0)}
        if beyond_page and not descends(decode_token(COLLECTION, confirmed), beyond_page):
            return None
        session = merge(required, version)
    return encode_token(COLLECTION, session) if len(session) <= SESSION_ENTRIES_MAX else None


class PersonaWatcher(Watcher):
    """A persona's documents may be in its own partition or in their users'."""

    __slots__ = ()

    @classmethod
    def _partitions_of(cls, topic: Topic) -> Iterable[int]:
        if topic.collection != COLLECTION:
            return super()._partitions_of(topic)
        if topic.is_prefix:
            return ids.ALL_PARTITIONS
        return [LAYOUT.locate(DocumentKey(COLLECTION, topic.name)).partition]


class ConversationWatcher(PersonaWatcher):
    __slots__ = ()

    @classmethod
    def _topic_of(cls, call: Call) -> Topic:
        name = ids.conversation_id(path_name(call), call.plan.text("conversation"))
        return Topic(COLLECTION, name, is_prefix=False)

    def _pushed_page(self) -> tuple[bytes, Position] | None:
        if not self._level:
            return None
        found = _delta_of([notice for _, notice in self._notices], decode_token("c", self._cursor))
        if found is None or found[0].is_empty:
            return None
        delta, version = found
        session = _session_after(self._required, self._session, delta, version)
        if session is None:
            return None
        page = delta.response()
        self._client_cursor = self._cursor = str(page["cursor"])
        self._notices = []
        self._required = session
        body = wire.to_json({**page, "consistency": self._level, "degraded": False, "session": session})
        return body, Position(self._cursor, session)

    def _resume_cursor(self) -> str:
        """A conversation's cursor is its partition's clock. Moving it past other users' changes keeps the read of the log short."""
        cursor = decode_token("c", self._cursor)
        first_notices = dict(reversed(self._notices))
        for unchanged_at in (notice.unchanged_at for notice in first_notices.values()):
            cursor = {origin: max(sequence, unchanged_at.get(origin, 0)) for origin, sequence in cursor.items()}
        return encode_token("c", cursor)
