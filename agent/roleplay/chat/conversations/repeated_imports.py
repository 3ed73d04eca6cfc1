"""Keeps a repeated import from bringing back the messages that have been deleted or erased since."""

import time
from typing import Final

from msgspec.structs import replace

from agent.core.clocks.hybrid import physical_ms
from agent.documents.crdt.document import Document
from agent.documents.interface.jobs import Replica
from agent.documents.interface.subjects import erased_since
from agent.documents.keys import DocumentKey, persona_subject
from agent.roleplay.chat.conversations import deleted_messages, history
from agent.roleplay.chat.conversations.stored_message import merge_versions
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import ImportedMessage, MessageImport
from agent.roleplay.chat.personas.routing import user_in

CLOCK_SKEW_S: Final = 5.0
"""A message that arrives this shortly after its date may have just been written, by a client whose clock is behind."""


def without_deleted(replica: Replica, key: DocumentKey, batch: MessageImport) -> MessageImport:
    """Return the batch without the deleted messages and their alternatives. Call it in the write's job.

    The metadata goes with them, since a title is usually made from a message.
    """
    document = replica.inspect(key, lambda document: document)
    users = {_user_of(message, batch) for message in batch.messages}
    oldest = min((message.time for message in batch.messages), default=0.0)
    cutoffs = {user: _cutoff(replica, key, document, user, oldest) for user in users}
    deleted: set[str | None] = set()
    kept = []
    for message in batch.messages:
        is_outdated = message.time < cutoffs[_user_of(message, batch)]
        if is_outdated or message.alternative_to in deleted or deleted_messages.includes(document, message.id, message.time):
            deleted.add(message.id)
        else:
            kept.append(replace(message, reply_to=None) if message.reply_to in deleted else message)
    return replace(batch, messages=kept, metadata=None) if deleted else batch


def _user_of(message: ImportedMessage, batch: MessageImport) -> str:
    return message.user or batch.user or message.author


def _cutoff(replica: Replica, key: DocumentKey, document: Document, user: str, oldest: float) -> float:
    """Return the time before which the user's messages went with the whole conversation or with an erasure.

    It is 0 unless that concerns a message of the time `oldest`.
    """
    owner = user_in(ids.conversation_name(key))
    removals = [physical_ms(tombstone.stamp) / 1000 for tombstone in document.markers(())]
    for subject in (owner or user, persona_subject(ids.parse(key.id).persona)):
        removals.append(erased_since(replica, subject, oldest) or 0.0)
    cutoff = max(removals)
    if cutoff <= oldest or oldest >= time.time() - CLOCK_SKEW_S or not replica.version(key):
        return 0.0
    return 0.0 if _is_restored(replica, key, "" if owner else user, cutoff - CLOCK_SKEW_S) else cutoff


def _is_restored(replica: Replica, key: DocumentKey, user: str, cutoff: float) -> bool:
    """Tell whether the conversation starts with a message from before the cutoff again. In a group chat, it must be the user's."""
    first = history.after(replica, key, history.START, 1, all_branches=True)
    return any(merge_versions(entries).time < cutoff and user in ("", entries[0].subject) for entries in first)
