"""Tracks the latest document of each topic and its delivery to subscribed agents.

A slow agent skips intermediate versions and receives only the latest.
"""

import hashlib
from collections.abc import Callable
from typing import Final

from agent.core.control.messages import DOCUMENT_BYTES_MAX, TOPICS_MAX, Document, DocumentAck, Unreadable, encode

PUSHES_A_TURN: Final = 100
"""Agents that get documents before others have the loop."""
WAITING_BYTES_MAX: Final = 1024 * 1024
"""An agent that has so much to take yet gets its next document later."""


class Topic:
    """`data`: the message that brings the document, made once for all agents."""

    __slots__ = ("acked", "data", "digest", "failed", "version")

    def __init__(self, name: str, version: int, body: bytes) -> None:
        self.version = version
        self.digest = hashlib.blake2b(body, digest_size=16).digest()
        self.data = encode(Document(name, version, self.digest, body))
        self.acked: dict[str, int] = {}
        """Agent → the version that it has applied, of this document or one before."""
        self.failed: dict[str, str] = {}
        """Agent → why it could not apply this one."""


class Topics:
    """`say(agent, octets)` sends, `waiting(agent)` says how many octets it has not taken yet, `defer(work)` calls back soon."""

    def __init__(self) -> None:
        self.say: Callable[[str, bytes], bool] = lambda agent, data: False
        self.waiting: Callable[[str], int] = lambda agent: 0
        self.defer: Callable[[Callable[[], None]], object] = lambda work: None
        self.latest: dict[str, Topic] = {}
        self._follows: dict[str, dict[str, bytes]] = {}
        """Agent that is connected → topic → digest of what it has."""
        self._pending: dict[str, dict[str, None]] = {}
        """Agent → topics whose latest it is to get; who waits longest first."""
        self._pushing = False
        self._last = 0
        self.pushed = 0
        """Documents that were sent."""

    def publish(self, name: str, body: bytes) -> int:
        """Its version. Raises ValueError for one too large."""
        if len(body) > DOCUMENT_BYTES_MAX:
            raise ValueError(f"{name}: found a document of {len(body)} bytes, expected at most {DOCUMENT_BYTES_MAX}")
        self._last += 1
        made = Topic(name, self._last, body)
        old = self.latest.get(name)
        if old is not None:
            made.acked = old.acked
        self.latest[name] = made
        for agent, follows in self._follows.items():
            if name in follows:
                self._offer(agent, name)
        return made.version

    def follow(self, agent: str, name: str, digest: bytes) -> None:
        """The agent wants the topic, and has the document of that digest. Raises Unreadable for more topics than one can follow."""
        follows = self._follows.setdefault(agent, {})
        follows[name] = digest
        if len(follows) > TOPICS_MAX:
            raise Unreadable(f"found more than {TOPICS_MAX} topics")
        self._offer(agent, name)

    def gone(self, agent: str) -> None:
        """It is not connected any more."""
        self._follows.pop(agent, None)
        self._pending.pop(agent, None)

    def forget(self, agent: str) -> None:
        """It is not known any more."""
        self.gone(agent)
        for topic in self.latest.values():
            topic.acked.pop(agent, None)
            topic.failed.pop(agent, None)

    def clear(self) -> None:
        self.latest.clear()
        self._follows.clear()
        self._pending.clear()

    def took(self, agent: str, took: DocumentAck) -> None:
        """It has applied a document, or could not."""
        latest = self.latest.get(took.topic)
        if latest is None:
            return
        if took.error:
            if took.version == latest.version:
                latest.failed[agent] = took.error
            return
        latest.acked[agent] = took.version
        if took.version == latest.version:
            latest.failed.pop(agent, None)
            self._follows.setdefault(agent, {})[took.topic] = latest.digest

    def _offer(self, agent: str, name: str) -> None:
        """The agent follows the topic; it is to get the latest, where it does not have it."""
        latest = self.latest.get(name)
        if latest is None:
            return
        if self._follows[agent][name] == latest.digest:
            latest.acked[agent] = latest.version
            return
        self._pending.setdefault(agent, {})[name] = None
        self.push_soon()

    def push_soon(self) -> None:
        if self._pending and not self._pushing:
            self._pushing = True
            self.defer(self._push)

    def _push(self) -> None:
        """Some of what is to go; who is slow to take it waits until the next `push_soon`."""
        self._pushing = False
        slow = 0
        for agent in list(self._pending)[:PUSHES_A_TURN]:
            slow += not self.push_to(agent)
        if len(self._pending) > slow:
            self.push_soon()

    def push_to(self, agent: str) -> bool:
        """Send the agent what it is to get; False where it is slow to take what was sent before."""
        if agent in self._pending:
            if self.waiting(agent) > WAITING_BYTES_MAX:
                self._pending[agent] = self._pending.pop(agent)  # behind the others
                return False
            for name in self._pending.pop(agent):
                latest = self.latest.get(name)
                if latest is not None:
                    self.pushed += 1
                    self.say(agent, latest.data)
        return True

    def owes(self, agent: str) -> bool:
        """Whether it is to get documents that were not sent yet."""
        return agent in self._pending
