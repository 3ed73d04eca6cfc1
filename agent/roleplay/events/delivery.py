"""Sends one document's events in order, until the receiver has accepted them all."""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from http import HTTPStatus
from typing import Final

from agent.core.backoff import Backoff
from agent.documents.destinations.interfaces import Message, is_accepted
from agent.documents.destinations.receiver import Receiver
from agent.documents.keys import DocumentKey
from agent.documents.store import NotOwnerError
from agent.roleplay.events.events import Event, Events, digest_of
from agent.roleplay.events.indexing import index_update
from agent.runtime.api.errors import ApiError
from agent.runtime.shielding import shielded

RETRY_S: Final = (0.5, 60.0)
RECHECK_S: Final = 1.0
_CONTENT_REFUSED: Final = frozenset({400, 409, 413, 422, 500})
"""The statuses that may concern only one event."""
FRESH_S: Final = 1.0
"""The rest of a backlog is checked this often and built again after a change, so that it leaves out what has been erased meanwhile."""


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
        self.resends = False
        """Starting from nothing then also includes the messages that were sent before their conversation moved."""
        self.is_failing = False
        """Its own content keeps it from being delivered, while the receiver may accept others."""
        self._delivered: set[bytes] = set()

    async def send(self, events: Events, receiver: Receiver, on_failure: Callable[[Exception | str], None]) -> dict[str, int]:
        """Returns the version up to which the receiver has the document's changes. Raises ApiError or NotOwnerError if storage fails."""
        backoff = Backoff(*RETRY_S)
        while True:
            try:
                while await events.must_wait(self.key, self.after):  # noqa: ASYNC110
                    await asyncio.sleep(RECHECK_S)
                async with receiver.slots:
                    await receiver.wait_until_due()
                    self.has_changed = False
                    everything = self.resends and not any(self.after.values())
                    built, reached, _ = await events.of(self.key, self.after, self._delivered, everything=everything)
                    remaining = deque(built)
                    refusal = await self._send_fresh(remaining, reached, receiver)
                    while remaining and refusal is None and await events.is_unchanged(self.key, reached):
                        refusal = await self._send_fresh(remaining, reached, receiver)
            except Exception as error:
                if isinstance(error, NotOwnerError) or (isinstance(error, ApiError) and error.code != "internal"):
                    raise
                self.is_failing = True
                on_failure(error)
            else:
                self.is_failing = refusal in _CONTENT_REFUSED
                if not remaining:
                    self._delivered.clear()
                    return reached
                if refusal is None:
                    continue
                on_failure(f"status {refusal}" if refusal else "no response")
            await asyncio.sleep(backoff.next_s())

    async def _send_fresh(self, remaining: deque[Event], version: dict[str, int], receiver: Receiver) -> int | None:
        """Send and remove events until they are too old. Returns the status with which the receiver refused one, if it did."""
        fresh_until = time.monotonic() + FRESH_S
        while remaining:
            event = remaining[0]
            status = await self._post(event, version, receiver)
            if not is_accepted(status):
                return status
            remaining.popleft()
            if time.monotonic() > fresh_until and any(later.messages for later in remaining):
                break
        return None

    async def _post(self, event: Event, version: dict[str, int], receiver: Receiver) -> int:
        """Returns the status. An event that is too large for the receiver is sent as smaller ones."""
        update = index_update(event, self.changed_at) if receiver.is_index else None
        message = Message(event.id(receiver.name, version), event.type, event.key, event.body(self.changed_at), update)
        self.request = asyncio.create_task(receiver.send(message))
        status = await shielded(self.request)
        if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            for smaller in event.smaller():
                status = await self._post(smaller, version, receiver)
                if not is_accepted(status):
                    break
        if is_accepted(status):
            self._delivered.update(map(digest_of, event.messages))
        return status
