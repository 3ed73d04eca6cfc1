"""The messages of some conversations as one index in memory, merged from their segments' `postings`.

A corpus is immutable, so any thread may search it. An update shares most arrays with its predecessor. For that, postings name a message
by its *row*, which it keeps until its segment is replaced. Callers use its *number*, which is its place in the order of the conversations.
"""

from bisect import bisect_right
from collections.abc import Callable
from functools import cached_property
from itertools import chain
from typing import Final, NamedTuple

from agent.chat.scoring import relevance
from agent.chat.scoring.relevance import Array, Occurrences, Population, Scorer, Texts, numpy
from agent.chat.scoring.vectors import Nearest
from agent.chat.search import postings
from agent.chat.search.postings import Hit, Searched
from agent.documents.keys import DocumentKey

PAUSE_S: Final = 6 * 3600
RUN_POSTINGS_MAX: Final = 500_000
"""Longer runs are not merged, which bounds the work of an update."""
SHORTLIST_REACH: Final = 3
_COUNT_BITS: Final = 6
_COUNT_MAX: Final = (1 << _COUNT_BITS) - 1
_BYTES_PER_WORD: Final = 10
_BYTES_PER_MESSAGE: Final = 60
_BYTES_PER_SEGMENT: Final = 700


class Run(NamedTuple):
    """Postings in the order of their terms."""

    terms: Array
    bounds: Array
    """Where each term's postings start, and where the last ones end."""
    postings: Array
    """Each holds a row, and the term's count in its low bits."""

    @classmethod
    def of(cls, packed: Array) -> "Run":
        """Each number holds a term above its posting. There must be one."""
        packed.sort()
        terms = (packed >> 32).astype(numpy.uint32)
        starts = numpy.concatenate([[0], numpy.flatnonzero(terms[1:] != terms[:-1]) + 1])
        return cls(terms[starts], numpy.append(starts, len(terms)).astype(numpy.int32), packed.astype(numpy.uint32))

    def packed(self) -> Array:
        return self.terms.astype(numpy.uint64).repeat(numpy.diff(self.bounds)) << 32 | self.postings

    def locate(self, terms: Array) -> tuple[Array, Array]:
        """The start and the length of each term's postings."""
        starts = self.bounds[self.terms.searchsorted(terms)]
        return starts, self.bounds[self.terms.searchsorted(terms, "right")] - starts


class Part(NamedTuple):
    """A segment's messages."""

    name: int
    key: DocumentKey
    origin: str
    directory: bytes
    first_row: int


def _with_run(runs: list[Run], packed: Array) -> list[Run]:
    """The new postings absorb the short runs before them, so there are few."""
    runs = list(runs)
    while runs and len(runs[-1].postings) < min(2 * len(packed), RUN_POSTINGS_MAX):
        packed = numpy.concatenate([runs.pop().packed(), packed])
    return [*runs, Run.of(packed)] if len(packed) else runs


def _packed(searched: Searched, first_row: int) -> Array:
    found = postings.decode(searched.pages)
    rows = found["position"].astype(numpy.uint64) + first_row
    return found["term"].astype(numpy.uint64) << 32 | rows << _COUNT_BITS | numpy.minimum(found["count"], _COUNT_MAX)


def estimated_size(searched: list[Searched]) -> int:
    """In bytes, of a corpus with all postings of these segments."""
    return sum(_BYTES_PER_WORD * one.segment.words + _BYTES_PER_MESSAGE * one.segment.messages + _BYTES_PER_SEGMENT for one in searched)


