"""How persona state maps to documents of the `personas` collection.

`NAME` holds emotions and relationships, `NAME/memories` the memories, and `NAME/conversations/ID` one conversation.
"""

import heapq
import struct
from base64 import b64decode, b64encode
from collections import defaultdict
from collections.abc import Iterator
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from agent.core.crdt.document import Document, Field
from agent.core.crdt.editor import EditError, Editor
from agent.core.crdt.entries import Entry, Kind
from agent.core.crdt.render import Renderer
from agent.documents.config import PersonasConfig

COLLECTION: Final = "personas"
MEMORIES_SUFFIX: Final = "/memories"
MESSAGES: Final = ("messages",)

Name = Annotated[str, Meta(min_length=1, max_length=200)]
Content = Annotated[str, Meta(max_length=65_536)]
Embedding = Annotated[list[Annotated[float, Meta(ge=-1e15, le=1e15)]], Meta(min_length=1, max_length=8192)]
Deltas = Annotated[dict[Name, Annotated[float, Meta(ge=-2, le=2)]], Meta(min_length=1, max_length=256)]


class NewMemory(Struct, frozen=True, forbid_unknown_fields=True):
    content: Content
    id: Name | None = None
    importance: Annotated[float, Meta(ge=0, le=1)] = 0.5
    embedding: Embedding | None = None
    user: Name | None = None


class RecallQuery(Struct, frozen=True, forbid_unknown_fields=True):
    limit: Annotated[int, Meta(ge=1, le=10_000)] = 10
    embedding: Embedding | None = None
    user: Name | None = None


class EmotionChange(Struct, frozen=True, forbid_unknown_fields=True):
    changes: Deltas


class RelationshipChange(Struct, frozen=True, forbid_unknown_fields=True):
    user: Name
    changes: Deltas


class NewMessage(Struct, frozen=True, forbid_unknown_fields=True):
    conversation: Name
    author: Name
    content: Content
    id: Name | None = None
    reply_to: Name | None = None
    user: Name | None = None
    """Whose data the message is. Defaults to the author."""


class Memory(Struct, omit_defaults=True):
    id: str
    content: str
    importance: float
    time: float
    user: str | None
    score: float | None = None


_decode_memory = msgspec.json.Decoder(Memory).decode


def _latest(field: Field) -> Entry | None:
    return max(field.entries(Kind.REGISTER), key=Entry.order, default=None)


def _scored(document: Document, config: PersonasConfig, now: float) -> Iterator[Memory]:
    for field in document.field(("memories",)).children.values():
        entry = _latest(field)
        try:
            memory = _decode_memory(entry.value if entry else b"")
        except msgspec.MsgspecError:
            continue  # written through the document API in another shape
        memory.score = (2 * memory.importance + 0.5 ** (max(now - memory.time, 0.0) / config.half_life)) / 3
        yield memory


def _rank(memory: Memory) -> tuple[float, str]:
    return memory.score or 0.0, memory.id


def remember(editor: Editor, memory_id: str, new: NewMemory, config: PersonasConfig, now: float) -> None:
    forget(editor, memory_id)
    editor.set(("memories", memory_id), Memory(memory_id, new.content, new.importance, now, new.user))
    if new.embedding:
        editor.set(("embeddings", memory_id), b64encode(struct.pack(f"<{len(new.embedding)}f", *new.embedding)).decode())
    excess = len(editor.document.field(("memories",)).children) - config.memories_max
    if excess > 0:
        by_user: dict[str | None, list[Memory]] = defaultdict(list)
        for memory in sorted(_scored(editor.document, config, now), key=_rank, reverse=True):
            by_user[memory.user].append(memory)
        # The user with the most memories gives one up, so that a full persona still learns about a newcomer.
        places = ((-place, _rank(memory)) for memories in by_user.values() for place, memory in enumerate(memories))
        for _, (_, weakest) in heapq.nsmallest(excess, places):
            forget(editor, weakest)


def forget(editor: Editor, memory_id: str) -> None:
    editor.remove(("memories", memory_id))
    editor.remove(("embeddings", memory_id))


def recall(document: Document, user: str | None, config: PersonasConfig, now: float) -> list[Memory]:
    """All memories, or those about one user, best first."""
    return sorted((memory for memory in _scored(document, config, now) if user in (None, memory.user)), key=_rank, reverse=True)


def embeddings(document: Document) -> dict[str, Entry]:
    """By memory ID. After concurrent writes to one memory, only the winning write's embedding counts."""
    found = {}
    for name, field in document.field(("embeddings",)).children.items():
        embedding, memory = _latest(field), _latest(document.field(("memories", name)))
        if embedding is not None and memory is not None and embedding.id[:2] == memory.id[:2]:
            found[name] = embedding
    return found


def unpack_embedding(entry: Entry) -> list[float]:
    """Empty if the entry is not an embedding."""
    try:
        data = b64decode(entry.value)
        return list(struct.unpack(f"<{len(data) // 4}f", data))
    except (ValueError, struct.error):
        return []


def adjust(editor: Editor, group: tuple[str, ...], changes: dict[str, float]) -> None:
    for name, delta in changes.items():
        editor.increment((*group, name), delta, -1.0, 1.0)


def section(document: Document, *path: str) -> object:
    return Renderer({}).value(document.field(path), path) or {}


def add_message(editor: Editor, message_id: str, new: NewMessage, config: PersonasConfig, now: float) -> None:
    """A reply is written after its cause on the same replica, so causal delivery keeps that order everywhere."""
    if new.reply_to is not None and not editor.document.find_event(MESSAGES, new.reply_to):
        raise EditError("unknown_cause", f"reply_to: message {new.reply_to} is not in this conversation, or has not arrived here yet")
    message = {"id": message_id, "author": new.author, "content": new.content, "reply_to": new.reply_to, "time": now}
    if stored := editor.document.find_event(MESSAGES, message_id):
        _edit_message(editor, min(stored, key=Entry.order), new)
    else:
        editor.append(MESSAGES, message, message_id)
        editor.trim(MESSAGES, config.messages_max)


def _edit_message(editor: Editor, event: Entry, new: NewMessage) -> None:
    old = msgspec.json.decode(event.value)
    if not isinstance(old, dict) or old.get("author") != new.author or new.reply_to not in (None, old.get("reply_to")):
        raise EditError("conflict", f"message {event.key} exists with another author or reply_to; only its content can change")
    if old.get("content") != new.content or new.user not in (None, event.subject):
        editor.replace_event(event, {**old, "content": new.content}, new.user or event.subject)


def history(document: Document, limit: int, before: str = "") -> list[msgspec.Raw]:
    if not before:
        return [msgspec.Raw(event.value) for event in document.latest_events(MESSAGES, limit)]
    if not (found := document.find_event(MESSAGES, before)):
        raise EditError("conflict", f"before: message {before} is not in this conversation")
    end = min(map(Entry.order, found))
    earlier = (event for event in document.field(MESSAGES).events() if event.order() < end)
    return [msgspec.Raw(event.value) for event in reversed(heapq.nlargest(limit, earlier, Entry.order))]
