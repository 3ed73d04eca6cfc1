"""A run keeps its postings exactly, however few bits it uses."""

from random import Random

import pytest

from agent.documents.search.posting_runs import Run
from agent.documents.search.relevance import numpy


@pytest.mark.parametrize(("rows", "count_max"), [(1, 1), (300, 2), (5000, 63), (2**26, 63)])
def test_a_run_returns_exactly_each_terms_postings(rows, count_max):
    random = Random(1)
    pairs = sorted((random.choice([5, 7, 2**31]), random.randrange(rows) << 6 | random.randint(1, count_max)) for _ in range(999))
    packed = [term << 32 | posting for term, posting in pairs]
    run = Run.of(numpy.array(packed[::-1], numpy.uint64))
    assert run.packed().tolist() == packed
    found = run.find(numpy.array([1, 5, 6, 2**31, 2**32 - 1], numpy.uint32))
    assert list(zip(*found, strict=True)) == [pair for pair in pairs if pair[0] != 7]
