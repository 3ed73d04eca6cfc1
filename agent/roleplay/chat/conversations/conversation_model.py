"""Reads and edits a conversation's document: the event log `messages` and the object `metadata`."""

import re
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec import UNSET, Raw
from msgspec.json import decode, encode
from msgspec.structs import replace

from agent.documents.crdt import plain
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import EditError, Editor, encode_value
from agent.documents.crdt.entries import Entry, Kind
from agent.documents.crdt.owners import Former, former_of
from agent.documents.crdt.partial import PartialDocument, has_duplicates, surplus
from agent.documents.crdt.render import MISSING, value_at
from agent.roleplay.chat.conversations import branches, deleted_branches, deleted_messages, forgetting
from agent.roleplay.chat.conversations.payloads import checked_payload, text_of
from agent.roleplay.chat.conversations.stored_message import LEASE_S, STREAMING, Alternative, StoredMessage, merge_versions
from agent.roleplay.chat.personas.model import (
    METADATA_BYTES_MAX,
    TOLD,
    TOLD_BYTES_MAX,
    ConversationEdit,
    MessageEdit,
    Metadata,
    NewMessage,
    Payload,
)

MESSAGES: Final = ("messages",)
METADATA: Final = ("metadata",)
ALTERNATIVES_MAX: Final = 100
EMPTY_CHAT_TRACES_MAX: Final = 256
LEASE_FIELD: Final = b'"streaming_until":'
_POSITION: Final = re.compile(r"([0-7][0-9a-f]{15})([0-9a-f]{12,})")


def checked_metadata(metadata: Metadata) -> Metadata:
    size = len(encode_value(metadata))
    if size > METADATA_BYTES_MAX and TOLD in metadata:
        size -= min(len(encode({TOLD: metadata[TOLD]})), TOLD_BYTES_MAX)
    if size > METADATA_BYTES_MAX:
        raise EditError("too_large", f"metadata: expected at most {METADATA_BYTES_MAX} bytes of JSON")
    return metadata


def _checked_for_message(metadata: Metadata) -> Metadata:
    checked_metadata(forgetting.without_fingerprints(metadata))
    return metadata


# -- reading


def render(entries: list[Entry]) -> Raw:
    """A message, with a `position` that sorts like the conversation."""
    first = min(entries, key=Entry.order)
    value = first.value if len(entries) == 1 else encode_value(merge_versions(entries))
    if not value.startswith(b'{"'):  # written through the document API in another shape
        return Raw(value)
    if LEASE_FIELD in value and (message := merge_versions(entries)).is_streaming:
        value = encode_value(message.as_of(time.time()))
    origin = first.id[0].encode()
    return Raw(b'%b,"position":"%016x%b"}' % (value[:-1], first.stamp, origin))


def at_position(position: str) -> Entry | None:
    """An event that sorts where `render` placed a message, which may have been deleted since."""
    if not (match := _POSITION.fullmatch(position)):
        return None
    stamp = int(match[1], 16)
    origin = match[2]
    return Entry((origin, 0, 0), Kind.LOG, MESSAGES, "", b"", stamp, 0)


def as_announced(event: Entry) -> Entry:
    """Mark a message that moves to another document as one that webhooks have already sent. An edit removes the mark."""
    return replace(event, since=event.stamp - 1)


def is_announced(entries: list[Entry]) -> bool:
    return all(entry.since < entry.stamp for entry in entries)


def is_news(entries: list[Entry]) -> bool:
    """Whether webhooks should send the message. They wait for the end of a streamed reply."""
    has_lease = any(LEASE_FIELD in entry.value for entry in entries)
    is_streaming = has_lease and merge_versions(entries).as_of(time.time()).is_streaming
    return not is_announced(entries) and not is_streaming


def message_count(document: Document) -> int:
    if isinstance(document, PartialDocument) and MESSAGES in document.hidden:
        return document.event_counts[MESSAGES] - surplus(document, MESSAGES)
    return len(document.field(MESSAGES).slots.get(Kind.LOG, ()))


