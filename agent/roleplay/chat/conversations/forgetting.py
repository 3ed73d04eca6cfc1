"""Recognizes a forgotten or deleted message when a client resends it, without keeping its text.

A *trace* is the text's fingerprint, followed by checksums of its first longer sentences.
In a message without text, a checksum of its attachments or tool calls stands for the text.
A forgotten message stays in its place with no content, and has its traces in its metadata.
A deleted one leaves them with the last message of the selected branch.
An edited one has the traces of the texts that a backend has replaced.
"""

import re
from collections.abc import Collection
from typing import Final
from zlib import crc32

from msgspec import ValidationError, convert

from agent.roleplay.chat.conversations import quoting
from agent.roleplay.chat.conversations.payloads import checksum_as_text, text_of
from agent.roleplay.chat.conversations.stored_message import Alternative, StoredMessage
from agent.roleplay.chat.personas.model import MessageEdit, Metadata, Payload
from agent.roleplay.chat.scoring.fingerprints import fingerprint, without_reasoning

FORGOTTEN: Final = "forgotten"
DELETED: Final = "deleted_traces"
DELETED_TEXT: Final = "deleted_text"
"""The payload key of a message that its client has dropped. It holds the hidden text."""
EDITED: Final = "edited_traces"
SENTENCES_MAX: Final = 12
SENTENCE_BYTES_MIN: Final = 12
TITLE_LENGTH: Final = 60
TRACES_MAX: Final = 32
"""Of earlier deleted messages, only the fingerprints stay, which recognize unchanged copies."""
DELETED_MAX: Final = 10_000
_SENTENCE_END: Final = re.compile(r"[\n.!?:…。！？：]+")
_NOT_LETTERS: Final = re.compile(r"[\W_]+")
Trace = list[int]


def sentence_keys(text: str) -> list[int]:
    sentences = _SENTENCE_END.split(without_reasoning(text))
    letters = (_NOT_LETTERS.sub("", one).casefold().encode() for one in sentences)
    return [crc32(one) for one in letters if len(one) >= SENTENCE_BYTES_MIN]


def trace_of(text: str) -> Trace:
    return [fingerprint(text), *sentence_keys(text)[:SENTENCES_MAX]]


def read(metadata: Metadata, key: str) -> list[Trace]:
    """Return the traces under this key. An application's own value there counts as none."""
    try:
        return list(filter(None, convert(metadata[key], list[Trace]))) if key in metadata else []
    except ValidationError:
        return []


def hidden_text(payload: Payload) -> str:
    """Return the text of a message whose content has been emptied."""
    return str(payload.get(DELETED_TEXT) or text_of(payload))


def left_by(version: Alternative) -> list[Trace]:
    """Return the traces that stay when this version's text is removed."""
    content = version.content if isinstance(version.content, str) else ""
    text = quoting.speech_of(content, version.metadata) or content or hidden_text(version.payload or {})
    text = text or checksum_as_text(version.payload or {})
    return [trace_of(text)] if text else read(version.metadata, FORGOTTEN)


def left_by_all_texts(version: Alternative) -> list[Trace]:
    """Like `left_by`, with the traces of the version's texts before a backend edited it."""
    return read(version.metadata, EDITED) + left_by(version)


def held_by(message: StoredMessage, key: str) -> list[Trace]:
    return [trace for one in message.versions() for trace in read(one.metadata, key)]


def erasing_edits(message: StoredMessage) -> list[MessageEdit]:
    """Return the edits that replace each version's text with its trace.

    Only the selected version can be edited, so each is selected in turn, and the current one last.
    """
    versions = sorted(message.versions(), key=lambda one: one.id == message.selected_id)
    edits = []
    for one in versions:
        metadata = {**quoting.marked(one.metadata, "", ""), FORGOTTEN: left_by_all_texts(one)}
        edits.append(MessageEdit("", metadata, selected=one.id))
    return edits


def is_copy(text: str, traces: list[Trace], *, exactly: bool = False, common: Collection[int] = ()) -> bool:
    """Tell whether the text is a removed one, which the client may have trimmed or continued.

    `common` has the keys of sentences that other messages have too, and which thus prove nothing.
    """
    if not traces:
        return False
    if fingerprint(text) in (trace[0] for trace in traces):
        return True
    if exactly:
        return False
    keys = [key for key in sentence_keys(text) if key not in common]
    for trace in traces:
        removed = [key for key in trace[1:] if key not in common]
        is_start = bool(keys) and keys == removed[: len(keys)]
        if is_start or 2 * len(set(keys).intersection(removed)) > len(set(removed)):
            return True
    return False


