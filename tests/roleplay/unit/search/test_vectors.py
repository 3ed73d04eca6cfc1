"""Quantized vectors and their sketches find the nearest texts, and every text is cut into pieces that a small model can read."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.roleplay.chat.embeddings.pieces import PIECES_MAX, pieces_of
from agent.roleplay.chat.scoring import vectors
from agent.roleplay.chat.scoring.meaning import Model
from agent.roleplay.chat.scoring.relevance import numpy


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


@given(st.text("ab 竜.?\n*", max_size=60), st.sampled_from([1, 20, 3000]))
def test_pieces_are_short_and_lose_no_letter_of_a_short_text(text, repeats):
    pieces = pieces_of(text * repeats)
    assert len(pieces) <= PIECES_MAX
    assert all(0 < len(piece) <= 400 for piece in pieces)
    if repeats == 1:
        assert list(filter(str.isalpha, "".join(pieces))) == list(filter(str.isalpha, text))