def metadata(document: Document) -> object:
    value = value_at(document, METADATA, {})
    return {} if value is MISSING else value


def metadata_fields(document: Document) -> Metadata:
    """The metadata as plain values. Empty if the document API has written another shape."""
    fields = decode(encode(metadata(document)))
    return fields if isinstance(fields, dict) else {}


# -- metadata


def describe(editor: Editor, edit: ConversationEdit) -> None:
    """Replace the metadata."""
    former = former_of(editor.document.field(METADATA))
    editor.remove(METADATA)
    editor.set_plain(METADATA, checked_metadata(edit.metadata), former)


def patch_metadata(editor: Editor, edit: ConversationEdit) -> None:
    """Apply a merge patch. It never creates a conversation, so a late write cannot bring a deleted one back."""
    if not editor.document.exists:
        raise EditError("conversation_not_found", "the conversation does not exist, or has not arrived here yet")
    editor.default_subject(former_of(editor.document.field(METADATA)).owner)
    plain.patch(editor, {METADATA[0]: checked_metadata(edit.metadata)}, {})
    checked_metadata(decode(encode(metadata(editor.document))))


# -- messages


def add(
    editor: Editor, persona: str, message_id: str, new: NewMessage, keep: int, now: float, path: branches.Path | None = None
) -> list[str]:
    """Append a message, replace its content, or add an alternative. With `keep`, drop all but that many, and return their IDs.

    A reply is written after its cause on the same replica, so causal delivery keeps that order everywhere.
    `path` leads through the cause, and defaults to the selected one.
    """
    for field, cause in (("reply_to", new.reply_to), ("alternative_to", new.alternative_to)):
        if cause is not None and not editor.document.find_event(MESSAGES, cause):
            raise EditError("unknown_cause", f"{field}: message {cause} is not in this conversation, or has not arrived here yet")
    _merge_duplicates(editor)
    if stored := editor.document.find_event(MESSAGES, new.alternative_to or message_id):
        _add_again(editor, persona, message_id, new, stored, now)
        return []
    given_metadata = UNSET if new.metadata is None else _checked_for_message(new.metadata)
    message = StoredMessage(message_id, new.author, None, new.reply_to, now, given_metadata)
    if path is None:
        path = branches.selected_path(editor.document)
    message = replace(message, branch=_branch_for(editor, new, path, now) or UNSET)
    editor.append(MESSAGES, _written_as(message, new, now), message_id, new.user or "")
    if not keep:
        return []
    dropped = [event.key for event in editor.document.excess_events(MESSAGES, keep)]
    editor.trim(MESSAGES, keep)
    return dropped


def _branch_for(editor: Editor, new: NewMessage, path: branches.Path, now: float) -> str:
    cause = editor.document.find_event(MESSAGES, new.reply_to) if new.reply_to else []
    if new.reply_to_version is None:
        return branches.branch_for_new(path, cause)
    question = merge_versions(cause)
    asked = question.version(new.reply_to_version)
    if asked is None:
        raise EditError("unknown_cause", f"reply_to_version: {new.reply_to_version} has been deleted, or has not arrived here yet")
    if asked.id == question.selected_id:
        return branches.branch_for_new(path, cause)
    first = min(cause, key=Entry.order)
    asked = branches.with_own_branch(first, asked)
    _replace(editor, cause, question, question.with_version(asked), now)
    return branches.continuation_of(first, asked)[-1].branch


def add_unselected(editor: Editor, message_id: str, alternative_id: str, new: NewMessage, now: float) -> None:
    """Add an alternative, and leave the selection as it is."""
    if not (stored := editor.document.find_event(MESSAGES, message_id)):
        raise EditError("unknown_cause", f"alternative_to: message {message_id} is not in this conversation, or has not arrived here yet")
    old = merge_versions(stored)
    if old.author != new.author:
        raise EditError("conflict", f"message {message_id} has another author")
    changed = _saying(_with_alternative(old, alternative_id, now), new.content, new.payload)
    changed = replace(changed, metadata=_checked_for_message(new.metadata or {})).with_selected_updated()
    _replace(editor, stored, old, changed.selecting(old.shown()), now)


