"""Keeps active users' messages in the owner's memory, so that a turn reads none back.

A chat follows the edits that its commits announce. Any other change discards it, and the user's
next search loads it again. Callers read from storage whatever is not here.
"""

import time
from contextlib import ExitStack, suppress
from functools import partial
from typing import Final, NamedTuple

from agent.documents.crdt.entries import Entry
from agent.documents.crdt.partial import Selection, has_duplicates
from agent.documents.interface import terms
from agent.documents.interface.jobs import DAMAGE, Replica, decode_entry
from agent.documents.interface.service import Edit, NotOwnerError, Versioned
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.indexes.packed_chat import PackedChat
from agent.roleplay.chat.indexes.scope_cache import Section
from agent.roleplay.chat.indexes.scopes import Scope
from agent.roleplay.chat.personas.model import COLLECTION
from agent.runtime.api.errors import ApiError

CHAT_BYTES_MAX: Final = 2 * 1024 * 1024
"""A larger conversation stays in storage. This also bounds what one search loads."""
LOADED_CHATS_MAX: Final = 16
USER_MESSAGES_MAX: Final = 20_000
_ALL_ROWS: Final = 2**31 - 1
_Chats = dict[DocumentKey, PackedChat | None]
"""None stands for a chat that is being loaded, or cannot be kept."""


class _Head(NamedTuple):
    version: dict[str, int]
    messages: int
    size: int


def _read_head(replica: Replica, key: DocumentKey) -> _Head | None:
    """Describe a conversation. Return None if it is expected to be in another state soon."""
    document = replica.inspect(key, lambda document: document)
    if has_duplicates(document) or not replica.is_settled(key):
        return None
    return _Head(replica.version(key), document.event_counts.get(MESSAGES, 0), document.size)


def _read_chats(rows: terms.Rows, heads: dict[DocumentKey, _Head]) -> _Chats:
    """Read conversations, and leave out those that have changed since their heads were read."""
    chats: _Chats = {}
    room = CHAT_BYTES_MAX
    for key, head in heads.items():
        if not head.messages or head.size > CHAT_BYTES_MAX:
            chats[key] = None
        elif head.size <= room:
            room -= head.size
            chats[key] = _read_chat(rows, key, head)
    versions = terms.versions(rows, COLLECTION, [key.id for key in chats])
    return {key: chat for key, chat in chats.items() if versions.get(key.id) == heads[key].version}


def _read_chat(rows: terms.Rows, key: DocumentKey, head: _Head) -> PackedChat | None:
    try:
        entries = list(map(decode_entry, terms.entries_after(rows, key, ("", 0, 0), _ALL_ROWS)))
    except DAMAGE:
        return None  # the reads from storage report it
    return PackedChat.of(entries, head.version)


class MessageCache(Section[_Chats]):
    def get(self, key: DocumentKey) -> PackedChat | None:
        """Return the chat as it is stored now, if it is in memory. Use it before the next await."""
        scope = Scope.around(key)[-1]
        chat = (self.peek(scope) or {}).get(key)
        return chat if chat is not None and self.is_reliable(scope.partition) else None

    def newest(self, key: DocumentKey) -> Versioned[Entry] | None:
        """Return the last message of the log, if the chat is in memory."""
        chat = self.get(key)
        return None if chat is None else Versioned(chat.newest, chat.version)

    def is_reliable(self, partition: int) -> bool:
        """Tell whether this agent learns of every change. A failed commit may have been applied."""
        service = self._service
        has_lease = partition in service.state.owned and time.monotonic() < service.state.lease_until
        return has_lease and service.health.works and service.serves(partition)

    async def load(self, scope: Scope, keys: list[DocumentKey], message_count: int) -> None:
        """Load some of a user's chats that are missing, the last ones first.

        A user's first search loads none. When more users are active than fit, those who are evicted
        between their turns therefore cost only their index.
        """
        is_first = self.peek(scope) is None
        chats = self._use(scope, dict)
        if is_first or message_count > USER_MESSAGES_MAX:
            return
        missing = [key for key in reversed(keys) if key not in chats]
        del missing[LOADED_CHATS_MAX:]
        if not missing or not self.is_reliable(scope.partition):
            return
        chats.update(dict.fromkeys(missing))
        loaded: _Chats = {}
        try:
            with suppress(ApiError, NotOwnerError):  # the next search tries again
                loaded = await self._read(scope, missing)
        finally:
            for key in missing:
                chats.pop(key, None)
            chats.update(loaded)
            self._fit(scope, chats, list(loaded))

    async def _read(self, scope: Scope, keys: list[DocumentKey]) -> _Chats:
        service = self._service
        with ExitStack() as stack:
            changed = {key: stack.enter_context(service.watching(key)) for key in keys}
            read = await service.inspect_each(keys, _read_head, Selection(), if_damaged=lambda _: None)
            heads = {key: head for key, head in zip(keys, read.value, strict=True) if head is not None}
            (chats,) = await self._scanner.run([scope.partition], partial(_read_chats, heads=heads))
        return {key: chat for key, chat in chats.items() if not changed[key].is_set()}

    def on_change(self, scope: Scope, value: _Chats, key: DocumentKey, edits: list[Edit] | None) -> None:
        chat = value.get(key)
        if edits is None or (chat is not None and not all(map(chat.apply, edits))):
            value.pop(key, None)
        elif chat is not None:
            chat.version = self._service.state.clock(scope.partition, COLLECTION).heads
        if chat is not None:
            self._fit(scope, value, [key])

    def _fit(self, scope: Scope, chats: _Chats, grown: list[DocumentKey]) -> None:
        """Record the size, and give up the chats that have taken the user beyond their share."""
        size = sum([chat.size for chat in chats.values() if chat is not None])
        while size > self.capacity and grown:
            key = grown.pop()
            if (chat := chats.get(key)) is not None:
                size -= chat.size
                chats[key] = None
        self._resize(scope, chats, size)
