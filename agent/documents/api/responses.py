"""The JSON responses of the document and subject APIs. The OpenAPI description is derived from these types."""

from typing import Any, NotRequired, TypedDict

from agent.documents.config import Level
from agent.documents.stats import ReplicaStatus


class DocumentStatus(ReplicaStatus):
    pass


class Served(TypedDict):
    consistency: Level
    degraded: bool
    session: str
    writes_lost: NotRequired[bool]
    unreachable_cells: NotRequired[list[str]]


class Page(TypedDict):
    cursor: str
    more: bool


class FieldConflict(TypedDict):
    path: list[str]
    values: list[Any]
    reason: str


class DocumentItem(TypedDict):
    collection: str
    id: str
    value: dict[str, Any] | None
    conflicts: list[FieldConflict]
    etag: NotRequired[str]
    expires_at: NotRequired[float]


class Document(DocumentItem, Served):
    pass


class DocumentPage(Page, Served):
    documents: list[DocumentItem]
    restarted: NotRequired[bool]
    reset: NotRequired[bool]


class DocumentWritten(Served):
    id: NotRequired[str]
    etag: NotRequired[str]
    alternative: NotRequired[str]
    dropped: NotRequired[list[str]]


class DocumentError(TypedDict):
    error: str
    detail: str
    applied: NotRequired[str]
    lasting: NotRequired[bool]
    permanent: NotRequired[bool]


class SubjectExport(Page):
    documents: list[DocumentItem]
    complete: bool
    pending: list[str]
    restricted: dict[str, list[str]]
    undecided: NotRequired[list[str]]


class SubjectErasure(TypedDict):
    complete: bool
    confirmed: list[str]
    pending: list[str]
    written_again: NotRequired[bool]
    not_covered: NotRequired[list[str]]
    stale_destinations: NotRequired[list[str]]
    replaced_stores: NotRequired[list[str]]
    undecided: NotRequired[list[str]]


class SubjectReadmitted(TypedDict):
    readmitted: str


class ReplicaStarted(TypedDict):
    replica: str


class ReplicaRetired(TypedDict):
    retired: str


class RepairStarted(TypedDict):
    documents: int
