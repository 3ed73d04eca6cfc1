"""A document that changes between the scan of an index and its rendering takes its current place in the page."""

import pytest

from agent.documents.api.queries import _matches
from agent.documents.indexes.planner import IndexRange
from agent.documents.queries import Rendered
from agent.documents.renderings import Rendering

FIELDS = ("score",)
SCANNED = {"ann": 20, "bob": 40, "cyd": 60}


@pytest.fixture(params=[False, True], ids=["ascending", "descending"])
def page(request):
    """Returns the IDs and the horizon's rank. Ranks count in the query's direction, from 10 to 90."""
    descending = request.param

    def key(rank):
        return bytes([100 - rank if descending else rank])

    def read(changed, limit=3, after=None):
        wanted = IndexRange(FIELDS, b"\x0a", b"\x5b", descending, after and (key(after), ""))
        places = [(key(rank), name) for name, rank in SCANNED.items()]
        current = SCANNED | changed
        renderings = [
            Rendering(Rendered("players", name, b"{}", b"[]"), {}, 0, True, {FIELDS: [key(current[name])]}) for _, name in places[:limit]
        ]
        matches = _matches(places, renderings, wanted)
        horizon = matches.horizon and key(matches.horizon[0][0])[0]
        return [document.id for _, document in matches.documents], horizon

    return read


def test_changed_document_takes_its_current_place(page):
    assert page({"ann": 21}) == (["ann", "bob", "cyd"], None)
    assert page({"ann": 70}) == (["bob", "cyd", "ann"], None)
    assert page({"bob": 15}, limit=2) == (["bob", "ann"], 40)


def test_page_extends_to_a_document_that_still_precedes_the_next(page):
    assert page({"bob": 50}, limit=2) == (["ann", "bob"], 50)


def test_document_that_left_the_page_is_omitted(page):
    assert page({"ann": 70}, limit=2) == (["bob"], 40)
    assert page({"ann": 95}) == (["bob", "cyd"], None)
    assert page({"bob": 12}, after=15) == (["ann", "cyd"], None)
