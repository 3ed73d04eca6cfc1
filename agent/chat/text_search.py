"""Recall by text and by metadata: a scan of one index row for each of the user's memories, which holds the hashes of its words.

Retention bounds a user's memories, so the scan is short, and a write adds one row instead of one for each word. Scores are BM25, with
statistics from the scanned memories alone. An answer often lacks the words of its question, so a memory also counts a share of the words
of those stored just before and after it.
"""

import os
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from agent.chat.memory_model import PAIR, Memory, text_term, user_key, words_name
from agent.documents.scanner import Reader

os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # NumPy would otherwise start a thread for each core of the node

import numpy

SATURATION: Final = 1.2
LENGTH_WEIGHT: Final = 0.3
"""BM25's k1 and b. Memories are short, and a longer one usually does say more."""
NEIGHBOUR_WEIGHTS: Final = (0.4, 0.2)
"""By distance."""
PAGE_ROWS: Final = 1000
_PAGE: Final = (
    "SELECT key, document, data FROM $terms WHERE name = ? AND {scope} AND key <= ? AND (key, document) > (?, ?) "
    "ORDER BY key, document LIMIT ?"
)


class Row(NamedTuple):
    key: bytes
    """Sorts by user and then by time."""
    name: str
    """The memory's document, or its ID in the shared document."""
    is_shared: bool
    length: int
    counts: Any
    """How often it has each of the searched hashes."""

    @property
    def user(self) -> bytes:
        return self.key[: -PAIR.size]

    def time_and_importance(self) -> tuple[float, float]:
        time, importance = PAIR.unpack(self.key[-PAIR.size :])
        return time, importance


class Corpus(NamedTuple):
    """The size of all that is searched."""

    texts: int
    words: int


def counted(terms: list[tuple[bytes, str, bytes]], hashes: list[int], *, is_shared: bool) -> list[Row]:
    if not terms:
        return []
    lengths = [len(data) // 4 for _, _, data in terms]
    stored = numpy.frombuffer(b"".join(data for _, _, data in terms), "<u4")
    holders = numpy.repeat(numpy.arange(len(terms)), lengths)
    counts = numpy.zeros((len(terms), len(hashes)), numpy.uint16)
    for column, wanted in enumerate(hashes):
        counts[:, column] = numpy.bincount(holders[stored == wanted], minlength=len(terms))
    rows = []
    for (key, name, _), length, found in zip(terms, lengths, counts, strict=True):
        rows.append(Row(key, name, is_shared, length, found))
    return rows


def scan(reader: Reader, persona: str, user: str | None, hashes: list[int]) -> list[Row]:
    """Count the hashes in each memory about the user, or with None in all."""
    first = b"" if user is None else user_key(user)
    after = (first, "")
    last_key = first + b"\xff" * 32
    rows: list[Row] = []
    while True:
        page = reader.query(_PAGE, words_name(persona), last_key, *after, PAGE_ROWS)
        rows += counted(page, hashes, is_shared=False)
        if len(page) < PAGE_ROWS:
            return rows
        after = page[-1][:2]


def scan_shared(persona: str, memories: Iterable[Memory], hashes: list[int]) -> list[Row]:
    """The same for the memories in the shared document, which have no index rows."""
    terms = [(text_term(persona, memory), memory.id) for memory in memories]
    return counted([(term.key, name, term.data or b"") for term, name in terms], hashes, is_shared=True)


def scores(rows: list[Row], words: int) -> list[float]:
    """From 0 to 1, for sorted rows whose first counts are those of the query's words. 0 if the memory itself has none of them."""
    if not rows or not words:
        return [0.0] * len(rows)
    counts = numpy.array([row.counts[:words] for row in rows], numpy.float64)
    lengths = numpy.array([row.length for row in rows])
    users = numpy.array([row.user for row in rows])
    user_numbers = (users != numpy.roll(users, 1)).cumsum()
    places = numpy.arange(len(rows)) + len(NEIGHBOUR_WEIGHTS) * user_numbers
    found: list[float] = bm25(counts, lengths, places, Corpus(len(rows), int(lengths.sum()))).tolist()
    return found


def bm25(counts: Any, lengths: Any, places: Any, corpus: Corpus) -> Any:
    """Scores from 0 to 1 for memories or messages, which must include all that have one of the words.

    `counts` has a row for each of them and a column for each word. Their `places` ascend, and those of adjacent texts differ by 1.
    """
    holders = (counts > 0).sum(axis=0)
    rarity = numpy.log(1 + (corpus.texts - holders + 0.5) / (holders + 0.5))
    relative_lengths = lengths / max(corpus.words / corpus.texts, 1.0)
    own = counts / (1 - LENGTH_WEIGHT + LENGTH_WEIGHT * relative_lengths)[:, None]
    frequencies = own.copy()
    weight_by_distance = numpy.array([0.0, *NEIGHBOUR_WEIGHTS, 0.0])
    for offset in range(1, len(NEIGHBOUR_WEIGHTS) + 1):
        distances = places[offset:] - places[:-offset]
        weights = weight_by_distance.take(distances, mode="clip")[:, None]
        frequencies[offset:] += weights * own[:-offset]
        frequencies[:-offset] += weights * own[offset:]
    matched = (frequencies / (frequencies + SATURATION)) @ rarity / rarity.sum()
    return matched * counts.any(axis=1)
