"""The messages of some documents as one index in memory, merged from their segments' `postings`.

An index is immutable, so any thread may search it. An update shares most arrays with its predecessor. For that, postings name a message
by its *row*, which it keeps until its segment is replaced. Callers use its *number*, which is its place in the order of the documents.
"""

import asyncio
from bisect import bisect_right
from collections.abc import Callable
from functools import cached_property
from itertools import accumulate, chain
from typing import Final, NamedTuple, Self

from agent.documents.keys import DocumentKey
from agent.documents.search import relevance
from agent.documents.search.posting_runs import COUNT_BITS, COUNT_MAX, Run, with_run
from agent.documents.search.relevance import Array, Occurrences, numpy
from agent.documents.search.vectors import Nearest
from agent.documents.text_index import postings
from agent.documents.text_index.postings import Hit, Searched

INLINE_MESSAGES_MAX: Final = 4096
"""Up to this size, searching an index costs less than handing it to a thread."""
_BYTES_PER_WORD: Final = 10
_BYTES_PER_MESSAGE: Final = 31
_BYTES_PER_SEGMENT: Final = 500


class Part(NamedTuple):
    """A segment's messages."""

    name: int
    key: DocumentKey
    origin: str
    size: int
    first_row: int


def _with_joined_end(parts: list[Part]) -> list[Part]:
    """Join the last two parts if they are unstored neighbours, so that appends do not add one each."""
    if len(parts) < 2:
        return parts
    *earlier, first, second = parts
    is_adjacent = first.origin == second.origin and first.first_row + first.size == second.first_row
    if is_adjacent and first.name == second.name == postings.UNSTORED:
        return [*earlier, first._replace(size=first.size + second.size)]
    return parts


def _packed(searched: Searched, first_row: int) -> Array:
    found = postings.decode(searched.pages)
    rows = found["position"].astype(numpy.uint64) + first_row
    return found["term"].astype(numpy.uint64) << 32 | rows << COUNT_BITS | numpy.minimum(found["count"], COUNT_MAX)


def estimated_size(searched: list[Searched]) -> int:
    """In bytes, of an index with all postings of these segments."""
    return sum(_BYTES_PER_WORD * one.segment.words + _BYTES_PER_MESSAGE * one.segment.messages + _BYTES_PER_SEGMENT for one in searched)


class MergedIndex:
    """It finds only the terms whose pages it was given."""

    def __init__(
        self, parts: dict[DocumentKey, list[Part]] | None = None, runs: list[Run] | None = None, row_count: int = 0, directory: bytes = b""
    ) -> None:
        self._parts_by_key = parts or {}
        self._runs = runs or []
        self._row_count = row_count
        self._parts = list(chain.from_iterable(self._parts_by_key.values()))
        self._directory = directory
        self.messages = numpy.frombuffer(directory, postings.MESSAGE)
        *self._starts, _ = accumulate((part.size for part in self._parts), initial=0)
        self.keys = list(self._parts_by_key)

    def updated(self, keys: list[DocumentKey], searched: list[Searched]) -> Self:
        """Without the former segments of `keys`, and with those `searched`. One that it had needs no pages."""
        parts = dict(self._parts_by_key)
        row_count = self._row_count
        added = [numpy.empty(0, numpy.uint64)]
        directories: dict[Part, bytes] = {}
        known = {part.name: part for key in keys for part in parts.pop(key, ())}
        for one in searched:
            part = known.get(one.segment.name)
            if part is None:
                part = Part(one.segment.name, one.key, one.segment.origin, one.segment.messages, row_count)
                directories[part] = one.pages[postings.DIRECTORY]
                added.append(_packed(one, row_count))
                row_count += one.segment.messages
            parts[one.key] = [*parts.get(one.key, ()), part]
        runs = with_run(self._runs, numpy.concatenate(added))
        directory = self._directory_of(parts, directories)
        for key in {one.key for one in searched}:
            parts[key] = _with_joined_end(parts[key])
        return type(self)(parts, runs, row_count, directory)

    def _directory_of(self, parts: dict[DocumentKey, list[Part]], new: dict[Part, bytes]) -> bytes:
        """Join the directories of these parts, each of which is either `new` or in this index."""
        starts = dict(zip(self._parts, self._starts, strict=True))
        width = postings.MESSAGE.itemsize
        own = memoryview(self._directory)
        pieces: list[bytes | memoryview] = []
        for part in chain.from_iterable(parts.values()):
            if part in new:
                pieces.append(new[part])
            else:
                start = width * starts[part]
                pieces.append(own[start : start + width * part.size])
        return b"".join(pieces)

    async def compute[**P, T](self, work: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
        """Run work whose cost grows with this index, on a thread if the index is large."""
        if len(self.messages) <= INLINE_MESSAGES_MAX:
            return work(*arguments, **options)
        return await asyncio.to_thread(work, *arguments, **options)

    def only(self, is_wanted: Callable[[DocumentKey], bool]) -> Self:
        """A view of some documents, to which the others' rows look replaced."""
        parts = {key: parts for key, parts in self._parts_by_key.items() if is_wanted(key)}
        if len(parts) == len(self.keys):
            return self
        return type(self)(parts, self._runs, self._row_count, self._directory_of(parts, {}))

    def segments_of(self, keys: list[DocumentKey]) -> frozenset[int]:
        return frozenset(part.name for key in keys for part in self._parts_by_key.get(key, ()))

    @property
    def size(self) -> int:
        """In bytes."""
        arrays = sum(run.size for run in self._runs)
        return int(arrays + _BYTES_PER_MESSAGE * len(self.messages) + _BYTES_PER_SEGMENT * len(self._parts))

    @property
    def replaced_rows(self) -> int:
        """Their postings still take room."""
        return self._row_count - len(self.messages)

    @cached_property
    def fingerprints(self) -> Array:
        """The column of fingerprints. A large one is copied, and then quicker to scan."""
        column = self.messages["fingerprint"]
        return column.copy() if len(column) > INLINE_MESSAGES_MAX else column

    @cached_property
    def _parts_by_row(self) -> Array:
        """The first row, the size and the first number of each part, after an empty one."""
        rows = [(part.first_row, part.size, start) for part, start in zip(self._parts, self._starts, strict=True)]
        return numpy.array([(-1, 0, 0), *sorted(rows)]).T

    def _numbers_of(self, rows: Array) -> Array:
        """-1 for a row that has been replaced."""
        first_rows, sizes, starts = self._parts_by_row
        parts = first_rows.searchsorted(rows, "right") - 1
        offsets = rows - first_rows[parts]
        return numpy.where(offsets < sizes[parts], starts[parts] + offsets, -1)

    def holders(self, terms: Array) -> Array:
        """About how many messages have each term: it also counts replaced rows."""
        terms = numpy.asarray(terms, numpy.uint32)
        counts = sum((run.holders(terms) for run in self._runs), numpy.zeros(len(terms), int))
        return numpy.minimum(counts, len(self.messages))

    def occurrences(self, terms: list[int]) -> Occurrences:
        wanted = numpy.array(sorted(set(terms)), numpy.uint32)
        found_terms = [wanted[:0]]
        found_postings = [wanted[:0]]
        for run in self._runs:
            run_terms, run_postings = run.find(wanted)
            found_terms.append(run_terms)
            found_postings.append(run_postings)
        found = numpy.concatenate(found_postings)
        numbers = self._numbers_of(found >> COUNT_BITS)
        is_current = numbers >= 0
        return Occurrences(numpy.concatenate(found_terms)[is_current], numbers[is_current], found[is_current] & COUNT_MAX)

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
