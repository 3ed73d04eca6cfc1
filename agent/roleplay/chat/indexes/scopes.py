"""Names the conversations that share an index in memory, and keeps the indexes of the active users."""

import time
from collections import OrderedDict
from collections.abc import Callable
from functools import lru_cache
from typing import Final, NamedTuple

from agent.documents.interface import terms
from agent.documents.interface.scans import Reader, id_scans
from agent.documents.keys import PREFIXES, DocumentKey
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.personas.routing import user_in

IDLE_S: Final = 900.0
ENTRY_BYTES: Final = 4096


class Scope(NamedTuple):
    """The conversations of one partition whose public IDs start with a prefix that ends in `USER/`, or else a single conversation."""

    partition: int
    name: str
    is_prefix: bool

    @classmethod
    def of_user(cls, partition: int, persona: str, user: str) -> Scope:
        return cls(partition, ids.conversation_id(persona, f"{user}/"), is_prefix=True)

    @classmethod
    def of_conversation(cls, key: DocumentKey) -> Scope:
        return cls(key.partition, key.id, is_prefix=False)

    @classmethod
    @lru_cache(maxsize=256)  # one turn asks many times
    def around(cls, key: DocumentKey) -> tuple[Scope, ...]:
        """All that include the conversation, the widest last."""
        persona, _, name = ids.parse(key.id)
        user = user_in(name)
        own = cls.of_conversation(key)
        return (own, cls.of_user(key.partition, persona, user)) if user else (own,)

    @classmethod
    def for_user(cls, key: DocumentKey, user: str) -> Scope:
        """The widest that has none of another user's private conversations."""
        is_own = user_in(ids.conversation_name(key)) == user
        return cls.around(key)[-1] if is_own else cls.of_conversation(key)

    def conversations(self, reader: Reader) -> list[DocumentKey]:
        """Includes deleted ones."""
        if not self.is_prefix:
            return [DocumentKey(COLLECTION, self.name)] if id_scans.has_stored(reader, COLLECTION, self.name) else []
        prefixes = [self.name, PREFIXES[self.partition] + self.name]
        return [DocumentKey(COLLECTION, name) for name in terms.ids_with_prefixes(reader, COLLECTION, prefixes)]


class _Kept[T](NamedTuple):
    value: T
    size: int
    used_at: float


class ActiveScopes[T]:
    """A least-recently-used cache, bounded in bytes."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.size = 0
        self._kept: OrderedDict[Scope, _Kept[T]] = OrderedDict()

    def peek(self, scope: Scope) -> T | None:
        kept = self._kept.get(scope)
        return None if kept is None else kept.value

    def use(self, scope: Scope, create: Callable[[], T]) -> T:
        kept = self._kept.pop(scope, None)
        if kept is None:
            kept = _Kept(create(), 0, 0.0)
        self._kept[scope] = _Kept(kept.value, kept.size, time.monotonic())
        if not kept.size:
            self.resize(scope, kept.value, 0)
        return kept.value

    def resize(self, scope: Scope, value: T, size: int) -> None:
        """Does nothing if the value has been dropped."""
        if self.peek(scope) is not value:
            return
        kept = self._kept[scope]
        self._kept[scope] = _Kept(value, size + ENTRY_BYTES, kept.used_at)
        self.size += self._kept[scope].size - kept.size
        self.limit_to(self.capacity)

    def limit_to(self, capacity: int) -> None:
        self.capacity = capacity
        while self.size > self.capacity and len(self._kept) > 1:
            self.drop(next(iter(self._kept)))

    def drop(self, scope: Scope) -> None:
        if (kept := self._kept.pop(scope, None)) is not None:
            self.size -= kept.size

    def drop_around(self, key: DocumentKey) -> None:
        for scope in Scope.around(key):
            self.drop(scope)

    def keep_only(self, partitions: set[int]) -> None:
        for scope in [scope for scope in self._kept if scope.partition not in partitions]:
            self.drop(scope)

    def drop_idle(self) -> None:
        while self._kept and next(iter(self._kept.values())).used_at < time.monotonic() - IDLE_S:
            self.drop(next(iter(self._kept)))

    def clear(self) -> None:
        self._kept.clear()
        self.size = 0
