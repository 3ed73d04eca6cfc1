"""Turns events into updates of a search index, which holds the current state: one entry for each document, room, conversation and message.

An index that held the events themselves would keep deleted and erased data.
"""

from typing import Any, Final

from msgspec.json import decode, encode

from agent.documents.destinations.index_mappings import texts_in
from agent.documents.destinations.interfaces import IndexUpdate, iso_timestamp
from agent.roleplay.events.events import Event

_ITSELF: Final = ""
"""The name of the entry for a document, a room, or a conversation's metadata."""


def _entry_name(message_id: str) -> str:
    return f"message/{message_id}"


def _texts(value: object) -> list[str]:
    return list(texts_in(decode(encode(value))))  # parts of it may be raw JSON


def index_update(event: Event, changed_at: float) -> IndexUpdate:
    kind, _, action = event.type.partition(".")
    timestamp = iso_timestamp(changed_at)
    if kind == "conversation":
        return IndexUpdate({}, keep_only=()) if action == "deleted" else _of_conversation(event, timestamp)
    if action == "deleted":
        return IndexUpdate({_ITSELF: None})
    return IndexUpdate({_ITSELF: {"type": kind, "timestamp": timestamp, "text": _texts(event.data.get("value")), **event.data}})


def _of_conversation(event: Event, timestamp: str) -> IndexUpdate:
    data = event.data
    common = {"timestamp": timestamp, "persona": data["persona"], "conversation": data["conversation"]}
    entries: dict[str, dict[str, Any] | None] = dict.fromkeys(map(_entry_name, data["deleted"] or ()))
    if "metadata" in data:
        entries[_ITSELF] = {"type": "conversation", **common, "metadata": data["metadata"], "text": _texts(data["metadata"])}
    for message in event.messages:
        fields = decode(message)
        message_id = fields.get("id") if isinstance(fields, dict) else None
        if message_id is not None:  # without one, as the document API can write it, the entry could never be deleted
            texts = list(texts_in([fields.get("content"), fields.get("metadata")]))
            entries[_entry_name(message_id)] = {"type": "message", **common, "id": str(message_id), "message": fields, "text": texts}
    if event.message_ids is None:
        return IndexUpdate(entries)
    return IndexUpdate(entries, keep_only=[_ITSELF, *map(_entry_name, event.message_ids)])
