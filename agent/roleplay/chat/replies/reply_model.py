"""What a streamed reply has produced, and how checkpoints, its end and a continuation change the stored message."""

from collections.abc import Callable
from typing import Final

from msgspec import UNSET
from msgspec.json import encode
from msgspec.structs import replace

from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.entries import Entry
from agent.roleplay.chat.conversations import branches, deleted_branches, forgetting
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.stored_message import (
    INTERRUPTED,
    LEASE_S,
    STOPPED,
    STREAMING,
    Alternative,
    StoredMessage,
    merge_versions,
)
from agent.roleplay.chat.personas.model import TOLD, Part, ReplyTokens
from pilotfish.parts import joined, last_pieces, length_of

PARTS_BYTES_MAX: Final = 2 * 1024 * 1024
Change = Callable[[Alternative], Alternative]


class Output:
    """Text and parts. Both only grow, so of two copies of one run, the shorter is a prefix of the longer."""

    def __init__(self, text: str, parts: list[Part]) -> None:
        self.text = text
        self.parts: list[Part] = []
        self.parts_length = 0
        self._parts_bytes = 0
        self.extend_parts(0, parts)

    @classmethod
    def of(cls, version: Alternative) -> Output:
        return cls(str(version.content), version.parts or [])

    @property
    def lengths(self) -> tuple[int, int]:
        return len(self.text), self.parts_length

    def extend_text(self, offset: int, text: str) -> None:
        """Add what is new, unless something before it is missing."""
        if offset <= len(self.text):
            self.text += text[len(self.text) - offset :]

    def extend_parts(self, offset: int, pieces: list[Part]) -> None:
        if pieces and offset <= self.parts_length and (new := self._new_pieces(offset, pieces)):
            self.parts = joined(self.parts, new)  # a new list, since the storage thread may be reading the old one
            self.parts_length += length_of(new)
            self._parts_bytes += _size_of(new)

    def has_room(self, offset: int, pieces: list[Part]) -> bool:
        return not pieces or self._parts_bytes + _size_of(self._new_pieces(offset, pieces)) <= PARTS_BYTES_MAX

    def pieces_after(self, offset: int) -> list[Part]:
        return last_pieces(self.parts, self.parts_length - offset)

    def _new_pieces(self, offset: int, pieces: list[Part]) -> list[Part]:
        new = last_pieces(pieces, offset + length_of(pieces) - self.parts_length)
        return [{"at": len(self.text), **piece} if "type" in piece else piece for piece in new]


def _size_of(pieces: list[Part]) -> int:
    return sum(len(encode(piece if "type" in piece else piece["text"])) for piece in pieces)


def _with_output(version: Alternative, output: Output) -> Alternative:
    """A stopped reply keeps the text that its readers saw, but takes further parts: a tool may have been running."""
    text = str(version.content)
    if version.status != STOPPED:
        text = max(text, output.text, key=len)
    return replace(version, content=text, parts=max(version.parts or [], output.parts, key=length_of) or UNSET)


def _closed(version: Alternative) -> Alternative:
    length = len(version.content)
    parts = [{**part, "at": min(part.get("at", length), length)} for part in version.parts or ()]
    return replace(version, parts=parts or UNSET, streaming_until=UNSET, replaces=UNSET)


def checkpoint(version: Alternative, output: Output, now: float, *, is_silent: bool) -> Alternative:
    is_behind = len(str(version.content)) > len(output.text) or length_of(version.parts or ()) > output.parts_length
    if version.status != STREAMING or is_behind:  # the writer uses another replica now
        return version
    version = _with_output(version, output)
    if is_silent:
        return _closed(replace(version, status=INTERRUPTED))
    return replace(version, streaming_until=now + LEASE_S)


def stopped(version: Alternative, output: Output) -> Alternative:
    return _closed(replace(_with_output(version, output), status=STOPPED)) if version.status == STREAMING else version


def ended(version: Alternative, output: Output, last: ReplyTokens) -> Alternative:
    """The reply with its writer's last request. That also completes one that was interrupted only because the writer was cut off."""
    version = _with_output(version, output)
    if version.status != STOPPED:
        version = replace(version, status=UNSET if last.end == "complete" else INTERRUPTED)
    if last.metadata is not None:
        told = {TOLD: version.metadata[TOLD]} if TOLD in version.metadata else {}
        version = replace(version, metadata=told | forgetting.with_traces(last.metadata, version))
    if last.payload is not None:
        version = replace(version, payload=last.payload)
    return _closed(version)


def update(editor: Editor, message_id: str, written: Alternative, change: Change, now: float) -> None:
    """Change the `written` version, unless it is complete, gone, or has another writer. That does not count as an edit."""
    if not (stored := editor.document.find_event(MESSAGES, message_id)):
        return
    message = merge_versions(stored)
    version = message.version(written.id)
    if version is None or not version.is_unfinished or (version.time, version.run) != (written.time, written.run):
        return
    changed = change(version)
    has_failed_at_once = changed.status == INTERRUPTED and not (changed.content or changed.parts or changed.payload)
    if has_failed_at_once and version.replaces and _can_withdraw(editor, stored, message, version):
        earlier = deleted_branches.pending(editor.document)
        conversation.delete_alternative(editor, message_id, version.id, now, successor=version.replaces)
        editor.drop([marker for marker in deleted_branches.pending(editor.document) if marker not in earlier])  # its branch is empty
    elif changed != version:
        _store(editor, stored, message.with_version(changed))


def _can_withdraw(editor: Editor, stored: list[Entry], message: StoredMessage, version: Alternative) -> bool:
    """Whether deleting a version takes no message with it."""
    if len(message.versions()) == 1:
        return False
    if not (message.branching or branches.has_branches(message)):
        return True
    latest = merge_versions(editor.document.latest_events(MESSAGES, 1))
    return latest.time < version.time and branches.is_on(branches.selected_path(editor.document), stored)


def reopen(editor: Editor, message_id: str, now: float) -> None:
    """Start another run of the selected version."""
    if not (stored := editor.document.find_event(MESSAGES, message_id)):
        raise EditError("message_not_found", f"message {message_id} is not in this conversation, or has not arrived here yet")
    message = merge_versions(stored).as_of(now)
    if message.status == STREAMING:
        raise EditError("conflict", f"message {message_id} is still being written; stop it first")
    reopened = replace(message, status=STREAMING, streaming_until=now + LEASE_S, run=message.shown().run_number + 1, edited_at=now)
    _store(editor, stored, reopened.with_selected_updated())


def _store(editor: Editor, stored: list[Entry], message: StoredMessage) -> None:
    first = min(stored, key=Entry.order)
    editor.replace_event(first, message, first.subject)
