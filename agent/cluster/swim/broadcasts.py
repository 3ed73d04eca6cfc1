"""Broadcast queues with limited retransmissions, least-sent first, like memberlist's TransmitLimitedQueue.

Membership and application messages share a packet. When both have data they alternate going first; the first gets half the space and
the second the remainder.
"""

from collections import deque
from collections.abc import Callable

from agent.cluster.swim.config import SwimConfig
from agent.cluster.swim.messages import Foreign, Message, User
from agent.cluster.swim.sizes import PACKED_BYTES

MISFITS_MAX = 4
"""A packet counts as full once this many queued messages were skipped for not fitting."""
COMPOUND_MAX = 255
"""memberlist stores a compound's message count in one byte."""


class Queued:
    __slots__ = ("key", "message", "retired", "sent", "size")

    def __init__(self, key: str, message: Message, size: int) -> None:
        self.key = key
        self.message = message
        self.size = size
        self.sent = 0
        self.retired = False
        """Replaced, dropped, or at its retransmit limit."""


class BroadcastQueue:
    __slots__ = ("_by_key", "_by_sent", "count", "dropped")

    def __init__(self) -> None:
        self._by_key: dict[str, Queued] = {}
        self._by_sent: list[deque[Queued]] = [deque()]
        self.count = 0
        self.dropped = 0

    def push(self, key: str, message: Message, size: int) -> Queued:
        """Queue a message, replacing any earlier one with the same key."""
        queued = Queued(key, message, size)
        if key:
            self.cancel(key)
            self._by_key[key] = queued
        self._by_sent[0].append(queued)
        self.count += 1
        return queued

    def cancel(self, key: str) -> None:
        """Drop the message queued under `key`, if any."""
        before = self._by_key.get(key)
        if before is not None:
            self._finish(before)

    def drop_stalest(self) -> None:
        """Drop the most transmitted message to free space."""
        for sent in range(len(self._by_sent) - 1, -1, -1):
            bucket = self._by_sent[sent]
            while bucket:
                queued = bucket.popleft()
                if not queued.retired:
                    self._finish(queued)
                    self.dropped += 1
                    return

    def take(self, budget: int, limit: int, into: list[Message]) -> int:
        """Append the messages that fit to `into` and return the bytes used. A message is retired after `limit` transmissions."""
        used = 0
        skipped: list[Queued] = []
        requeue: list[Queued] = []
        for bucket in self._by_sent:
            while bucket and len(skipped) < MISFITS_MAX and len(into) < COMPOUND_MAX - 2:
                queued = bucket.popleft()
                if queued.retired:
                    continue
                size = queued.size + PACKED_BYTES
                if used + size > budget:
                    skipped.append(queued)
                    continue
                used += size
                into.append(queued.message)
                queued.sent += 1
                if queued.sent >= limit:
                    self._finish(queued)
                else:
                    requeue.append(queued)
        for queued in requeue:
            while len(self._by_sent) <= queued.sent:
                self._by_sent.append(deque())
            self._by_sent[queued.sent].append(queued)
        for queued in reversed(skipped):
            self._by_sent[queued.sent].appendleft(queued)
        return used

    def _finish(self, queued: Queued) -> None:
        queued.retired = True
        self.count -= 1
        if queued.key and self._by_key.get(queued.key) is queued:
            del self._by_key[queued.key]


class Broadcasts:
    """The membership and application queues, which share each packet."""

    __slots__ = ("_config", "_size_of", "_users_first", "members", "users")

    def __init__(self, config: SwimConfig, size_of: Callable[[Message], int]) -> None:
        self._config = config
        self._size_of = size_of
        self.members = BroadcastQueue()
        self.users = BroadcastQueue()
        self._users_first = False

    def about(self, name: str, message: Message) -> Queued:
        """Queue a membership update, replacing any earlier one for that member."""
        return self.members.push(name, message, self._size_of(message))

    def user(self, key: str, payload: bytes, foreign: bool = False) -> None:
        message = Foreign(payload) if foreign else User(payload)
        size = self._size_of(message)
        if size + PACKED_BYTES > self._config.packet_bytes // 2:
            raise ValueError(f"broadcast of {len(payload)} bytes: expected at most {self._config.packet_bytes // 2 - PACKED_BYTES - 4}")
        if self.users.count >= self._config.user_queue_max:
            self.users.drop_stalest()
        self.users.push(key, message, size)

    def fill(self, budget: int, limit: int) -> list[Message]:
        """Return messages for a packet with `budget` bytes free."""
        into: list[Message] = []
        if not self.users.count:
            self.members.take(budget, limit, into)
        elif not self.members.count:
            self.users.take(budget, limit, into)
        else:
            self._users_first = not self._users_first
            first, second = (self.users, self.members) if self._users_first else (self.members, self.users)
            used = first.take(budget // 2, limit, into)
            second.take(budget - used, limit, into)
        return into
