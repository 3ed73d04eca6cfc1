"""The contents of a segment of `message_index`: one posting for each different word of each message.

The word's hash selects the posting's page, and each page is one index row. A search therefore reads one row of a segment for each word.
"""

import zlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

import numpy

from agent.chat import text_search
from agent.chat.conversation_model import MESSAGES
from agent.chat.memory_model import word_hashes
from agent.chat.message_index import Rows, Segment, read_terms
from agent.chat.stored_message import merge_versions
from agent.core.crdt.entries import Entry, EntryId, Kind
from agent.core.stored_names import IndexName
from agent.documents.cache import DocumentKey
from agent.documents.storage.batches import Term, name_hash

PAGE_POSTINGS: Final = 256
"""Pages hold up to this many on average."""
_POSTING: Final = numpy.dtype(
    [("word", "<u4"), ("count", "<u4"), ("position", "<u2"), ("length", "<u4"), ("sequence", "<u8"), ("item", "<u4")]
)
"""`position` numbers the segment's messages, `length` is the message's in words, and the last two identify its entry."""
Postings = Any
"""An array of them."""


class Hit(NamedTuple):
    key: DocumentKey
    entry: EntryId
    score: float


class Searched(NamedTuple):
    key: DocumentKey
    segment: Segment
    postings: Postings
    """Those of the query's words."""


def _page_key(number: int) -> bytes:
    return number.to_bytes(4)


def _page_keys(words: list[int], pages: int) -> list[bytes]:
    return [_page_key(number) for number in sorted({word % pages for word in words})]


def build(key: DocumentKey, entries: list[Entry], *, is_full: bool) -> tuple[Segment, list[Term]]:
    """The segment and pages for consecutive entries of one origin."""
    messages = [entry for entry in entries if entry.kind == Kind.LOG and entry.path == MESSAGES]
    rows: list[tuple[int, ...]] = []
    for position, entry in enumerate(messages):
        content = merge_versions([entry]).content
        hashes = word_hashes(content) if isinstance(content, str) else []
        message = (position, len(hashes), *entry.id[1:])
        rows += [counted + message for counted in Counter(hashes).items()]
    postings = numpy.array(rows, _POSTING)
    page_count = 1 << (len(postings) // PAGE_POSTINGS).bit_length()
    first, last = entries[0].id, entries[-1].id
    name = name_hash(IndexName.MESSAGE_POSTINGS, key.id, first, last, len(entries))
    segment = Segment(name, first, last, len(entries), len(messages), int(postings["count"].sum()), page_count, is_full)
    return segment, [Term(name, _page_key(number), data) for number, data in enumerate(_paginate(postings, page_count))]


def _paginate(postings: Postings, page_count: int) -> list[bytes]:
    numbers = postings["word"] % page_count
    ends = numpy.bincount(numbers, minlength=page_count).cumsum()
    pages = numpy.split(postings[numbers.argsort(kind="stable")], ends[:-1])
    return [zlib.compress(page.tobytes(), 1) for page in pages]


def _of_words(pages: Iterable[bytes], words: list[int]) -> Postings:
    postings = numpy.frombuffer(b"".join(map(zlib.decompress, pages)), _POSTING)
    return postings[numpy.isin(postings["word"], words)]


def select(pages: list[Term], words: list[int]) -> Postings:
    """The words' postings in all pages of a segment."""
    wanted = set(_page_keys(words, len(pages)))
    return _of_words((page.data or b"" for page in pages if page.key in wanted), words)


def read(rows: Rows, segments: Iterable[Segment], words: list[int]) -> dict[int, Postings]:
    """The words' stored postings, by the segment's name. Leaves out the segments that have been removed meanwhile."""
    names_by_pages = defaultdict(list)
    for segment in segments:
        names_by_pages[segment.pages].append(segment.name)
    pages = defaultdict(list)
    for page_count, names in names_by_pages.items():
        for name, _, data in read_terms(rows, names, _page_keys(words, page_count)):
            pages[name].append(data)
    return {name: _of_words(data, words) for name, data in pages.items()}


def rank(searched: list[Searched], words: list[int]) -> Iterator[Hit]:
    """The messages that have one of the words, best first. A conversation's segments must be adjacent and in order."""
    if not any(len(one.postings) for one in searched):
        return iter(())
    starts = _first_places(searched)
    postings = numpy.concatenate([one.postings for one in searched])
    sources = numpy.repeat(numpy.arange(len(searched)), [len(one.postings) for one in searched])
    places, firsts, rows = numpy.unique(starts[sources] + postings["position"], return_index=True, return_inverse=True)
    counts = numpy.zeros((len(places), len(words)))
    counts[rows, numpy.searchsorted(sorted(words), postings["word"])] = postings["count"]
    message_count = sum(one.segment.messages for one in searched)
    word_count = sum(one.segment.words for one in searched)
    corpus = text_search.Corpus(message_count, word_count)
    scores = text_search.bm25(counts, postings["length"][firsts], places, corpus)

    def hit(row: int) -> Hit:
        first = firsts[row]
        posting = postings[first]
        source = searched[sources[first]]
        entry_id = (source.segment.origin, int(posting["sequence"]), int(posting["item"]))
        return Hit(source.key, entry_id, float(scores[row]))

    return map(hit, scores.argsort(kind="stable")[::-1])


def _first_places(searched: list[Searched]) -> Any:
    """Numbers all messages, with gaps so that those of different conversations are no neighbours."""
    starts = []
    place = 0
    for index, one in enumerate(searched):
        if one.key != searched[index - 1].key:
            place += len(text_search.NEIGHBOUR_WEIGHTS)
        starts.append(place)
        place += one.segment.messages
    return numpy.array(starts)
