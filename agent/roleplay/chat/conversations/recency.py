"""Ranks each conversation `USER/…` in its user's list by the time of its last message.

These functions run on the storage thread. If the last message lies beyond a long branch that is not selected, they raise UnfinishedError,
and the conversation is ranked by its last change until `rank` has succeeded.
"""

import struct
from typing import Final

from agent.core.clocks.hybrid import physical_ms
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Change, Entry, EntryId
from agent.documents.interface import ranked
from agent.documents.interface.jobs import Replica
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.conversations import branches, history
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.stored_message import merge_versions
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.routing import user_in

_INVERTED: Final = bytes(range(255, -1, -1))


def rank_of(time: float) -> bytes:
    """Sorts the latest first."""
    return struct.pack(">d", max(0.0, time)).translate(_INVERTED)


def time_of(rank: bytes) -> float:
    return float(struct.unpack(">d", rank.translate(_INVERTED))[0])


def on_update(
    replica: Replica, key: DocumentKey, document: Document, added: list[Entry], removed: list[EntryId], change: Change | None
) -> None:
    """An append, a checkpoint and an edit read nothing. `change` is None for a snapshot."""
    owner = user_in(ids.conversation_name(key))
    ranked.add_guests(replica, key, {entry.subject for entry in added} - {owner})
    messages = [entry for entry in added if entry.path == MESSAGES and entry.value]
    if change is not None and messages and len(messages) == len(added):
        replaced = change.removed_events or []
        if len(change.removes) == len(messages) and set(replaced) == {entry.key for entry in messages}:
            if len(removed) == len(messages):  # otherwise the edit may restore a message that was deleted here
                return
        elif not change.removes and _is_last(document, messages[-1]):
            if owner:
                ranked.set_rank(replica, key, owner, rank_of(merge_versions(messages[-1:]).time))
            return
    if change is None or change.removes or any(not entry.path for entry in added):
        ranked.drop_departed_guests(replica, key, document)
    _rank_from_log(replica, key, document, owner)


def rebuild(replica: Replica, key: DocumentKey) -> None:
    owner = user_in(ids.conversation_name(key))
    document = replica.load(key)
    if document.is_being_deleted:
        return
    ranked.add_guests(replica, key, ranked.stored_subjects(replica, key) - {owner})
    ranked.drop_departed_guests(replica, key, document)
    _rank_from_log(replica, key, document, owner)


def rank(replica: Replica, key: DocumentKey) -> None:
    document = replica.load(key)
    if not document.is_being_deleted:
        _rank_from_log(replica, key, document, user_in(ids.conversation_name(key)))


def _is_last(document: Document, message: Entry) -> bool:
    return message.stamp == document.stamp and not branches.hides_any(document, [message])


def _rank_from_log(replica: Replica, key: DocumentKey, document: Document, owner: str) -> None:
    if not owner:
        return
    if not document.exists:
        ranked.set_rank(replica, key, owner, None)
        return
    time = physical_ms(document.stamp) / 1000
    try:
        if last := history.before(replica, key, history.END, 1):
            time = merge_versions(last[0]).time
    finally:
        ranked.set_rank(replica, key, owner, rank_of(time))
