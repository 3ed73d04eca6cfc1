"""Stores an exported chat in a conversation that may hold an earlier export of it, and messages written since.

SillyTavern's messages have no IDs, so the two are compared by their texts, from the start. Where they differ, the export's message becomes
an alternative and starts a branch. The conversation then reads like the export, and nothing that it held is lost.
Text that has been removed from the conversation since is left out.
"""

import re
from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import chain, count
from typing import Final

from msgspec import UNSET

from agent.cli.chat_files.chat import Chat, Record
from agent.roleplay.chat.conversations import forgetting, stored_message
from pilotfish.conversations import Alternative, Message
from pilotfish.sync_documents import Persona

PAGE: Final = 200
_SILLYTAVERN_ID: Final = re.compile(r"m\d+(~\d+)?")
_REMOVED_VERSION: Final = (
    "it has a version that was deleted here, so the rest is left out; to replace the chat, delete it and import with --restore"
)


def _former_texts(version: Alternative | Message) -> list[forgetting.Trace]:
    return forgetting.read(version.metadata, forgetting.FORGOTTEN) + forgetting.read(version.metadata, forgetting.EDITED)


def _fingerprint(record: Record) -> int | None:
    version = stored_message.Alternative(record["id"], record["content"], payload=record.get("payload", UNSET))
    return next((trace[0] for trace in forgetting.left_by(version)), None)


def once_held(version: Alternative | Message, record: Record) -> bool:
    """Tell whether the version had the record's text before that was forgotten or replaced."""
    if record.get("payload", {}).get("id") == version.id:  # ChatGPT's IDs are the same in every export
        return version.payload is None
    return forgetting.is_copy(record["content"], _former_texts(version))


class RemovedTexts:
    """Recognizes the records of an export whose text has been forgotten, replaced or deleted since an earlier import.

    A conversation's traces. Each stands for one record, since a user may say the same again later.
    """

    def __init__(self) -> None:
        self._fingerprints: Counter[int | None] = Counter()

    def add(self, version: Alternative | Message) -> None:
        traces = _former_texts(version) + forgetting.read(version.metadata, forgetting.DELETED)
        self._fingerprints.update(trace[0] for trace in traces)

    def take(self, record: Record) -> bool:
        """Tell whether the record's text was removed, and use up its trace."""
        if not self._fingerprints:
            return False
        fingerprint = _fingerprint(record)
        self._fingerprints[fingerprint] -= 1
        return self._fingerprints[fingerprint] >= 0


class MergeError(Exception):
    """The conversation cannot be made to read like the export."""


class DeletedChatError(Exception):
    """The conversation has been deleted or emptied since an earlier import."""


def _versions(message: Message) -> list[Alternative | Message]:
    """The selected one comes first."""
    versions: list[Alternative | Message] = [*message.alternatives] or [message]
    return sorted(versions, key=lambda version: version.id != message.version)


def _is_same(version: Alternative | Message, record: Record) -> bool:
    """ChatGPT's payloads have IDs, which tell its messages without text apart."""
    stored_id = (version.payload or {}).get("id")
    return (version.content, stored_id) == (record["content"], record.get("payload", {}).get("id"))


def _find_match(versions: list[Alternative | Message], record: Record) -> Alternative | Message | None:
    same = (version for version in versions if _is_same(version, record))
    changed = (version for version in versions if once_held(version, record))
    return next(chain(same, changed), None)


def _was_imported(message: Message) -> bool:
    return bool(_SILLYTAVERN_ID.fullmatch(message.id)) or "author" in (message.payload or {})


