"""Compares a query's meaning with the vectors of a user's memories, in a scan of their index rows. All calls block."""

import heapq
from operator import itemgetter

from agent.chat.embeddings import vector_rows, vectors
from agent.chat.embeddings.meaning import Meaning
from agent.chat.search.relevance import numpy
from agent.documents.interface.scans import Reader


def scan(reader: Reader, persona: str, user: str | None, meaning: Meaning, count: int) -> list[dict[str, float]]:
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
