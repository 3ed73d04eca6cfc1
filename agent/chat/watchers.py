"""The watches of personas and conversations, at the agent that the client is connected to."""

from collections.abc import Iterable

from agent.chat.conversations import pushed_pages
from agent.chat.personas import ids
from agent.chat.personas.model import COLLECTION
from agent.core.clocks.session_token import decode_token, encode_token
from agent.core.replication.partitions import PARTITIONS, partition_of
from agent.documents.interface.changes import Topic
from agent.documents.interface.routes import Watcher, path_name
from agent.documents.keys import DocumentKey
from agent.runtime.api import wire
from agent.runtime.api.call import Call
from agent.runtime.api.live import Position


class PersonaWatcher(Watcher):
    """A persona's documents may be in its own partition or in their users', and may move while they are watched."""

    __slots__ = ()

    @classmethod
    def _partitions_of(cls, topic: Topic) -> Iterable[int]:
        if topic.collection != COLLECTION:
            return super()._partitions_of(topic)
        if topic.is_prefix:
            return range(PARTITIONS)
        conversation = ids.conversation_name(DocumentKey(topic.collection, topic.name))
        return dict.fromkeys([partition_of(conversation or topic.name), partition_of(topic.name)])


class ConversationWatcher(PersonaWatcher):
    __slots__ = ()

    @classmethod
    def _topic_of(cls, call: Call) -> Topic:
        name = ids.conversation_id(path_name(call), call.plan.text("conversation"))
        return Topic(COLLECTION, name, is_prefix=False)

    def _pushed_page(self) -> tuple[bytes, Position] | None:
        if not self._level:
            return None
        found = pushed_pages.delta_of([notice for _, notice in self._notices], decode_token("c", self._cursor))
        if found is None or found[0].is_empty:
            return None
        delta, version = found
        session = pushed_pages.session_after(self._required, self._session, delta, version)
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