def _written_as(message: StoredMessage, new: NewMessage, now: float) -> StoredMessage:
    """The message with the request's text, status and display name."""
    content = new.content
    if new.streaming and content is None:
        content = ""
    message = _saying(message, content, new.payload)
    if new.streaming:
        message = replace(message, status=STREAMING, streaming_until=now + LEASE_S)
    return message if new.author_name is None else replace(message, author_name=new.author_name)


def _saying(message: StoredMessage, content: str | None, payload: Payload | None) -> StoredMessage:
    """The message with this content and payload. New text also ends a stream.

    They and the parts are replaced together, so that text which was edited out does not stay in one of them.
    """
    message = replace(message, status=UNSET, streaming_until=UNSET, parts=UNSET)
    if payload is None:
        return replace(message, content=content, payload=UNSET)
    return replace(message, content=text_of(payload) if content is None else content, payload=checked_payload(payload))


def _add_again(editor: Editor, persona: str, message_id: str, new: NewMessage, stored: list[Entry], now: float) -> None:
    """Replace a stored message's content, or add an alternative to it.

    A message keeps its user. Only one that was the persona's alone can be given to a user later.
    """
    old = merge_versions(stored)
    if old.author != new.author or new.reply_to not in (None, old.reply_to):
        raise EditError("conflict", f"message {stored[0].key} exists with another author or reply_to; only its content can change")
    if new.streaming and (new.alternative_to is None or old.version(message_id) is not None):
        raise EditError("conflict", f"{message_id} exists; stream into a new message or a new alternative")
    changed = _with_alternative(old, message_id, now) if new.alternative_to else _reinstated(old, now)
    changed = _written_as(changed, new, now).with_selected_updated()
    if new.streaming and (regenerated := changed.version(message_id)) is not None:
        changed = changed.with_version(replace(regenerated, replaces=old.selected_id))
    subject = min(stored, key=Entry.order).subject
    has_user = subject not in ("", persona)
    is_question = has_user and subject == old.author
    if new.alternative_to:
        changed = branches.follow_selection(editor, stored, old, changed, starts=new.branch, awaits_answer=is_question)
    if new.metadata is not None:
        changed = _with_metadata(changed, new.metadata)
    _replace(editor, stored, old, changed, now, None if has_user else new.user)


def _with_alternative(message: StoredMessage, alternative_id: str, now: float) -> StoredMessage:
    alternatives = message.versions()
    if all(one.id != alternative_id for one in alternatives):
        if len(alternatives) >= ALTERNATIVES_MAX:
            raise EditError("too_large", f"a message has at most {ALTERNATIVES_MAX} alternatives")
        alternatives = sorted([*alternatives, Alternative(alternative_id, time=now)], key=lambda one: one.time)
    return replace(message, alternatives=alternatives, selected=alternative_id, metadata={}, run=UNSET, withdrawn=UNSET)


def _reinstated(message: StoredMessage, now: float) -> StoredMessage:
    """Bring back a withdrawn regeneration as a copy of the selected version, for an edit that may be meant for either.

    A backend that writes a notice into its failed regeneration would otherwise overwrite the earlier reply. The copy takes over the
    later messages, so that the history reads as after an edit in place.
    """
    earlier = message.version(message.selected_id)
    if message.withdrawn is UNSET or earlier is None:
        return message
    copy = replace(earlier, id=message.withdrawn, time=now)
    changed = _with_alternative(message, copy.id, now).with_version(copy)
    return changed.with_version(replace(earlier, continuation=UNSET))


