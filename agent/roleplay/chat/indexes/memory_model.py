"""A memory's stored form, its recall score and its index terms."""

import math
import struct
from array import array
from base64 import b64decode, b64encode
from collections.abc import Iterator, Mapping
from hashlib import blake2b
from typing import Any, Final, Literal, NamedTuple
from zlib import crc32

import msgspec
from msgspec import Struct

from agent.documents.crdt.document import Document, Field
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry, Kind
from agent.documents.interface.terms import Term, name_hash
from agent.documents.keys import DocumentKey
from agent.documents.search.words import analyze, terms_of
from agent.documents.stored_names import IndexName
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION as COLLECTION
from agent.roleplay.chat.personas.model import Metadata

Order = Literal["importance", "time"]
PAIR: Final = struct.Struct(">dd")
"""Sorts like its two numbers, which are not negative."""


class Memory(Struct, omit_defaults=True):
    id: str
    content: str
    importance: float
    time: float
    user: str | None
    score: float | None = None
    metadata: Metadata | None = None

    def has(self, where: Mapping[str, object]) -> bool:
        """Whether the metadata has each of these values."""
        if not where:
            return True
        wanted = {_label(name, value) for name, value in where.items()}
        return wanted <= set(self.labels())

    def labels(self) -> Iterator[bytes]:
        """What filters can match: the metadata's plain values and the members of its arrays, each with its key."""
        for name, value in (self.metadata or {}).items():
            for member in value if isinstance(value, list) else [value]:
                if isinstance(member, str | int | float):
                    yield _label(name, member)


def _label(name: str, value: object) -> bytes:
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    return msgspec.json.encode([name, value])


class StoredMemory(NamedTuple):
    key: DocumentKey
    memory: Memory
    entry: Entry
    embedding: Entry | None

    def vector(self) -> bytes:
        """Little-endian 32-bit floats. Empty without a valid embedding."""
        try:
            data = b64decode(self.embedding.value) if self.embedding else b""
        except ValueError:
            return b""
        return b"" if len(data) % 4 else data


_decode_memory = msgspec.json.Decoder(Memory).decode


def section_key(persona: str) -> DocumentKey:
    """Stands for all the persona's memories, as in an export."""
    return DocumentKey(COLLECTION, f"{persona}/{ids.MEMORIES}")


def own_key(persona: str, memory_id: str) -> DocumentKey:
    return DocumentKey(COLLECTION, f"{persona}/{ids.MEMORIES}/{blake2b(memory_id.encode(), digest_size=12).hexdigest()}")


def is_memory(key: DocumentKey) -> bool:
    """Whether this is the document of a single memory."""
    if key.collection != COLLECTION or ids.parse(key.id).section != ids.MEMORIES:
        return False
    return ids.public(key.id).partition("/")[2] != ids.MEMORIES


def score(importance: Any, age: Any, half_life: float) -> Any:
    """From 0 to 1, for numbers or arrays. Importance counts twice as much as recency."""
    recency = 0.5 ** (age / half_life)
    return (2 * importance + recency) / 3


def _latest(field: Field) -> Entry | None:
    return max(field.entries(Kind.REGISTER), key=Entry.order, default=None)


def read(key: DocumentKey, document: Document) -> list[StoredMemory]:
    found = []
    for name, field in document.field(("memories",)).children.items():
        if (entry := _latest(field)) is None:
            continue
        try:
            memory = _decode_memory(entry.value)
        except msgspec.MsgspecError:
            continue  # written through the document API in another shape
        memory.id = name
        embedding = _latest(document.field(("embeddings", name)))
        # After concurrent writes to one memory, only the winning write's embedding counts.
        if embedding is not None and embedding.id[:2] != entry.id[:2]:
            embedding = None
        found.append(StoredMemory(key, memory, entry, embedding))
    return found


def pack(embedding: list[float] | None) -> bytes:
    return struct.pack(f"<{len(embedding)}f", *embedding) if embedding else b""


def write(editor: Editor, memory: Memory, vector: bytes) -> None:
    remove(editor, memory.id)
    editor.set(("memories", memory.id), memory)
    if vector:
        editor.set(("embeddings", memory.id), b64encode(vector).decode())


def remove(editor: Editor, *memory_ids: str) -> None:
    for memory_id in memory_ids:
        editor.remove(("memories", memory_id))
        editor.remove(("embeddings", memory_id))


def ranking_name(persona: str, user: str | None, order: Order) -> int:
    """An empty user stands for the memories about nobody, and None for all."""
    return name_hash(IndexName.MEMORIES, persona, user, order)


def vectors_name(persona: str, dimensions: int) -> int:
    return name_hash(IndexName.MEMORY_VECTORS, persona, dimensions)


def words_name(persona: str) -> int:
    return name_hash(IndexName.MEMORY_WORDS, persona)


def filter_hashes(where: Mapping[str, object]) -> list[int]:
    return [crc32(_label(name, value)) for name, value in where.items()]


def text_term(persona: str, memory: Memory) -> Term:
    """The row that `text_search` scans."""
    analysis = analyze(memory.content)
    hashes = [*terms_of(analysis.words), *analysis.traits, *map(crc32, memory.labels())]
    key = user_key(memory.user) + PAIR.pack(max(0.0, memory.time), max(0.0, memory.importance))
    return Term(words_name(persona), key, struct.pack(f"<{len(hashes)}I", *hashes))


def user_key(user: str | None) -> bytes:
    return blake2b((user or "").encode(), digest_size=8).digest()


def _quantized(vector: bytes) -> bytes:
    """One signed byte for each number, after a float that scales them to unit length."""
    numbers = struct.unpack(f"<{len(vector) // 4}f", vector)
    peak = max(max(numbers), -min(numbers)) if math.isfinite(sum(numbers)) else 0.0
    if not peak:
        return struct.pack("<f", 0.0) + bytes(len(numbers))
    scale = 127 / peak
    small = array("b", [round(number * scale) for number in numbers])
    return struct.pack("<f", 1 / math.hypot(*small)) + small.tobytes()


def terms(document_id: str, document: Document) -> list[Term]:
    persona = ids.parse(document_id).persona
    found = []
    for stored in read(DocumentKey(COLLECTION, document_id), document)[:1]:
        importance = max(0.0, stored.memory.importance)
        time = max(0.0, stored.memory.time)
        for user in (None, stored.memory.user or ""):
            found.append(Term(ranking_name(persona, user, "importance"), PAIR.pack(importance, time)))
            found.append(Term(ranking_name(persona, user, "time"), PAIR.pack(time, importance)))
        found.append(text_term(persona, stored.memory))
        if vector := stored.vector():
            found.append(Term(vectors_name(persona, len(vector) // 4), user_key(stored.memory.user), _quantized(vector)))
    return found
