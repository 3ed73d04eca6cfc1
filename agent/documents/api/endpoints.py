"""Declares the routes of the document and subject APIs, with their access and browser rules."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from msgspec import Struct

from agent.core.access import RequiredGrant
from agent.core.schema import ANYTHING, Named
from agent.documents.api import responses
from agent.documents.crdt.operations import DocumentUpdate
from agent.documents.indexes.planner import DocumentQuery
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Api, Endpoint, Parameter, ShortForm, for_browsers, needs, operation_of, path_of
from agent.runtime.api.user_request import UserRequest, forbidden, quoted

# -- access rules


def read_documents(call: Call) -> Iterator[RequiredGrant]:
    """A listing with `id` needs only that document."""
    is_listing = b"/" not in call.plan.name
    only = call.plan.parameters.get("id", b"") if is_listing else b""
    yield RequiredGrant("documents", "read", path_of(call) + only)


def read_collection(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("documents", "read", path_of(call))


def write_document(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("documents", "write", path_of(call))


def all_documents(call: Call) -> Iterator[RequiredGrant]:
    """A subject's data may be in any collection."""
    yield RequiredGrant("documents", operation_of(call), b"")


# -- browser rules: documents


def own_document(request: UserRequest) -> None:
    collection, _, document = request.name.partition("/")
    request.require("collection", request.grant.collections, collection, write=request.method != "GET")
    request.require_own("document", document)
    request.pass_token()


def own_document_or_listing(request: UserRequest) -> None:
    if "/" in request.name:
        if "id" in request.parameters or "prefix" in request.parameters:
            raise forbidden("id and prefix apply only to listings")
        own_document(request)
        return
    request.require("collection", request.grant.collections, request.name, write=False)
    if only := request.parameter("id"):
        request.require_own("id", only)
    else:
        request.narrow_prefix()


def update_own_document(request: UserRequest) -> None:
    own_document(request)
    request.set_field_to_user("subject")


def write_own_json(request: UserRequest) -> None:
    own_document(request)
    request.set_parameter_to_user("subject")


# -- browser rules: subjects


def _require_subject(request: UserRequest, action: str, is_granted: bool) -> None:
    if not is_granted or request.name != request.grant.user:
        raise forbidden(f"the token may not {action} the data of {quoted(request.name)}")
    request.parameters["persona"] = b"false"


def export_own_data(request: UserRequest) -> None:
    _require_subject(request, "export", request.grant.export)
    request.parameters["user_only"] = b"true"


def erase_own_data(request: UserRequest) -> None:
    _require_subject(request, "erase", request.grant.erase)
    if request.method == "DELETE":
        request.parameters["user_only"] = b"true"


class RepairRequest(Struct, frozen=True, forbid_unknown_fields=True):
    document: str = ""
    """As the status names it. Empty: all that differ."""
    discard: bool = False
    """Delete the entries that a peer lacks, instead of sending them again. Needs `document`."""


@dataclass(frozen=True, eq=False, kw_only=True)
class DocumentEndpoint(Endpoint[str]):
    """A route that runs at the owner of its partition.

    Its handler is `API.METHOD`. Agents forward requests under that name, so it must not change.
    """

    needs_data: bool = True
    """False: any agent with a store responds itself, even before it has joined."""
    is_query: bool = False
    """A POST that changes nothing."""
    is_idempotent: bool = False
    """What it writes has an ID, by which two replicas' copies merge into one. A retry then need not wait for another replica."""
    partition_by: Callable[[Call], str] | None = None
    """Finds the name that selects the request's partition. If that is empty, the name in the path does."""
    collection: str = ""
    """The one that an application's route works on."""

    @property
    def is_read(self) -> bool:
        return self.method == "GET" or self.is_query


CONSISTENCY: Final = (
    Parameter("level", "eventual, causal, bounded or strong"),
    Parameter("fallback", "The weakest acceptable level"),
    Parameter("max_staleness", "The bound of level bounded, such as 2s"),
    Parameter("session", "The session token of the previous response"),
)
AFTER: Final = Parameter("after", "The cursor of the previous response")
CONFLICTS: Final = Parameter("conflicts", "Only documents with unresolved conflicts")
ID: Final = Parameter("id", "Selects one document, memory or message")
LIMIT: Final = Parameter("limit", "The maximum number of results (default: 100)")
PREFIX: Final = Parameter("prefix", "Only results whose ID starts with this")
PERSONA: Final = Parameter("persona", "The name is a persona's: cover it and every user's chats with it. Not with a user token")
USER_ONLY: Final = Parameter("user_only", "`false` also covers the persona with this name, except with a user token")
REPEAT_AFTER: Final = Parameter("repeat_after", "Erase once more after this long, at most 24h, to cover work that is still running")
SKIP_DELETED: Final = Parameter("skip_deleted", "Leave out the documents that were deleted before the first page")
STARTED: Final = Parameter("started_ms", "The Unix time at which the work behind this write began. A later erasure of its user refuses it")
READ: Final = Parameter("read_ms", "The Unix time of the client's last read. A write with a field that has been erased since is refused")
SUBJECT: Final = Parameter("subject", "The user whose export and erasure include the written values")
TTL: Final = Parameter("ttl", "Delete the document after this long, such as 30m; none removes an earlier limit")
WAIT: Final = Parameter("wait", "How long to wait for changes or other replicas, at most 60s")

