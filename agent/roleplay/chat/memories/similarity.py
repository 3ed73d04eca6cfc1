"""Finds similar memories by scanning the index's 8-bit vectors, which are the caller's own or the embedder's. All calls block."""

import heapq
from collections.abc import Callable, Container, Iterable, Mapping
from functools import partial
from operator import itemgetter
from typing import Any, Final

from agent.documents.interface import terms
from agent.documents.interface.scans import Reader, Row
from agent.documents.search import vectors
from agent.documents.search.meaning import Meaning, Model
from agent.documents.search.relevance import Array, numpy
from agent.roleplay.chat.indexes.memory_model import user_key, vectors_name

PAGE_BYTES: Final = 512 * 1024
_BYTES_PER_ROW: Final = 200


def _unit(vector: bytes) -> Any:
    numbers = numpy.nan_to_num(numpy.frombuffer(vector, "<f4").astype(numpy.float64), posinf=0.0, neginf=0.0)
    return numbers / (numpy.linalg.norm(numbers) or 1.0)


def cosines(embeddings: list[bytes], query: bytes) -> list[float]:
    unit = _unit(query)
    return [float(_unit(vector) @ unit) for vector in embeddings]


def nearest(reader: Reader, persona: str, user: str, query: bytes, count: int, among: Container[str] | None = None) -> list[str]:
    """The documents with the most similar vectors of the query's size. Memory use does not depend on their number."""
    unit = _unit(query).astype(numpy.float32)
    layout = numpy.dtype([("scale", "<f4"), ("numbers", "i1", (len(unit),))])
    page_rows = min(PAGE_BYTES // layout.itemsize, 2000)
    name = vectors_name(persona, len(unit))
    pages = terms.pages_with_prefix(reader, name, user_key(user), page_rows)
    wanted = pages if among is None else ([row for row in page if row[1] in among] for page in pages)
    return list(_scan(wanted, layout, vectors.cosines, [unit], count)[0])


class PackedVectors:
    """The embedder's vectors of one user's memories, for `memory_cache`. Immutable, so any thread may search it."""

    def __init__(self, model: Model, pages: Iterable[list[Row]]) -> None:
        rows = [row for page in pages for row in page]
        self._names = [name for _, name, _ in rows]
        self.rows = {name: number for number, name in enumerate(self._names)}
        records = vectors.unpack(model, [data for _, _, data in rows]).copy()
        sizes = [len(data) // records.itemsize for _, _, data in rows]
        records["fingerprint"] = numpy.arange(len(rows)).repeat(numpy.array(sizes, int))
        self._block = vectors.Block(records)
        self._block.prepare()
        self.size: int = records.nbytes * 9 // 8 + _BYTES_PER_ROW * len(rows)

    def by_meaning(self, changes: Mapping[str, Row | None], meaning: Meaning, count: int) -> list[dict[str, float]]:
        """For each topic, the similarities of the nearest memories, by document. `changes` replace or remove rows."""
        model = meaning.model
        queries = vectors.queries_of(meaning)
        compare = partial(vectors.similarities, model)
        by_topic = _scan([list(filter(None, changes.values()))], vectors.layout(model), compare, queries, count)
        for nearest, query in zip(by_topic, queries, strict=True):
            records = self._block.candidates(query, max(2 * count, vectors.SKETCH_CANDIDATES))
            scores = compare(records, query)
            best_first = (-scores).argsort(kind="stable")
            for number, score in zip(records["fingerprint"][best_first].tolist(), scores[best_first].tolist(), strict=True):
                if self._names[number] not in changes:
                    nearest.setdefault(self._names[number], score)
        return [dict(heapq.nlargest(count, nearest.items(), itemgetter(1))) for nearest in by_topic]


def _scan(
    pages: Iterable[list[Row]], layout: Array, compare: Callable[[Array, Array], Array], queries: list[Array], count: int
) -> list[dict[str, float]]:
    """Return each query's nearest documents, best first. A row is as similar as its best record."""
    nearest: list[dict[str, float]] = [{} for _ in queries]
    for page in filter(None, pages):
        _, names, data = zip(*page, strict=True)
        records = numpy.frombuffer(b"".join(data), layout)
        sizes = numpy.fromiter(map(len, data), int) // records.itemsize
        for index, query in enumerate(queries):
            scores = numpy.maximum.reduceat(compare(records, query), sizes.cumsum() - sizes)
            best = [(names[row], float(scores[row])) for row in (-scores).argsort(kind="stable")[:count]]
            nearest[index] = dict(heapq.nlargest(count, [*nearest[index].items(), *best], itemgetter(1)))
    return nearest
