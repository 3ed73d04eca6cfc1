"""Holds a move back until the event destinations have received the name's deletions.

The target can send a document's present state again, but only the source knows what was deleted.
"""

import asyncio
from functools import partial
from typing import Final

from agent.core.clocks.vector import descends
from agent.documents.crdt.document import Document
from agent.documents.crdt.partial import Selection
from agent.documents.interface.changes import delivered_by_webhook
from agent.documents.keys import DocumentKey
from agent.roleplay.cells.cell import Cell
from agent.roleplay.chat.conversations.changes import touched_between
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.personas import ids
from agent.runtime.api.errors import NO, ApiError

WAIT_S: Final = 3.0
"""A working destination's progress is saved within this time. A frozen name's writes wait too."""
POLL_S: Final = 0.2


async def wait_for_deletions(cell: Cell, keys: list[DocumentKey]) -> None:
    """Return once no destination awaits a deletion in these documents. Raises ApiError."""
    deadline = cell.now() + WAIT_S
    for collection in sorted({key.collection for key in keys}):
        waiting = [key for key in keys if key.collection == collection]
        while undelivered := await _undelivered(cell, waiting):
            if cell.now() > deadline:
                detail = f"the event destination {min(undelivered.values())} has yet to receive a deletion"
                raise ApiError(503, "moving", detail, NO)
            waiting = list(undelivered)
            await asyncio.sleep(POLL_S)


async def _undelivered(cell: Cell, keys: list[DocumentKey]) -> dict[DocumentKey, str]:
    """Map each of one collection's documents to a destination that awaits a deletion in it."""
    service = cell.service
    read = partial(delivered_by_webhook, collection=keys[0].collection, configured=service.config.webhooks)
    found = {}
    for webhook, delivered in (await service.on_replica(keys[0].partition, read)).items():
        for key in keys:
            if await _may_have_deleted(cell, key, delivered):
                found[key] = webhook
    return found


async def _may_have_deleted(cell: Cell, key: DocumentKey, after: dict[str, int]) -> bool:
    service = cell.service
    exists = await service.inspect(key, lambda document: document.exists, Selection())
    if descends(after, exists.version):
        return False
    if not exists.value:
        return True
    if not ids.conversation_name(key):
        return False
    seen = service.state.clock(key.partition, key.collection).seen
    scan = partial(touched_between, key=key, after=after, seen=seen)
    (touched,) = await cell.scanner.run([key.partition], scan)
    if touched is None:
        return True
    selection = Selection().add(MESSAGES, keys=touched.messages)
    return (await service.inspect(key, partial(_lacks_any, touched.messages), selection)).value


def _lacks_any(messages: set[str], document: Document) -> bool:
    return not all(document.find_event(MESSAGES, message) for message in messages)
