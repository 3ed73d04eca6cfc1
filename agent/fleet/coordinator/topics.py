"""Tracks the latest document of each topic and its delivery to subscribed agents.

A slow agent skips intermediate versions and receives only the latest.
"""

import hashlib
from collections.abc import Callable
from typing import Final

from agent.fleet.control.core.messages import DOCUMENT_BYTES_MAX, TOPICS_MAX, Document, DocumentAck, Unreadable, encode

PUSHES_PER_ITERATION: Final = 100
"""Maximum agents served per event-loop iteration."""
WAITING_BYTES_MAX: Final = 1024 * 1024
"""Documents are deferred for an agent with more than this queued."""


class Topic:
    """A topic's latest document. `data` is its message, encoded once for all agents."""

    __slots__ = ("acked", "data", "digest", "failed", "version")

    def __init__(self, name: str, version: int, body: bytes) -> None:
        self.version = version
        self.digest = hashlib.blake2b(body, digest_size=16).digest()
        self.data = encode(Document(name, version, self.digest, body))
        self.acked: dict[str, int] = {}
        """Agent → the last version of this topic that it applied."""
        self.failed: dict[str, str] = {}
        """Agent → why it could not apply this version."""


class Topics:
    """`send_to_agent` sends a message, `waiting(agent)` returns its queued bytes, and `defer(work)` schedules a callback."""

    def __init__(self) -> None:
        self.send_to_agent: Callable[[str, bytes], bool] = lambda agent, data: False
        self.waiting: Callable[[str], int] = lambda agent: 0
        self.defer: Callable[[Callable[[], None]], object] = lambda work: None
        self.latest: dict[str, Topic] = {}
        self._subscriptions: dict[str, dict[str, bytes]] = {}
        """Connected agent → topic → digest of its current document, or empty until it acknowledges the last one sent."""
        self._pending: dict[str, dict[str, None]] = {}
        """Agent → topics to send, longest-waiting agent first."""
        self._pushing = False
        self._last = 0
        self.pushed = 0
        """Number of documents sent."""

    def publish(self, name: str, body: bytes) -> int:
        """Publish a document and return its version. Raises ValueError if it is too large."""
        if len(body) > DOCUMENT_BYTES_MAX:
            raise ValueError(f"{name}: found a document of {len(body)} bytes, expected at most {DOCUMENT_BYTES_MAX}")
        self._last += 1
        topic = Topic(name, self._last, body)
        old = self.latest.get(name)
        if old is not None:
            topic.acked = old.acked
        self.latest[name] = topic
        for agent, subscriptions in self._subscriptions.items():
            if name in subscriptions:
                self._offer(agent, name)
        return topic.version

    def withdraw(self, name: str) -> None:
        """Drop a topic's document. Subscribers keep their copies, and receive the next one that is published."""
        self.latest.pop(name, None)

    def follow(self, agent: str, name: str, digest: bytes) -> None:
        """Subscribe an agent whose current document has this digest. Raises Unreadable if it has too many subscriptions."""
        subscriptions = self._subscriptions.setdefault(agent, {})
        subscriptions[name] = digest
        if len(subscriptions) > TOPICS_MAX:
            raise Unreadable(f"found more than {TOPICS_MAX} topics")
        self._offer(agent, name)

    def on_disconnect(self, agent: str) -> None:
        """Drop a disconnected agent's subscriptions."""
        self._subscriptions.pop(agent, None)
        self._pending.pop(agent, None)

    def forget(self, agent: str) -> None:
        """Drop all state of an agent, including its acknowledgements."""
        self.on_disconnect(agent)
        for topic in self.latest.values():
            topic.acked.pop(agent, None)
            topic.failed.pop(agent, None)

    def clear(self) -> None:
        self.latest.clear()
        self._subscriptions.clear()
        self._pending.clear()

    def on_ack(self, agent: str, ack: DocumentAck) -> None:
        """Record that the agent applied or rejected a document."""
        latest = self.latest.get(ack.topic)
        if latest is None:
            return
        if ack.error:
            if ack.version == latest.version:
                latest.failed[agent] = ack.error
            return
        latest.acked[agent] = ack.version
        if ack.version == latest.version:
            latest.failed.pop(agent, None)
            self._subscriptions.setdefault(agent, {})[ack.topic] = latest.digest

    def _offer(self, agent: str, name: str) -> None:
        """Queue the latest document for a subscriber, unless it already has it."""
        latest = self.latest.get(name)
        if latest is None:
            return
        if self._subscriptions[agent][name] == latest.digest:
            latest.acked[agent] = latest.version
            return
        self._pending.setdefault(agent, {})[name] = None
        self.push_soon()

    def push_soon(self) -> None:
        if self._pending and not self._pushing:
            self._pushing = True
            self.defer(self._push)

    def _push(self) -> None:
        """Send one batch of pending documents. Slow agents wait for the next `push_soon`."""
        self._pushing = False
        slow = 0
        for agent in list(self._pending)[:PUSHES_PER_ITERATION]:
            slow += not self.push_to(agent)
        if len(self._pending) > slow:
            self.push_soon()

    def push_to(self, agent: str) -> bool:
        """Send an agent's pending documents. Return False if its send queue is too full."""
        if agent in self._pending:
            if self.waiting(agent) > WAITING_BYTES_MAX:
                self._pending[agent] = self._pending.pop(agent)  # move to the back of the queue
                return False
            digests = self._subscriptions[agent]
            for name in self._pending.pop(agent):
                latest = self.latest.get(name)
                if latest is not None:
                    self.pushed += 1
                    digests[name] = b""
                    self.send_to_agent(agent, latest.data)
        return True

    def is_delivered(self, name: str) -> bool:
        """Whether every connected subscriber has applied or rejected the topic's latest document."""
        latest = self.latest.get(name)
        if latest is None:
            return True
        subscribers = (agent for agent, subscriptions in self._subscriptions.items() if name in subscriptions)
        return all(latest.acked.get(agent) == latest.version or agent in latest.failed for agent in subscribers)

    def has_pending(self, agent: str) -> bool:
        """Whether the agent has documents waiting to be sent."""
        return agent in self._pending
