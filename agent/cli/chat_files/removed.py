"""Recognizes the records of an export whose text has been forgotten, replaced or deleted since an earlier import."""

from collections import Counter

from msgspec import UNSET

from agent.cli.chat_files.chat import Record
from agent.roleplay.chat.conversations import forgetting, stored_message
from pilotfish.conversations import Alternative, Message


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
    """A conversation's traces. Each stands for one record, since a user may say the same again later."""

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