def edit(editor: Editor, message_id: str, change: MessageEdit, now: float) -> None:
    if not (stored := editor.document.find_event(MESSAGES, message_id)):
        raise EditError("message_not_found", f"message {message_id} is not in this conversation, or has not arrived here yet")
    changed = old = merge_versions(stored)
    if old.withdrawn is not UNSET and _may_mean_withdrawn(old, change):
        changed = _reinstated(old, now)
    elif change.selected is not UNSET and change.selected != old.selected_id:
        chosen = old.version(change.selected)
        if chosen is None:
            raise EditError("message_not_found", f"selected: message {message_id} has no alternative {change.selected}")
        changed = branches.follow_selection(editor, stored, old, old.selecting(chosen), starts=change.branch)
    if change.selected is not UNSET:
        changed = replace(changed, withdrawn=UNSET)
    content = None if change.content is UNSET else change.content
    payload = None if change.payload is UNSET else change.payload
    if content is not None or payload is not None:
        changed = _saying(changed, content, payload)
    if change.metadata is not UNSET:
        changed = _with_metadata(changed, change.metadata)
    _replace(editor, stored, old, changed, now)


def _with_metadata(message: StoredMessage, metadata: Metadata) -> StoredMessage:
    return replace(message, metadata=forgetting.with_traces(_checked_for_message(metadata), message))


def _may_mean_withdrawn(message: StoredMessage, change: MessageEdit) -> bool:
    """An edit that names no version counts only if it would remove something from the selected one."""
    if change.selected is not UNSET:
        return change.selected == message.withdrawn
    drops_metadata = change.metadata is not UNSET and not message.shown().metadata.items() <= change.metadata.items()
    return change.content is not UNSET or change.payload is not UNSET or drops_metadata


def _replace(editor: Editor, stored: list[Entry], old: StoredMessage, changed: StoredMessage, now: float, user: str | None = None) -> None:
    first = min(stored, key=Entry.order)
    if changed != old or user not in (None, first.subject):
        edited = replace(changed.with_selected_updated(), edited_at=now)
        editor.replace_event(first, edited, user or first.subject)


def delete(editor: Editor, message_id: str) -> None:
    """The messages that follow the selected version stay. Those of the other versions could never be shown again."""
    if stored := editor.document.find_event(MESSAGES, message_id):
        message = merge_versions(stored)
        hidden = [one for one in message.versions() if one.id != message.selected_id]
        deleted_branches.record(editor, min(stored, key=Entry.order), hidden, kept=[])
        remove(editor, message_id)


def delete_for_good(
    editor: Editor,
    message_id: str,
    now: float,
    streamed: str = "",
    last_shown: Sequence[str] = (),
    *,
    is_imported: bool = False,
) -> None:
    """Delete a message and the title made from it, so that a resent transcript restores neither.

    `streamed` is the text of a live reply, which is ahead of its last checkpoint.
    `last_shown` has the IDs of the selected branch's last two messages. One of them gets the
    traces, because the log may end with a branch that is deleted together with this message.
    """
    stored = editor.document.find_event(MESSAGES, message_id)
    latest = [event.key for event in editor.document.latest_events(MESSAGES, 2)]
    others = [key for key in (*latest, *last_shown) if key != message_id]
    delete(editor, message_id)
    if not stored:
        return
    deleted = merge_versions(stored)
    if streamed:
        deleted = deleted.with_version(replace(deleted.shown(), content=streamed))
    last = merge_versions(editor.document.find_event(MESSAGES, others[-1])) if others else StoredMessage()
    if (noted := forgetting.after_deleting(deleted, last, is_imported=is_imported and bool(others))) is None:
        return
    if forgetting.is_title_of(deleted, metadata_fields(editor.document).get("title")):
        patch_metadata(editor, ConversationEdit({"title": None}))
    with suppress(EditError):  # the deletion holds even if the metadata is full
        if others:
            edit(editor, last.id, MessageEdit(metadata=noted), now)
        else:
            _keep_traces(editor, forgetting.read(noted, forgetting.DELETED), stored[0].subject)


def _keep_traces(editor: Editor, traces: list[forgetting.Trace], user: str) -> None:
    """Keep the latest traces in the metadata of a conversation that has no message left to hold them."""
    editor.default_subject(user)
    editor.remove((*METADATA, forgetting.DELETED))
    editor.set_plain((*METADATA, forgetting.DELETED), traces[-EMPTY_CHAT_TRACES_MAX:], Former())


