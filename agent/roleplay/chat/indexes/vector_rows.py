"""The index rows that hold vectors. All calls block.

A row belongs to its document, so whatever removes all of that document's terms removes it. That covers every change to a memory. A
conversation has a row for each message, which goes in the transaction that removes the message, and one for its `Progress`.
"""

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from typing import Final

import msgspec
from msgspec import Struct

from agent.documents.crdt.entries import EntryId
from agent.documents.interface import terms
from agent.documents.interface.jobs import Replica
from agent.documents.interface.scans import Row
from agent.documents.interface.terms import Rows, Term, name_hash
from agent.documents.keys import DocumentKey
from agent.documents.search.meaning import Model
from agent.documents.stored_names import IndexName
from agent.roleplay.chat.indexes.memory_model import user_key

PAGE_ROWS: Final = 1024
_PROGRESS: Final = b""


class Progress(Struct, frozen=True, array_like=True):
    """How far a conversation has been embedded. An origin's entries arrive in order, and an edit makes a new one."""

    tag: int = 0
    last_entries: list[EntryId] = []
    """One for each origin, in order."""

    def after(self, entry_ids: Iterable[EntryId]) -> Progress:
        by_origin = {entry_id[0]: entry_id for entry_id in sorted([*self.last_entries, *entry_ids])}
        return Progress(self.tag, list(by_origin.values()))


_decode_progress = msgspec.msgpack.Decoder(Progress).decode


def model_tag(data: bytes) -> int:
    return int.from_bytes(data[:4], "little")


def is_of(model: Model, data: bytes) -> bool:
    return model_tag(data) == model.tag


# -- conversations


def messages_name(key: DocumentKey) -> int:
    return name_hash(IndexName.MESSAGE_EMBEDDINGS, key.id)


def _message_key(message_id: str) -> bytes:
    return blake2b(message_id.encode(), digest_size=8).digest()


def read_progress(rows: Rows, keys: list[DocumentKey]) -> list[Progress]:
    names = list(map(messages_name, keys))
    stored = {name: _decode_progress(data) for name, _, data in terms.read(rows, names, [_PROGRESS])}
    return [stored.get(name, Progress()) for name in names]


def store_messages(replica: Replica, key: DocumentKey, progress: Progress, records: dict[str, bytes]) -> None:
    """`records` are by message ID. Empty ones only remove the former."""
    name = messages_name(key)
    added = [Term(name, _message_key(message_id), data) for message_id, data in records.items() if data]
    terms.remove(replica, key, name, [_PROGRESS, *map(_message_key, records)])
    terms.exchange(replica, key, [], [Term(name, _PROGRESS, msgspec.msgpack.encode(progress)), *added])


def message_page(
    rows: Rows, model: Model, names: list[int], after: tuple[int, bytes] | None
) -> tuple[list[bytes], tuple[int, bytes] | None]:
    """Some records of the conversations with these ascending `messages_name`s, and where the next call continues, if anywhere."""
    page, following = terms.page_of_names(rows, names, after, PAGE_ROWS)
    return [data for _, _, data in page if is_of(model, data)], following


def drop_messages(replica: Replica, key: DocumentKey, message_ids: list[str] | None) -> None:
    """None drops all, and the indexer then embeds the remaining messages again."""
    if message_ids is None:
        terms.exchange(replica, key, [messages_name(key)], ())
    else:
        terms.remove(replica, key, messages_name(key), list(map(_message_key, message_ids)))


def drop_some(replica: Replica, key: DocumentKey) -> bool:
    """One step in the removal of a long conversation's rows. Returns whether there were any. The progress goes first."""
    name = messages_name(key)
    row_keys = [row_key for _, row_key, _ in terms.first_of_each(replica, [name], PAGE_ROWS, descending=False)]
    terms.remove(replica, key, name, row_keys)
    return bool(row_keys)


# -- memories


def _memories_name(persona: str) -> int:
    return name_hash(IndexName.MEMORY_EMBEDDINGS, persona)


def has_memory(rows: Rows, model: Model, persona: str, key: DocumentKey) -> bool:
    return any(is_of(model, data) for data in terms.data_of(rows, key, _memories_name(persona)))


def store_memory(replica: Replica, persona: str, key: DocumentKey, user: str | None, records: bytes) -> None:
    term = Term(_memories_name(persona), user_key(user), records)
    terms.remove(replica, key, term.name, [term.key])
    terms.exchange(replica, key, [], [term])
    replica.mark_for_other_owners(key)


def memory_pages(rows: Rows, model: Model, persona: str, user: str) -> Iterator[list[Row]]:
    """Each row has a key, a document's ID and its records. `user` is empty for the lore."""
    for page in terms.pages_with_prefix(rows, _memories_name(persona), user_key(user), PAGE_ROWS):
        yield [row for row in page if is_of(model, row[2])]
