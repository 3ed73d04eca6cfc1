"""Vectors as records of one byte for each number, and the search for the nearest ones."""

from functools import cached_property
from typing import Final, NamedTuple

from agent.documents.search.meaning import Meaning, Model
from agent.documents.search.relevance import Array, find, numpy

BLOCK_RECORDS_MAX: Final = 40_000
SKETCHED_RECORDS_MIN: Final = 2048
SKETCH_CANDIDATES: Final = 384
"""Of a block with a sketch, this many records are compared exactly."""
_CAN_COUNT_BITS: Final = hasattr(numpy, "bitwise_count")  # since NumPy 2.0


class Nearest(NamedTuple):
    """Each array has one item for each text."""

    fingerprints: Array
    """Ascending."""
    similarities: Array


def layout(model: Model) -> Array:
    """`tag` must stay first: an index reads it from the stored bytes. `scale` gives the numbers unit length."""
    return numpy.dtype([("tag", "<u4"), ("fingerprint", "<u4"), ("scale", "<f4"), ("numbers", "i1", (model.dimensions,))])


def pack(model: Model, fingerprint: int, vectors: Array) -> bytes:
    """The records of one text's pieces."""
    records: Array = numpy.zeros(len(vectors), layout(model))
    peaks = numpy.abs(vectors).max(axis=1, keepdims=True)
    numbers = numpy.rint(127 * vectors / numpy.where(peaks > 0, peaks, 1.0))
    records["tag"] = model.tag
    records["fingerprint"] = fingerprint
    records["scale"] = 1 / numpy.linalg.norm(numbers, axis=1).clip(min=1.0)
    records["numbers"] = numbers
    return bytes(records.tobytes())


def unpack(model: Model, data: list[bytes]) -> Array:
    return numpy.frombuffer(b"".join(data), layout(model))


def queries_of(meaning: Meaning) -> list[Array]:
    return [numpy.frombuffer(vector, "<f4") for vector in meaning.vectors]


def cosines(records: Array, query: Array) -> Array:
    """Compare records that have `numbers` and a `scale` with a query of unit length."""
    return records["numbers"].astype(numpy.float32) @ query * records["scale"]


def similarities(model: Model, records: Array, query: Array) -> Array:
    """About 0 for an unrelated text, and 1 for the same."""
    return (cosines(records, query) - model.baseline) / (1 - model.baseline)


def _bits(signs: Array) -> Array:
    """Packs each row into 64-bit words."""
    packed = numpy.packbits(signs, axis=1)
    padding = numpy.zeros((len(packed), -packed.shape[1] % 8), numpy.uint8)
    return numpy.concatenate([packed, padding], axis=1).view(numpy.uint64)


class Block:
    """A long one has a *sketch*: for each number, whether it is above the block's mean. Comparing bits is many times faster."""

    def __init__(self, records: Array) -> None:
        self.records = records

    @cached_property
    def _mean(self) -> Array:
        sample = self.records[:: len(self.records) // 1024 + 1]
        return sample["scale"] @ sample["numbers"].astype(numpy.float32) / len(sample)

    @cached_property
    def _sketch(self) -> Array:
        pages = numpy.array_split(self.records, len(self.records) // 1024 + 1)
        bits = [_bits(page["numbers"] * page["scale"][:, None] > self._mean) for page in pages]
        return numpy.ascontiguousarray(numpy.concatenate(bits).T)

    def prepare(self) -> None:
        """Compute the sketch now instead of in the first search."""
        if self._has_sketch:
            _ = self._sketch

    @property
    def _has_sketch(self) -> bool:
        return _CAN_COUNT_BITS and len(self.records) >= SKETCHED_RECORDS_MIN

    def candidates(self, query: Array, count: int = SKETCH_CANDIDATES) -> Array:
        if not self._has_sketch or count >= len(self.records):
            return self.records
        differences = numpy.bitwise_count(self._sketch ^ _bits((query > self._mean)[None]).T)
        distances = differences.sum(axis=0, dtype=numpy.uint16)
        return self.records.take(distances.astype(numpy.int32).argpartition(count)[:count])


class VectorSet:
    """Immutable, so any thread may search it."""

    def __init__(self, model: Model, blocks: list[Block]) -> None:
        self.model = model
        self._blocks = blocks
        self.size: int = sum(block.records.nbytes for block in blocks) * 9 // 8
        """In bytes, with the sketches."""

    def extended(self, data: list[bytes]) -> VectorSet:
        """The new records absorb the short blocks before them, so there are few."""
        blocks = list(self._blocks)
        records = unpack(self.model, data)
        while blocks and len(blocks[-1].records) <= min(2 * len(records), BLOCK_RECORDS_MAX - len(records)):
            records = unpack(self.model, [blocks.pop().records.data, records.data])
        if len(records):
            blocks.append(Block(records))
            blocks[-1].prepare()
        return VectorSet(self.model, blocks)

    def candidates(self, query: Array) -> tuple[Array, Array]:
        """The fingerprints and similarities of records that include the nearest ones."""
        found = [unpack(self.model, []), *(block.candidates(query) for block in self._blocks)]
        fingerprints = numpy.concatenate([records["fingerprint"] for records in found])
        return fingerprints, numpy.concatenate([similarities(self.model, records, query) for records in found])


def nearest(sets: list[VectorSet], query: Array, count: int, excluded: list[int]) -> Nearest:
    """A text is as similar as its best piece. `excluded` are fingerprints."""
    found = [one.candidates(query) for one in sets]
    fingerprints = numpy.concatenate([numpy.empty(0, "<u4"), *(one for one, _ in found)])
    scores = numpy.concatenate([numpy.empty(0, "<f4"), *(one for _, one in found)])
    scores[find(fingerprints, excluded)] = 0.0
    best_first = (-scores).argsort()
    _, firsts = numpy.unique(fingerprints[best_first], return_index=True)
    chosen = best_first[numpy.sort(firsts)[:count]]
    chosen = chosen[fingerprints[chosen].argsort()]
    return Nearest(fingerprints[chosen], scores[chosen])