def kept_traces(document: Document) -> list[forgetting.Trace]:
    """Return the traces from when the conversation last lost all its messages."""
    return forgetting.read(metadata_fields(document), forgetting.DELETED)


def remove(editor: Editor, message_id: str) -> None:
    """An unfinished reply leaves a tombstone, since its writer may still be storing it in another region."""
    stored = editor.document.find_event(MESSAGES, message_id)
    versions = merge_versions(stored).versions() if stored else []
    deleted_messages.record(editor, versions)
    if any(one.is_unfinished for one in versions):
        editor.delete_event(MESSAGES, message_id)
    else:
        editor.drop(stored)


def delete_alternative(
    editor: Editor, message_id: str, alternative_id: str, now: float, successor: str = "", *, is_imported: bool = False
) -> None:
    """Delete a version and its branch. If it was selected, the previous one takes its place, or else the next.

    With `successor`, the version is a failed regeneration that is withdrawn in favour of that one.
    """
    if not (stored := editor.document.find_event(MESSAGES, message_id)):
        return
    changed = old = merge_versions(stored)
    ids = [one.id for one in old.versions()]
    if alternative_id == old.withdrawn:
        _replace(editor, stored, old, replace(old, withdrawn=UNSET), now)
    if alternative_id not in ids:
        return
    if len(ids) == 1:
        raise EditError("conflict", f"{alternative_id} is the only alternative of message {message_id}; delete the message instead")
    index = ids.index(alternative_id)
    if old.selected == alternative_id:
        neighbour = old.versions()[index - 1 if index else 1]
        changed = old.selecting(old.version(successor) or neighbour)
        changed = branches.follow_selection(editor, stored, old, changed, starts=bool(old.branching))
        changed = replace(changed, withdrawn=alternative_id if successor else UNSET)
    kept = list(changed.versions())
    deleted = kept.pop(index)
    deleted_branches.record(editor, min(stored, key=Entry.order), [deleted], kept)
    deleted_messages.record(editor, [deleted])
    changed = replace(changed, alternatives=kept)
    traces = forgetting.read(deleted.metadata, forgetting.DELETED)
    if is_imported:  # unlike a transcript, an export has every version
        traces += forgetting.left_by_all_texts(deleted)
    if traces:
        changed = replace(changed, metadata=forgetting.with_deleted(changed.metadata or {}, traces)).with_selected_updated()
    if deleted.is_unfinished:
        discarded = [*(old.discarded or ()), deleted.time]
        changed = replace(changed, discarded=discarded[-ALTERNATIVES_MAX:])
    _replace(editor, stored, old, changed, now)


def delete_alternative_or_message(
    editor: Editor,
    message_id: str,
    alternative_id: str,
    now: float,
    streamed: str = "",
    last_shown: Sequence[str] = (),
    *,
    is_imported: bool = False,
) -> None:
    """Delete a version, or the whole message if it has no other."""
    stored = editor.document.find_event(MESSAGES, message_id)
    versions = merge_versions(stored).versions() if stored else []
    if [one.id for one in versions] == [alternative_id]:
        delete_for_good(editor, message_id, now, streamed, last_shown, is_imported=is_imported)
    else:
        delete_alternative(editor, message_id, alternative_id, now, is_imported=is_imported)


def _merge_duplicates(editor: Editor) -> None:
    """Every load of a conversation includes its messages' concurrent versions. Replicas that merge them at once write the same value."""
    if not has_duplicates(editor.document):
        return
    slots = editor.document.field(MESSAGES).slots.get(Kind.LOG, {})
    duplicates = [sorted(slot.values(), key=Entry.order) for slot in slots.values() if len(slot) > 1]
    for entries in duplicates:
        first, *others = entries
        merged = merge_versions(entries)
        if encode_value(merged) == first.value:
            editor.drop(others)
        else:
            editor.replace_event(first, merged, first.subject)
