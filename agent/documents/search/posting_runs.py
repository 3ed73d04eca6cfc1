"""The postings of an index in memory, in immutable sorted runs. A posting names a text by a number, its *row*."""

from typing import Final, NamedTuple

from agent.documents.search import relevance
from agent.documents.search.relevance import Array, numpy

RUN_POSTINGS_MAX: Final = 500_000
"""Longer runs are not merged, which bounds the work of an update."""
RUN_POSTINGS_MIN: Final = 2048
"""Shorter runs are always merged, since each run adds to the work of a search."""
COUNT_BITS: Final = 6
"""A posting holds a row, and below it the term's count in this many bits."""
COUNT_MAX: Final = (1 << COUNT_BITS) - 1
_BYTES_PER_RUN: Final = 500


class Run(NamedTuple):
    """Postings, sorted by term, each in as few bits as its run needs."""

    terms: Array
    sizes: Array
    """How many postings each term has."""
    length: int
    bits: bytes
    width: int
    """The bits of a stored posting, of which the lowest `count_width` hold its count less one."""
    count_width: int

    @classmethod
    def of(cls, packed: Array) -> Run:
        """Build a run from at least one number, each of which holds a term above its posting."""
        packed.sort()
        terms = (packed >> 32).astype(numpy.uint32)
        bounds = numpy.concatenate([[0], (terms[1:] != terms[:-1]).nonzero()[0] + 1, [len(terms)]])
        sizes = bounds[1:] - bounds[:-1]
        sizes = sizes.astype(numpy.min_scalar_type(sizes.max()))
        postings = packed.astype(numpy.uint32)
        repeats = (postings & COUNT_MAX) - 1
        count_width = int(repeats.max()).bit_length()
        narrow = (postings >> COUNT_BITS << count_width | repeats).astype("<u4")
        width = max(int(narrow.max()).bit_length(), 1)
        columns = numpy.unpackbits(narrow[:, None].view("u1"), axis=1, count=width, bitorder="little")
        bits = numpy.packbits(columns, bitorder="little").tobytes() + bytes(8)
        return cls(terms[bounds[:-1]], sizes, len(terms), bits, width, count_width)

    @property
    def size(self) -> int:
        """The memory that it takes, in bytes."""
        return int(self.terms.nbytes + self.sizes.nbytes + len(self.bits) + _BYTES_PER_RUN)

    def packed(self) -> Array:
        """Return the numbers that it was built from."""
        terms = self.terms.astype(numpy.uint64).repeat(self.sizes)
        return terms << 32 | self._postings_at(numpy.arange(self.length))

    def holders(self, terms: Array) -> Array:
        """Return how many postings each of these terms has."""
        return self._sizes_at(self.terms.searchsorted(terms), terms)

    def _sizes_at(self, places: Array, terms: Array) -> Array:
        return self.sizes.take(places, mode="clip") * (self.terms.take(places, mode="clip") == terms)

    def find(self, terms: Array) -> tuple[Array, Array]:
        """Return the term and the posting of each occurrence of these terms."""
        places = self.terms.searchsorted(terms)
        sizes = self._sizes_at(places, terms).astype(int)
        ends = self.sizes.astype(int).cumsum().take(places, mode="clip")
        return terms.repeat(sizes), self._postings_at(relevance.ranges(ends - sizes, sizes))

    def _postings_at(self, places: Array) -> Array:
        windows: Array = numpy.ndarray(len(self.bits) - 7, "<i8", self.bits, strides=(1,))  # one at each byte
        offsets = places * self.width
        narrow = (windows[offsets >> 3] >> (offsets & 7)) & ((1 << self.width) - 1)
        counts = (narrow & ((1 << self.count_width) - 1)) + 1
        return (narrow >> self.count_width << COUNT_BITS | counts).astype(numpy.uint32)


def with_run(runs: list[Run], packed: Array) -> list[Run]:
    """The new postings absorb the short runs before them, so there are few."""
    runs = list(runs)
    while runs and runs[-1].length < min(max(2 * len(packed), RUN_POSTINGS_MIN), RUN_POSTINGS_MAX):
        packed = numpy.concatenate([runs.pop().packed(), packed])
    return [*runs, Run.of(packed)] if len(packed) else runs