def split_after_copy(text: str, traces: list[Trace]) -> list[str]:
    """Return the removed message that a text starts with, and the further paragraphs, or nothing.

    A message without a longer sentence does not count, since people repeat those.
    """
    paragraphs = text.rstrip().split("\n\n", SENTENCES_MAX)
    for end in range(1, len(paragraphs)):
        start = "\n\n".join(paragraphs[:end])
        if is_copy(start, traces, exactly=True) and sentence_keys(start):
            return [start, "\n\n".join(paragraphs[end:])]
    return []


def fingerprint_of(message: StoredMessage) -> int:
    """Return the fingerprint by which a resent copy finds its chat, even if the text is gone."""
    if isinstance(message.content, str) and message.content:
        return fingerprint(message.content)
    shown = message.shown()
    if text := hidden_text(shown.payload or {}):
        return fingerprint(text)
    return next((trace[0] for trace in read(shown.metadata, FORGOTTEN)), fingerprint(""))


def with_traces(metadata: Metadata, message: StoredMessage | Alternative) -> Metadata:
    """Add a message's traces to the metadata that is about to replace its own."""
    is_empty = not (message.content or message.payload)
    keys = (DELETED, EDITED, FORGOTTEN) if is_empty else (DELETED, EDITED)
    kept = {key: traces for key in keys if (traces := read(message.metadata or {}, key))}
    return kept | metadata


def shows_resending_client(message: StoredMessage) -> bool:
    """Tell whether the message is evidence that a chat client resends its chat."""
    return not {"generated_by", DELETED}.isdisjoint(message.metadata or {})


def after_editing(replaced: Alternative, edited: Alternative) -> Metadata | None:
    """Return the edited version's new metadata, or None if the edit has replaced no text or has left its own traces."""
    current = left_by(edited)
    if left_by(replaced) == current or FORGOTTEN in edited.metadata:
        return None
    traces = [trace for trace in read(replaced.metadata, EDITED) + left_by(replaced) if trace not in current]
    original, later = traces[:1], traces[1:]
    return {**edited.metadata, EDITED: original + later[-TRACES_MAX:]} if traces else None


def after_deleting(deleted: StoredMessage, last: StoredMessage, *, is_imported: bool = False) -> Metadata | None:
    """Return the last message's new metadata, or None if no client resends this chat."""
    metadata = last.metadata or {}
    if not (is_imported or shows_resending_client(last) or shows_resending_client(deleted)):
        return None
    traces = held_by(deleted, DELETED) + [trace for one in deleted.versions() for trace in left_by_all_texts(one)]
    return with_deleted(metadata, traces) if traces else None


def with_deleted(metadata: Metadata, traces: list[Trace]) -> Metadata:
    """Add the traces of deleted messages."""
    held = (read(metadata, DELETED) + traces)[-DELETED_MAX:]
    earlier = [trace[:1] for trace in held[:-TRACES_MAX]]
    return {**metadata, DELETED: earlier + held[-TRACES_MAX:]}


def without_fingerprints(metadata: Metadata) -> Metadata:
    """Return the part of a message's metadata that counts against its size limit."""
    held = read(metadata, DELETED)
    earlier = held[:-TRACES_MAX]
    if not earlier or len(held) > DELETED_MAX or any(len(trace) > 1 or trace[0].bit_length() > 32 for trace in earlier):
        return metadata
    return {**metadata, DELETED: metadata[DELETED][len(earlier) :]}


def title_from(text: str) -> str:
    return " ".join(text[:TITLE_LENGTH].split())


def is_title_of(message: StoredMessage, title: object) -> bool:
    """Tell whether a turn has named its chat after this message, which may have been edited since."""
    texts = []
    for one in message.versions():
        content = one.content if isinstance(one.content, str) else ""
        texts += [content, quoting.speech_of(content, one.metadata), text_of(one.payload or {})]
    return any(title_from(text) == title for text in texts if text)
