"""A watch that resumes after an expired document's tombstone has gone still learns that the document has."""

from itertools import islice

import httpx
import pytest

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("late watches")
KEPT = [f"shop/{number}" for number in range(5)]


class Coupons:
    """Five that stay, and a later one that has expired since the cursors were taken."""

    def __init__(self, api, documents):
        self.api = api
        self.documents = documents
        self._url = f"http://{api}/v1/documents/coupons"
        for name in KEPT:
            documents.document("coupons", name).put({"discount": 1})
        self.brief = documents.document("coupons", "shop/brief")
        self.brief.put({"discount": 100}, ttl_s=2)
        self.cursor_of_one = next(self.brief.watch()).cursor
        self.cursor_of_all = self.page()["cursor"]

    def page(self, **query):
        return httpx.get(self._url, params=query, timeout=60, trust_env=False).json()


@pytest.fixture(scope="module")
def coupons(tmp_path_factory):
    documents = {"data": str(tmp_path_factory.mktemp("coupons")), "history": "1s"}
    with AgentProcess({"api": {"listen": "127.0.0.1:0"}, "documents": documents}) as agent:
        api = agent.addresses["api"][0]
        with Sidecar(api, timeout_s=30) as sidecar:
            coupons = Coupons(api, sidecar.documents)
            wait_until(lambda: len(coupons.page()["documents"]) == len(KEPT), "the tombstone to go", interval_s=0.2)
            yield coupons


def test_watch_of_one_document_reports_its_deletion(coupons):
    assert next(coupons.brief.watch(after=coupons.cursor_of_one)).value is None


def test_watch_of_a_collection_resets_and_starts_again(coupons):
    reset, *snapshots = islice(coupons.documents.watch("coupons", after=coupons.cursor_of_all), 1 + len(KEPT))
    assert (reset.reset, reset.id, reset.value) == (True, "", None)
    assert [(snapshot.id, snapshot.reset) for snapshot in snapshots] == [(name, False) for name in KEPT]


def test_reader_is_told_once(coupons):
    page = coupons.page(after=coupons.cursor_of_all)
    assert page["restarted"] and page["reset"]
    assert "restarted" not in coupons.page(after=page["cursor"])


@pytest.mark.parametrize("skip_deleted", ["0", "1"])
def test_listing_that_began_after_the_deletion_is_not_disturbed(coupons, skip_deleted):
    listed = []
    page = {"cursor": "", "more": True}
    while page["more"]:
        page = coupons.page(after=page["cursor"], limit=1, skip_deleted=skip_deleted)
        assert "restarted" not in page
        listed += [document["id"] for document in page["documents"]]
    assert listed == KEPT


def test_watch_of_another_document_is_not_disturbed(coupons):
    page = coupons.page(after=coupons.cursor_of_all, id=KEPT[0])
    assert page["documents"] == [] and "restarted" not in page
