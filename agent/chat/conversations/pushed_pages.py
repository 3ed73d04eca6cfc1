"""Builds a conversation's next page at the watching agent, from the edits that the owner has pushed."""

from typing import Final

from agent.chat.conversations import conversation_model as conversation
from agent.chat.conversations.changes import Delta
from agent.chat.personas.model import COLLECTION
from agent.core.clocks.session_token import decode_token, encode_token
from agent.core.clocks.vector import descends, merge
from agent.core.crdt.entries import Entry
from agent.documents.interface.changes import Notice
from agent.documents.interface.service import Edit

SESSION_ENTRIES_MAX: Final = 16
"""The owner shortens a longer session token."""


def delta_of(notices: list[Notice], after: dict[str, int]) -> tuple[Delta, dict[str, int]] | None:
    """What has changed after a cursor, and the version of those changes. None if only the owner can tell."""
    version: dict[str, int] = {}
    messages: dict[str, Entry] = {}
    deleted: set[str] = set()
    for notice in notices:
        if notice.edits is None:
            return None
        for edit in notice.edits:
            if not _is_about_messages(edit, after):
                return None
            if edit.sequence <= after[edit.origin]:
                continue
            version[edit.origin] = edit.sequence
            for name in edit.removed_events:
                messages.pop(name, None)
                deleted.add(name)
            for entry in edit.added:
                messages[entry.key] = entry
                deleted.discard(entry.key)
    seen = merge(after, version, *[notice.unchanged_at for notice in notices])
    rendered = [conversation.render([entry]) for entry in sorted(messages.values(), key=Entry.order)]
    return Delta(seen, reset=False, messages=tuple(rendered), deleted=tuple(sorted(deleted))), version


def _is_about_messages(edit: Edit, after: dict[str, int]) -> bool:
    """An origin that the cursor lacks may belong to another partition than the one that was read."""
    return edit.origin in after and all(entry.path == conversation.MESSAGES for entry in edit.added)


def session_after(requested: str, confirmed: str, delta: Delta, version: dict[str, int]) -> str | None:
    """The response's session token. None unless the replica is known to have the requested one, like the `confirmed` one."""
    session = version
    if requested:
        try:
            required = decode_token(COLLECTION, requested)
        except ValueError:
            return None
        beyond_page = {origin: sequence for origin, sequence in required.items() if sequence > delta.seen.get(origin, 0)}
        if beyond_page and not descends(decode_token(COLLECTION, confirmed), beyond_page):
            return None
        session = merge(required, version)
    return encode_token(COLLECTION, session) if len(session) <= SESSION_ENTRIES_MAX else None