class Corpus:
    """It finds only the terms whose pages it was given."""

    def __init__(self, parts: dict[DocumentKey, list[Part]] | None = None, runs: list[Run] | None = None, row_count: int = 0) -> None:
        self._parts_by_key = parts or {}
        self._runs = runs or []
        self._row_count = row_count
        self._parts = list(chain.from_iterable(self._parts_by_key.values()))
        directories = [part.directory for part in self._parts]
        self.messages = numpy.frombuffer(b"".join(directories), postings.MESSAGE)
        self._sizes = numpy.fromiter(map(len, directories), int) // postings.MESSAGE.itemsize
        self._starts: list[int] = (self._sizes.cumsum() - self._sizes).tolist()
        self.keys = list(self._parts_by_key)

    def updated(self, keys: list[DocumentKey], searched: list[Searched]) -> "Corpus":
        """Without the former segments of `keys`, and with those `searched`. One that it had needs no pages."""
        parts = dict(self._parts_by_key)
        row_count = self._row_count
        added = [numpy.empty(0, numpy.uint64)]
        known = {part.name: part for key in keys for part in parts.pop(key, ())}
        for one in searched:
            part = known.get(one.segment.name)
            if part is None:
                part = Part(one.segment.name, one.key, one.segment.origin, one.pages[postings.DIRECTORY], row_count)
                added.append(_packed(one, row_count))
                row_count += one.segment.messages
            parts[one.key] = [*parts.get(one.key, ()), part]
        return Corpus(parts, _with_run(self._runs, numpy.concatenate(added)), row_count)

    def only(self, is_wanted: Callable[[DocumentKey], bool]) -> "Corpus":
        """A view of some conversations, to which the others' rows look replaced."""
        parts = {key: parts for key, parts in self._parts_by_key.items() if is_wanted(key)}
        return self if len(parts) == len(self.keys) else Corpus(parts, self._runs, self._row_count)

    def segments_of(self, keys: list[DocumentKey]) -> frozenset[int]:
        return frozenset(part.name for key in keys for part in self._parts_by_key.get(key, ()))

    @property
    def size(self) -> int:
        """In bytes."""
        arrays = sum(array.nbytes for run in self._runs for array in run)
        return int(arrays + _BYTES_PER_MESSAGE * len(self.messages) + _BYTES_PER_SEGMENT * len(self._parts))

    @property
    def replaced_rows(self) -> int:
        """Their postings still take room."""
        return self._row_count - len(self.messages)

    @cached_property
    def conversations(self) -> Array:
        """For each message, an index into `keys`."""
        part_counts = numpy.fromiter(map(len, self._parts_by_key.values()), int)
        return numpy.arange(len(self.keys)).repeat(part_counts).repeat(self._sizes)

    @cached_property
    def fingerprints(self) -> Array:
        """A copy of the column, which is quicker to scan."""
        return self.messages["fingerprint"].copy()

    @cached_property
    def _parts_by_row(self) -> tuple[Array, Array, Array]:
        """The first row, the size and the first number of each part, after an empty one."""
        first_rows = numpy.array([-1, *(part.first_row for part in self._parts)])
        order = first_rows.argsort()
        return first_rows[order], numpy.append(0, self._sizes)[order], numpy.array([0, *self._starts])[order]

    def _numbers_of(self, rows: Array) -> Array:
        """-1 for a row that has been replaced."""
        first_rows, sizes, starts = self._parts_by_row
        parts = first_rows.searchsorted(rows, "right") - 1
        offsets = rows - first_rows[parts]
        return numpy.where(offsets < sizes[parts], starts[parts] + offsets, -1)

    @cached_property
    def _sitting_starts(self) -> Array:
        """A sitting is a run of a conversation's messages that belong together. A long pause ends it."""
        part_counts = numpy.fromiter(map(len, self._parts_by_key.values()), int)
        conversation_starts = numpy.array(self._starts)[part_counts.cumsum() - part_counts]
        after_pauses = numpy.flatnonzero(numpy.diff(self.messages["time"].copy()) > PAUSE_S) + 1
        return numpy.union1d(conversation_starts, after_pauses)

    def sittings(self) -> Array:
        """Return the number of each message's sitting."""
        return self._sitting_starts.searchsorted(numpy.arange(len(self.messages)), "right")

    def holders(self, terms: Array) -> Array:
        """About how many messages have each term: it also counts replaced rows."""
        terms = numpy.asarray(terms, numpy.uint32)
        counts = sum((run.locate(terms)[1] for run in self._runs), numpy.zeros(len(terms), int))
        return numpy.minimum(counts, len(self.messages))

    def occurrences(self, terms: list[int]) -> Occurrences:
        wanted = numpy.array(sorted(set(terms)), numpy.uint32)
        found_terms = [wanted[:0]]
        found_postings = [wanted[:0]]
        for run in self._runs:
            starts, sizes = run.locate(wanted)
            found_terms.append(wanted.repeat(sizes))
            found_postings.append(run.postings[relevance.ranges(starts, sizes)])
        found = numpy.concatenate(found_postings)
        numbers = self._numbers_of(found >> _COUNT_BITS)
        is_current = numbers >= 0
        return Occurrences(numpy.concatenate(found_terms)[is_current], numbers[is_current], found[is_current] & _COUNT_MAX)

    def around(self, seeds: Array) -> Array:
        """The numbers of these messages and of their neighbours, in order."""
        is_near = numpy.zeros(len(self.messages), bool)
        near = seeds[:, None] + numpy.arange(-SHORTLIST_REACH, SHORTLIST_REACH + 1)
        is_near[near.clip(0, len(is_near) - 1)] = True
        return numpy.flatnonzero(is_near)

    def scorer(self, found: Occurrences, numbers: Array | None = None) -> Scorer:
        """With `numbers`, which ascend, it scores only those messages, at a cost that does not depend on the others."""
        population = None
        if numbers is None:
            numbers = numpy.arange(len(self.messages))
        else:
            population = Population(len(self.messages), self.holders)
            places = numpy.full(len(self.messages), -1, numpy.int32)
            places[numbers] = numpy.arange(len(numbers))
            texts = places[found.texts]
            is_listed = texts >= 0
            found = Occurrences(found.terms[is_listed], texts[is_listed], found.counts[is_listed])
        depths = numbers - self._sitting_starts[self._sitting_starts.searchsorted(numbers, "right") - 1]
        starts_group = (depths == 0) | (numpy.diff(numbers, prepend=-1) != 1)
        scored = Texts(self.messages["words"][numbers], starts_group.cumsum(), self.messages["traits"][numbers], depths)
        return Scorer(scored, found, population)

    def similarities(self, nearest: Nearest) -> Array:
        """For each message. 0 unless it is among the nearest."""
        fingerprints = self.fingerprints
        numbers = relevance.find(fingerprints, nearest.fingerprints.tolist())
        similarities = numpy.zeros(len(fingerprints), numpy.float32)
        similarities[numbers] = nearest.similarities[nearest.fingerprints.searchsorted(fingerprints[numbers])]
        return similarities

    def hit(self, number: int, score: float) -> Hit:
        part = self._parts[bisect_right(self._starts, number) - 1]
        sequence, item, *_ = self.messages.item(number)
        return Hit(part.key, (part.origin, sequence, item), float(score))
