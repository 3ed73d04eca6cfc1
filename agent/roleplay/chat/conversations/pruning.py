"""Deletes the messages of deleted branches in small steps, so that a long branch delays no other request.

Each step stores its progress in the conversation. After a crash, the conversation's next write resumes the work.
A replica that receives a deletion prunes too, since it may hold messages of the branch that the deleting one has not seen.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import Replica, Write
from agent.documents.interface.service import DocumentService, NotOwnerError
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.conversations import branches, deleted_branches, history
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.deleted_branches import DeletedBranches
from agent.roleplay.chat.conversations.stored_message import merge_versions
from agent.runtime.api.errors import ApiError

STEP_MESSAGES: Final = 128


class Step(NamedTuple):
    marker: Entry | None
    """None if the progress is not stored."""
    messages: list[str]
    rest: DeletedBranches | None


def _plan(replica: Replica, key: DocumentKey) -> Step | None:
    markers = replica.inspect(key, deleted_branches.pending)
    if not markers:
        return None
    return _scan(replica, key, deleted_branches.decode(markers[0].value))._replace(marker=markers[0])


def _still_deleted(replica: Replica, key: DocumentKey, deleted: DeletedBranches) -> DeletedBranches | None:
    """Up to the end of the log, and without the branches that a concurrent edit or selection has kept."""
    document = replica.load(key)
    names = deleted.names - deleted_branches.shown_after(document, deleted.fork)
    for entries in replica.events_after(key, history.just_before(deleted.fork), 1):
        first = min(entries, key=Entry.order)
        if first.stamp == deleted.fork:
            names -= deleted_branches.names_after(first, merge_versions(entries).versions())
    return DeletedBranches(names, deleted.start, document.stamp) if names else None


def _scan(replica: Replica, key: DocumentKey, deleted: DeletedBranches, *, only_own: bool = False) -> Step:
    names = set(deleted.names)
    page = replica.events_after(key, history.just_before(deleted.start), STEP_MESSAGES)
    messages = []
    reached = deleted.start
    for entries in page:
        first = min(entries, key=Entry.order)
        reached = first.stamp
        if reached <= deleted.end and branches.branch_of(first) in names:
            origins = {entry.id[0] for entry in entries}
            if not only_own or replica.origin in origins:
                messages.append(first.key)
            names |= deleted_branches.names_after(first, merge_versions(entries).versions())
    has_more = len(page) == STEP_MESSAGES and deleted.start < reached <= deleted.end
    return Step(None, messages, DeletedBranches(frozenset(names), reached, deleted.end) if has_more else None)


def _apply(editor: Editor, step: Step) -> None:
    if step.marker is not None and step.marker not in deleted_branches.pending(editor.document):
        return  # another replica has taken this step
    for message_id in step.messages:
        conversation.remove(editor, message_id)
    if step.marker is not None:
        editor.drop([step.marker])
        if step.rest is not None:
            deleted_branches.store(editor, step.rest)


class Pruner:
    """Runs one task for each conversation that has deleted branches."""

    def __init__(self, service: DocumentService) -> None:
        self._service = service
        self._tasks: dict[DocumentKey, asyncio.Task[None]] = {}
        self._requested: set[DocumentKey] = set()

    def start(self, key: DocumentKey) -> asyncio.Task[None]:
        self._requested.add(key)
        if key not in self._tasks:
            self._tasks[key] = asyncio.create_task(self._prune(key))
        return self._tasks[key]

    async def _prune(self, key: DocumentKey) -> None:
        try:
            with suppress(ApiError, NotOwnerError):
                while key in self._requested:
                    self._requested.remove(key)
                    while await self._step(key):
                        pass
        finally:
            self._requested.discard(key)
            del self._tasks[key]

    async def _step(self, key: DocumentKey) -> bool:
        """Returns whether there was work."""
        step = await self._read(key, _plan)
        if step is not None:
            await self._write(key, step)
        return step is not None

    async def prune_concurrent(self, key: DocumentKey, deleted: DeletedBranches) -> None:
        """Delete the messages that this replica has added to branches which another has just deleted.

        A third replica's messages are left to that replica, whose edit that keeps the branch may not have arrived here.
        """
        with suppress(ApiError, NotOwnerError):
            rest = await self._read(key, partial(_still_deleted, deleted=deleted))
            while rest is not None:
                step = await self._read(key, partial(_scan, deleted=rest, only_own=True))
                if step.messages:
                    await self._write(key, step)
                rest = step.rest

    async def _read[T](self, key: DocumentKey, view: Callable[[Replica, DocumentKey], T]) -> T:
        (value,) = (await self._service.inspect_each([key], view, Selection())).value
        return value

    async def _write(self, key: DocumentKey, step: Step) -> None:
        selection = Selection().add(MESSAGES, keys=step.messages)
        await self._service.write(key, Write(partial(_apply, step=step), selection=selection, unlimited=True))
