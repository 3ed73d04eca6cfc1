"""The contents of a segment of `log_index`: a directory of its messages, and one posting for each different term of each message.

A term selects its posting's page, and each page is one index row. A search therefore reads a segment's directory, and one row for each
word. Prefixes have pages of their own, which are compressed: they are many, and only one is ever read.
"""

import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable
from itertools import chain
from typing import Final, NamedTuple

from agent.documents.crdt.entries import Entry, EntryId
from agent.documents.interface import terms
from agent.documents.interface.terms import Rows, Term, name_hash
from agent.documents.keys import DocumentKey
from agent.documents.search import relevance, words
from agent.documents.search.relevance import Array, numpy
from agent.documents.stored_names import IndexName
from agent.documents.text_index.log_index import Segment

PAGE_POSTINGS: Final = 256
"""Pages of words hold up to this many on average."""
PAGES_MIN: Final = 16
"""A segment that would have fewer has one, since a query would read most of them."""
_POSTING: Final = numpy.dtype([("term", "<u4"), ("position", "<u2"), ("count", "<u2")])
"""`position` numbers the segment's messages."""
MESSAGE: Final = numpy.dtype(
    [("sequence", "<u8"), ("item", "<u4"), ("words", "<u4"), ("bytes", "<u4"), ("fingerprint", "<u4"), ("traits", "u1"), ("time", "<f4")]
)
UNSTORED: Final = 0
"""The name of a segment that exists only in memory."""
DIRECTORY: Final = b"d"
_WORDS: Final = b"w"
_PREFIXES: Final = b"p"
Pages = dict[bytes, bytes]
"""Some rows of one segment, by key."""


class Message(NamedTuple):
    text: str
    fingerprint: int
    """Of 32 bits. Equal texts have the same, and a text's vectors name it."""
    time: float


type ReadMessage = Callable[[Entry], Message | None]
"""Returns None for an entry that is no message."""


class Wanted(NamedTuple):
    terms: list[int] | None
    """None: all."""
    prefixes: list[int]
    loaded: frozenset[int] = frozenset()
    """The names of the segments whose pages the caller has already."""

    def page_keys(self, page_count: int) -> list[bytes]:
        wanted = range(page_count) if self.terms is None else self.terms
        keys = {_page_key(_WORDS, term % page_count) for term in wanted}
        keys |= {_page_key(_PREFIXES, term % page_count) for term in self.prefixes}
        return [DIRECTORY, *keys]


class Hit(NamedTuple):
    key: DocumentKey
    entry: EntryId
    score: float


class Searched(NamedTuple):
    key: DocumentKey
    segment: Segment
    pages: Pages


def _page_key(kind: bytes, number: int) -> bytes:
    return kind + number.to_bytes(4)


def build(key: DocumentKey, entries: list[Entry], *, read_message: ReadMessage, is_full: bool) -> tuple[Segment, list[Term]]:
    """The segment and its rows for consecutive entries of one origin."""
    messages, texts = _analyze(entries, read_message)
    postings = _count(list(map(words.terms_of, texts)))
    page_count = 1 << (len(postings) // PAGE_POSTINGS).bit_length()
    if page_count < PAGES_MIN:
        page_count = 1
    pages = {DIRECTORY: messages.tobytes(), **_paginate(_WORDS, postings, page_count)}
    prefixes = _count(list(map(_prefixes_of, texts)))
    for page_key, data in _paginate(_PREFIXES, prefixes, page_count).items():
        pages[page_key] = zlib.compress(data, 1)
    segment = _segment(key, entries, messages, page_count, is_full=is_full)
    return segment, [Term(segment.name, page_key, data) for page_key, data in pages.items()]


def build_in_memory(key: DocumentKey, entries: list[Entry], read_message: ReadMessage) -> Searched:
    """Like `build`, for a segment that is not searched by prefix. It has one page of words, and no prefixes."""
    messages, texts = _analyze(entries, read_message)
    postings = _count(list(map(words.terms_of, texts)))
    pages = {DIRECTORY: messages.tobytes(), _page_key(_WORDS, 0): postings.tobytes()}
    return Searched(key, _segment(key, entries, messages, 1, is_full=False), pages)


def _analyze(entries: list[Entry], read_message: ReadMessage) -> tuple[Array, list[list[words.Word]]]:
    """The directory of the messages among these entries, and the words of each."""
    directory = []
    texts = []
    for entry in entries:
        if message := read_message(entry):
            analysis = words.analyze(message.text)
            traits = sum(map(relevance.trait_bit, analysis.traits))
            size = len(message.text.encode())
            directory.append((*entry.id[1:], len(analysis.words), size, message.fingerprint, traits, message.time))
            texts.append(analysis.words)
    return numpy.array(directory, MESSAGE), texts


def _prefixes_of(text: list[words.Word]) -> list[int]:
    return list(chain.from_iterable([word.prefixes for word in text]))


def _segment(key: DocumentKey, entries: list[Entry], messages: Array, page_count: int, *, is_full: bool) -> Segment:
    first, last = entries[0].id, entries[-1].id
    name = name_hash(IndexName.MESSAGE_POSTINGS, words.VERSION, key.id, first, last, len(entries))
    word_count = int(messages["words"].sum())
    return Segment(name, first, last, len(entries), len(messages), word_count, page_count, is_full)


def _count(terms_by_message: list[list[int]]) -> Array:
    positions = numpy.arange(len(terms_by_message)).repeat(list(map(len, terms_by_message)))
    flat = numpy.fromiter(chain.from_iterable(terms_by_message), numpy.int64)
    pairs, counts = numpy.unique(flat << 16 | positions, return_counts=True)
    postings = numpy.empty(len(pairs), _POSTING)
    postings["term"] = pairs >> 16
    postings["position"] = pairs & 0xFFFF
    postings["count"] = numpy.minimum(counts, 0xFFFF)
    return postings


def _paginate(kind: bytes, postings: Array, page_count: int) -> Pages:
    numbers = postings["term"] % page_count
    ends = numpy.bincount(numbers, minlength=page_count).cumsum()
    pages = numpy.split(postings[numbers.argsort(kind="stable")], ends[:-1])
    return {_page_key(kind, number): page.tobytes() for number, page in enumerate(pages)}


def select(segment: Segment, rows: list[Term], wanted: Wanted) -> Pages:
    """What `read` would return of a segment's rows."""
    keys = set(wanted.page_keys(segment.pages))
    return {row.key: row.data or b"" for row in rows if row.key in keys}


def read(rows: Rows, segments: Iterable[Segment], wanted: Wanted) -> dict[int, Pages]:
    """By the segment's name. Leaves out the segments that have been removed meanwhile, or lack their directory, which is stored last."""
    names_by_pages = defaultdict(list)
    loaded: dict[int, Pages] = {}
    for segment in segments:
        if segment.name in wanted.loaded:
            loaded[segment.name] = {}
        else:
            names_by_pages[segment.pages].append(segment.name)
    found: dict[int, Pages] = defaultdict(dict)
    for page_count, names in names_by_pages.items():
        for name, key, data in terms.read(rows, names, wanted.page_keys(page_count)):
            found[name][key] = data or b""
    return loaded | {name: pages for name, pages in found.items() if DIRECTORY in pages}


def decode(pages: Pages) -> Array:
    """All postings of these pages."""
    data = []
    for key, page in pages.items():
        if key != DIRECTORY:
            data.append(zlib.decompress(page) if key.startswith(_PREFIXES) else page)
    return numpy.frombuffer(b"".join(data), _POSTING)