class ChatMerger:
    """Replays the export's records in order. Each message in them follows the version that was selected last."""

    def __init__(self, persona: Persona, conversation: str, user: str, chat: Chat) -> None:
        self._persona = persona
        self._conversation = conversation
        self._user = user
        self._chat = chat
        self._imported = 0
        self._pending: list[Record] = []
        self._taken_ids: set[str] = set()
        self._message_ids: dict[str, str] = {}
        """From the export's to the conversation's."""
        self._stored: dict[str, Message] = {}
        self._unmatched: dict[str, list[Alternative | Message]] = {}
        self._selected: dict[str, str] = {}
        self._removed = RemovedTexts()
        self._left_out: set[str] = set()
        """The export's IDs of removed messages."""
        self._following = self._read()
        """The stored messages after the record that was replayed last."""

    def run(self, *, restore: bool = False) -> int:
        """Returns how many messages and alternatives were new. Raises MergeError, DeletedChatError or SidecarError."""
        for message in self._read(all_branches=True):
            self._taken_ids.add(message.id)
            self._taken_ids.update(version.id for version in message.alternatives)
            for version in _versions(message):
                self._removed.add(version)
        if not self._taken_ids:
            return self._import_whole(restore=restore)
        for record in self._chat.messages:
            self._replay(record)
        surplus = next(self._following, None)
        self._flush()
        if surplus is not None and _was_imported(surplus):
            raise MergeError(f"an earlier import has later messages that this export lacks, from {surplus.content[:40]!r} on; they stay")
        return self._imported

    def _import_whole(self, *, restore: bool) -> int:
        """Fill an empty conversation. The agent leaves out the first message only if it has been deleted."""
        store = partial(self._persona.import_messages, self._conversation, user=self._user, metadata=self._chat.metadata, restore=restore)
        first, others = self._chat.messages[:1], self._chat.messages[1:]
        if store(first) < len(first):
            raise DeletedChatError
        return len(first) + store(others)

    def _read(self, after: str = "", *, all_branches: bool = False) -> Iterator[Message]:
        while True:
            page = self._persona.history(self._conversation, PAGE, after=after, oldest=not after, all_branches=all_branches)
            yield from page
            if len(page) < PAGE:
                return
            after = page[-1].position

    def _replay(self, record: Record) -> None:
        if "alternative_to" in record:
            if record["alternative_to"] not in self._left_out:
                self._replay_version(self._message_ids[record["alternative_to"]], record)
            return
        stored = next(self._following, None)
        upcoming = [] if stored is None else [stored]
        is_stored = any(one.author == record["author"] and _find_match(_versions(one), record) for one in upcoming)
        if not is_stored and self._removed.take(record):
            self._leave_out(record)
            self._following = chain(upcoming, self._following)
            return
        if stored is None:
            self._message_ids[record["id"]] = self._add(record)
            return
        if stored.author != record["author"]:
            found = f"{record['content'][:40]!r} stands where the stored chat has another author's message"
            raise MergeError(f"{found}, so the rest is left out; to replace the chat, delete it and import with --restore")
        self._message_ids[record["id"]] = stored.id
        self._stored[stored.id] = stored
        self._unmatched[stored.id] = _versions(stored)
        self._selected[stored.id] = stored.version
        self._replay_version(stored.id, record)

    def _leave_out(self, record: Record) -> None:
        """Skip a removed message with its swipes. The branches of a deleted version leave no traces, so they cannot be skipped."""
        for other in self._chat.messages:
            if other.get("alternative_to") == record["id"] and (other.get("branch") or not self._removed.take(other)):
                raise MergeError(_REMOVED_VERSION)
        self._left_out.add(record["id"])

    def _replay_version(self, message_id: str, record: Record) -> None:
        record = record | {"alternative_to": message_id}
        known = self._take_match(message_id, record)
        if known is None and self._removed.take(record):
            if record.get("branch"):
                raise MergeError(_REMOVED_VERSION)
        elif not record.get("selected", True):
            if known is None:
                self._add(record)
        elif known is None:
            self._selected[message_id] = self._add(record | {"branch": True})
            self._following = iter(())
        elif known != self._selected[message_id]:
            self._flush()
            self._persona.edit_message(self._conversation, message_id, selected=known, branch=True)
            self._selected[message_id] = known
            self._following = self._read(self._stored[message_id].position)

    def _take_match(self, message_id: str, record: Record) -> str | None:
        """The ID of the stored version that equals the record. Each matches once, since two swipes may have the same text."""
        unmatched = self._unmatched.get(message_id, [])
        version = _find_match(unmatched, record)
        if version is None:
            return None
        unmatched.remove(version)
        if not _is_same(version, record):
            self._removed.take(record)
        return version.id

    def _add(self, record: Record) -> str:
        """Queue the record under an ID that is free, and return that."""
        free_id: str = record["id"]
        suffixes = count(2)
        while free_id in self._taken_ids:
            free_id = f"{record['id']}~{next(suffixes)}"
        self._taken_ids.add(free_id)
        self._pending.append(record | {"id": free_id})
        return free_id

    def _flush(self) -> None:
        self._imported += self._persona.import_messages(self._conversation, self._pending, user=self._user, metadata=self._chat.metadata)
        self._pending = []