_JSON_OBJECT: Final = Named("JsonObject", ANYTHING)

_DOCUMENTS: Final = (
    DocumentEndpoint(
        "GET",
        "documents/{collection}/{id}",
        "documents.get",
        summary="Read a document",
        query=for_browsers(*CONSISTENCY),
        response=responses.Document,
        access=read_documents,
        browser=own_document_or_listing,
        whole_path=True,
        is_live=True,
        short_form=ShortForm(
            "documents/{collection}",
            summary="List or watch documents",
            query=for_browsers(*CONSISTENCY, AFTER, WAIT, LIMIT, ID, PREFIX, CONFLICTS, SKIP_DELETED),
            response=responses.DocumentPage,
        ),
    ),
    DocumentEndpoint(
        "POST",
        "documents/{collection}/{id}",
        "documents.update",
        summary="Update a document atomically",
        query=for_browsers(*CONSISTENCY, TTL, STARTED),
        body=DocumentUpdate,
        response=responses.DocumentWritten,
        access=write_document,
        browser=update_own_document,
        whole_path=True,
    ),
    DocumentEndpoint(
        "PUT",
        "documents/{collection}/{id}",
        "documents.put",
        summary="Replace a document with a JSON object",
        query=for_browsers(*CONSISTENCY, TTL, SUBJECT, STARTED, READ),
        body=_JSON_OBJECT,
        response=responses.DocumentWritten,
        access=write_document,
        browser=write_own_json,
        whole_path=True,
    ),
    DocumentEndpoint(
        "PATCH",
        "documents/{collection}/{id}",
        "documents.patch",
        summary="Apply a JSON merge patch",
        query=for_browsers(*CONSISTENCY, TTL, SUBJECT, STARTED, READ),
        body=_JSON_OBJECT,
        response=responses.DocumentWritten,
        access=write_document,
        browser=write_own_json,
        whole_path=True,
    ),
    DocumentEndpoint(
        "DELETE",
        "documents/{collection}/{id}",
        "documents.delete",
        summary="Delete a document",
        query=for_browsers(*CONSISTENCY),
        response=responses.DocumentWritten,
        access=write_document,
        browser=own_document,
        whole_path=True,
    ),
    DocumentEndpoint(
        "POST",
        "queries/{collection}",
        "queries.query",
        summary="Find documents by indexed fields",
        query=CONSISTENCY,
        body=DocumentQuery,
        response=responses.DocumentPage,
        access=read_collection,
        is_query=True,
    ),
)

_REPLICATION: Final = (
    DocumentEndpoint(
        "GET",
        "documents",
        "documents.status",
        summary="Replication status",
        response=responses.DocumentStatus,
        access=needs(RequiredGrant("documents", role="viewer")),
        needs_data=False,
    ),
    DocumentEndpoint(
        "POST",
        "repairs",
        "documents.repair",
        summary="Repair the documents that differ between replicas",
        body=RepairRequest,
        response=responses.RepairStarted,
        needs_data=False,
    ),
    DocumentEndpoint(
        "POST",
        "replicas",
        "documents.bootstrap",
        summary="Let a new or restored replica serve without waiting for the others",
        response=responses.ReplicaStarted,
        needs_data=False,
    ),
    DocumentEndpoint(
        "DELETE",
        "replicas/{id}",
        "documents.retire",
        summary="Stop waiting for a lost replica",
        response=responses.ReplicaRetired,
        needs_data=False,
    ),
)

_SUBJECTS: Final = (
    DocumentEndpoint(
        "GET",
        "subjects/{name}",
        "subjects.export",
        summary="Export a user's or persona's data",
        query=for_browsers(AFTER, WAIT, PERSONA, USER_ONLY),
        response=responses.SubjectExport,
        access=all_documents,
        browser=export_own_data,
        browser_cost=20,
        is_audited=True,
    ),
    DocumentEndpoint(
        "DELETE",
        "subjects/{name}",
        "subjects.erase",
        summary="Erase a user's or persona's data everywhere",
        query=for_browsers(WAIT, REPEAT_AFTER, PERSONA, USER_ONLY),
        response=responses.SubjectErasure,
        access=all_documents,
        browser=erase_own_data,
        browser_cost=100,
        is_audited=True,
    ),
    DocumentEndpoint(
        "GET",
        "subjects/{name}/erasure",
        "subjects.erasure_status",
        summary="Check an erasure",
        query=for_browsers(WAIT, PERSONA),
        response=responses.SubjectErasure,
        access=all_documents,
        browser=erase_own_data,
        browser_cost=20,
    ),
    DocumentEndpoint(
        "POST",
        "subjects/{name}/return",
        "documents.readmit",
        summary="Declare that an erased user is back, so that others may write about them again",
        response=responses.SubjectReadmitted,
        access=all_documents,
        is_audited=True,
        is_idempotent=True,
        partition_by=lambda call: call.plan.name.decode(errors="replace"),
    ),
)

API: Final = Api(
    endpoints=(*_DOCUMENTS, *_REPLICATION, *_SUBJECTS),
    error=responses.DocumentError,
    errors=(400, 401, 403, 404, 409, 412, 413, 422, 429, 503, 504, 507),
    path_parameters=dict.fromkeys(("collection", "id", "name"), "Percent-encoded UTF-8"),
    closed_responses=True,
    body_prefix="documents.",
)
