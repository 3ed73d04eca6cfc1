"""Finds similar memories by scanning the index's 8-bit vectors, which are the caller's own or the embedder's. All calls block."""

import heapq
from collections.abc import Container
from itertools import islice
from operator import itemgetter
from typing import Any, Final

from agent.chat.indexes import vector_rows
from agent.chat.indexes.memory_model import user_key, vectors_name
from agent.chat.scoring import vectors
from agent.chat.scoring.meaning import Meaning
from agent.chat.scoring.relevance import numpy
from agent.documents.interface import terms
from agent.documents.interface.scans import Reader

PAGE_BYTES: Final = 512 * 1024


def _unit(vector: bytes) -> Any:
    numbers = numpy.nan_to_num(numpy.frombuffer(vector, "<f4").astype(numpy.float64), posinf=0.0, neginf=0.0)
    return numbers / (numpy.linalg.norm(numbers) or 1.0)


def cosines(embeddings: list[bytes], query: bytes) -> list[float]:
    unit = _unit(query)
    return [float(_unit(vector) @ unit) for vector in embeddings]


def nearest(reader: Reader, persona: str, user: str | None, query: bytes, count: int, among: Container[str] | None = None) -> list[str]:
    """The documents with the most similar vectors of the query's size. Memory use does not depend on their number."""
    unit = _unit(query).astype(numpy.float32)
    layout = numpy.dtype([("scale", "<f4"), ("numbers", "i1", (len(unit),))])
    page_rows = min(PAGE_BYTES // layout.itemsize, 2000)
    name = vectors_name(persona, len(unit))
    prefix = b"" if user is None else user_key(user)
    best: list[tuple[float, str]] = []
    for rows in terms.pages_with_prefix(reader, name, prefix, page_rows):
        page = numpy.frombuffer(b"".join(row[2] for row in rows), layout)
        scores = page["numbers"].astype(numpy.float32) @ unit * page["scale"]
        order = (row for row in numpy.argsort(-scores) if among is None or rows[row][1] in among)
        best += [(float(scores[row]), rows[row][1]) for row in islice(order, count)]
        best = heapq.nlargest(count, best)
    return [document for _, document in best]


def by_meaning(reader: Reader, persona: str, user: str | None, meaning: Meaning, count: int) -> list[dict[str, float]]:
    """For each topic, the similarities of the nearest memories, by document. `user` is empty for the lore, and None for all."""
    model = meaning.model
    queries = vectors.queries_of(meaning)
    nearest: list[dict[str, float]] = [{} for _ in queries]
    for page in filter(None, vector_rows.memory_pages(reader, model, persona, user)):
        _, names, data = zip(*page, strict=True)
        records = vectors.unpack(model, list(data))
        sizes = numpy.fromiter(map(len, data), int) // records.itemsize
        for index, query in enumerate(queries):
            best_pieces = numpy.maximum.reduceat(vectors.similarities(model, records, query), sizes.cumsum() - sizes)
            found = [*nearest[index].items(), *zip(names, best_pieces.tolist(), strict=True)]
            nearest[index] = dict(heapq.nlargest(count, found, itemgetter(1)))
    return nearest
