"""Sends one document's events in order, until the receiver has accepted them all."""

import asyncio
import time
from collections import deque
from http import HTTPStatus
from typing import Final

from agent.core.backoff import Backoff
from agent.documents.cache import DocumentKey
from agent.events.events import Event, Events, digest_of
from agent.events.indexing import index_update
from agent.runtime.destinations.interfaces import Message, is_accepted
from agent.runtime.destinations.receiver import Receiver

RETRY_S: Final = (0.5, 60.0)
FRESH_S: Final = 1.0
"""The rest of a backlog is built again after this long, so that it leaves out what has been erased meanwhile."""


class Delivery:
    """A document that has changes beyond `after`."""

    def __init__(self, key: DocumentKey, after: dict[str, int], revision: int, changed_at: float) -> None:
        self.key = key
        self.after = after
        self.revision = revision
        """The feed must be read again from here if the agent stops."""
        self.changed_at = changed_at
        self.since = time.monotonic()
        self.has_changed = False
        """Since its events were built."""
        self.request: asyncio.Task[int] | None = None
        """The latest one. Cancelling the delivery leaves it running, because the receiver may process it anyway."""
        self._delivered: set[bytes] = set()

    async def send(self, events: Events, receiver: Receiver) -> dict[str, int]:
        """Returns the version up to which the receiver has the document's changes."""
        backoff = Backoff(*RETRY_S)
        while True:
            async with receiver.slots:
                await receiver.wait_until_due()
                self.has_changed = False
                built, reached, _ = await events.of(self.key, self.after, self._delivered)
                remaining = deque(built)
                is_refused = await self._send_fresh(remaining, reached, receiver)
            if not remaining:
                self._delivered.clear()
                return reached
            if is_refused:
                await asyncio.sleep(backoff.next_s())

    async def _send_fresh(self, remaining: deque[Event], version: dict[str, int], receiver: Receiver) -> bool:
        """Send and remove events until they are too old. Returns whether the receiver refused one."""
        fresh_until = time.monotonic() + FRESH_S
        while remaining:
            event = remaining[0]
            status = await self._post(event, version, receiver)
            if not is_accepted(status):
                return True
            remaining.popleft()
            if time.monotonic() > fresh_until and any(later.messages for later in remaining):
                break
        return False

    async def _post(self, event: Event, version: dict[str, int], receiver: Receiver) -> int:
        """Returns the status. An event that is too large for the receiver is sent as smaller ones."""
        update = index_update(event, self.changed_at) if receiver.is_index else None
        message = Message(event.id(receiver.name, version), event.type, event.key, event.body(self.changed_at), update)
        self.request = asyncio.create_task(receiver.send(message))
        status = await asyncio.shield(self.request)
        if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            for smaller in event.smaller():
                status = await self._post(smaller, version, receiver)
                if not is_accepted(status):
                    break
        if is_accepted(status):
            self._delivered.update(map(digest_of, event.messages))
        return status
