"""The grants that requests for documents and subjects need."""

import pytest

from agent.core.access import RequiredGrant
from agent.documents.api import endpoints
from tests.roleplay.unit.browser.requests import OTHER_USERS, WRITES, call_of, confined, passes_token, refused

READER = {"collections": {"notes": "read"}}
WRITER = {"collections": {"notes": "write"}}


@pytest.mark.parametrize(
    ("rule", "line", "operation", "name"),
    [
        (endpoints.read_documents, "GET notes/ann", "read", b"notes/ann"),
        (endpoints.read_documents, "GET notes/ann?id=2", "read", b"notes/ann"),
        (endpoints.read_documents, "GET notes", "read", b"notes/"),
        (endpoints.read_documents, "GET notes?id=ann", "read", b"notes/ann"),
        (endpoints.read_collection, "POST notes?id=ann", "read", b"notes/"),
        (endpoints.write_document, "PUT notes/ann", "write", b"notes/ann"),
        (endpoints.all_documents, "GET ann", "read", b""),
        (endpoints.all_documents, "DELETE ann", "write", b""),
    ],
)
def test_a_backend_needs_a_grant_for_all_that_its_request_reaches(rule, line, operation, name):
    assert list(rule(call_of(line))) == [RequiredGrant("documents", operation, name)]


@pytest.mark.parametrize("method", WRITES)
def test_changing_a_document_needs_write_access(method):
    assert passes_token(confined(endpoints.own_document, f"{method} notes/ann/1", **WRITER))
    with refused():
        confined(endpoints.own_document, f"{method} notes/ann/1", **READER)


@pytest.mark.parametrize(
    "target", ["{collection}/{user}", "{collection}/{user}/1", "{collection}?id={user}", "{collection}?prefix={user}/"]
)
def test_a_user_reads_only_their_own_documents_in_granted_collections(target):
    def read(collection, user):
        line = "GET " + target.format(collection=collection, user=user)
        return confined(endpoints.own_document_or_listing, line, **READER)

    read("notes", "ann")
    with refused():
        read("orders", "ann")
    for other in OTHER_USERS:
        with refused():
            read("notes", other)


def test_a_listing_defaults_to_the_users_documents():
    assert confined(endpoints.own_document_or_listing, "GET notes", **READER).parameters == {"prefix": b"ann/"}


@pytest.mark.parametrize("query", ["id=bob", "prefix=bob/"])
def test_reading_one_document_takes_no_listing_parameters(query):
    with refused(match="only to listings"):
        confined(endpoints.own_document_or_listing, f"GET notes/ann?{query}", **READER)


def test_written_values_belong_to_the_user():
    assert confined(endpoints.update_own_document, "POST notes/ann", {}, **WRITER).fields == {"subject": "ann"}
    assert confined(endpoints.write_own_json, "PUT notes/ann", **WRITER).parameter("subject") == "ann"


@pytest.mark.parametrize("rule", [endpoints.update_own_document, endpoints.write_own_json])
def test_another_users_document_cannot_be_written(rule):
    with refused():
        confined(rule, "POST notes/bob", {}, **WRITER)


@pytest.mark.parametrize(
    ("rule", "needed", "other"), [(endpoints.export_own_data, "export", "erase"), (endpoints.erase_own_data, "erase", "export")]
)
def test_export_and_erasure_need_their_own_grant_and_cover_only_the_user(rule, needed, other):
    confined(rule, "GET ann", **{needed: True})
    with refused(match=f"may not {needed}"):
        confined(rule, "GET ann", **{other: True})
    for subject in (*OTHER_USERS, "ann/1"):
        with refused():
            confined(rule, f"GET {subject}", **{needed: True})
