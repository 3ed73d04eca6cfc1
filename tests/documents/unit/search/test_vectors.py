"""Quantized vectors and their sketches find the nearest texts."""

import pytest

from agent.documents.search import vectors
from agent.documents.search.meaning import Model
from agent.documents.search.relevance import numpy


@pytest.mark.parametrize("shared", [0.0, 2.0])
def test_a_large_set_finds_the_nearest_vectors(shared):
    """Some models add nearly the same large component to every vector."""
    random = numpy.random.default_rng(1)
    topics = random.normal(size=(500, 200))
    floats = topics.repeat(12, axis=0) + random.normal(size=(6000, 200)) + shared * random.normal(size=200)
    floats /= numpy.linalg.norm(floats, axis=1, keepdims=True)
    model = Model(7, 200, 0.0)
    records = [vectors.pack(model, number, vector[None]) for number, vector in enumerate(floats)]
    found = vectors.VectorSet(model, [])
    for start in range(0, len(records), 700):
        found = found.extended(records[start : start + 700])
    for number in range(0, 6000, 300):
        cosines = floats @ floats[number]
        nearest = vectors.nearest([found], floats[number].astype("<f4"), 11, [number])
        assert set(nearest.fingerprints) == set(cosines.argsort()[-12:-1])
        assert nearest.similarities == pytest.approx(cosines[nearest.fingerprints], abs=0.005)
