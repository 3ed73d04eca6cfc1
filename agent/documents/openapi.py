"""The OpenAPI description of the document and persona routes."""

import re
from typing import Any, Final

import msgspec

from agent.core.schema import ANYTHING, COUNT, FLAG, NUMBER, TEXT, Schema, array, fields, mapping, one_of, operation, or_null
from agent.documents.config import LEVELS

STATUS: Final = fields(
    replica=TEXT,
    region=TEXT,
    storage=one_of("sqlite", "postgres", "none"),
    error=TEXT,
    replicating=FLAG,
    collections=array(TEXT),
    lag_ms=or_null(NUMBER),
    backlog=COUNT,
    conflicts=COUNT,
    replicas=array(fields(id=TEXT, name=TEXT, region=TEXT, reachable=FLAG, staleness_s=NUMBER, backlog=COUNT, problem_=TEXT)),
    format_=COUNT,
    joining_=FLAG,
    partitions_=mapping(COUNT),
    servers_=array(COUNT),
    upgrade_=or_null(NUMBER),
)
_SERVED: Final = {"consistency": one_of(*LEVELS), "degraded": FLAG, "session": TEXT, "writes_lost_": FLAG}
_CONFLICT: Final = fields(path=array(TEXT), values=array({}), reason=TEXT)
_DOCUMENT: Final = {
    "collection": TEXT,
    "id": TEXT,
    "value": or_null(ANYTHING),
    "conflicts": array(_CONFLICT),
    "etag_": TEXT,
    "expires_at_": NUMBER,
}
_PAGE: Final = {"documents": array(fields(**_DOCUMENT)), "cursor": TEXT, "more": FLAG}
_RESPONSES: Final[dict[str, Schema]] = {
    "DocumentStatus": STATUS,
    "Document": fields(**_DOCUMENT, **_SERVED),
    "DocumentPage": fields(**_PAGE, **_SERVED),
    "DocumentWritten": fields(id_=TEXT, etag_=TEXT, **_SERVED),
    "DocumentError": {**fields(error=TEXT, detail=TEXT, applied_=TEXT), "additionalProperties": True},
    "SubjectExport": fields(**_PAGE, complete=FLAG, pending=array(TEXT), restricted=mapping(array(TEXT))),
    "SubjectErasure": fields(complete=FLAG, confirmed=array(TEXT), pending=array(TEXT)),
    "ReplicaRetired": fields(retired=TEXT),
    "Memories": fields(
        memories=array(fields(id=TEXT, content=TEXT, importance=NUMBER, time=NUMBER, user=or_null(TEXT), score=NUMBER)), **_SERVED
    ),
    "Emotions": fields(emotions=mapping(NUMBER), **_SERVED),
    "Relationships": fields(relationships=mapping(mapping(NUMBER)), **_SERVED),
    "Messages": fields(messages=array(fields(id=TEXT, author=TEXT, content=TEXT, reply_to=or_null(TEXT), time=NUMBER)), **_SERVED),
}
_PARAMETERS: Final = {
    "level": "eventual, causal, bounded or strong",
    "fallback": "The weakest acceptable level",
    "max_staleness": "The bound of level bounded, such as 2s",
    "session": "The session token of the previous response",
    "after": "The cursor of the previous response",
    "wait": "How long to wait for changes or other replicas, at most 60s",
    "limit": "The maximum number of results (default: 100)",
    "id": "Selects one document or memory",
    "conflicts": "Only documents with unresolved conflicts",
    "prefix": "Only documents whose ID starts with this",
    "ttl": "Delete the document after this long, such as 30m; none removes an earlier limit",
    "before": "Only messages before the one with this ID",
    "user": "Selects one user",
    "conversation": "The conversation's ID",
}
_LEVEL: Final = "level fallback max_staleness session"
_ROUTES: Final = (
    ("get documents", "Replication status", "", "DocumentStatus", ""),
    ("post documents", "Convert the cluster's stores to the partitioned format", "FormatUpgrade", "DocumentStatus", ""),
    ("get documents/{collection}", "List or watch documents", "", "DocumentPage", f"{_LEVEL} after wait limit id prefix conflicts"),
    ("get documents/{collection}/{id}", "Read a document", "", "Document", _LEVEL),
    ("post documents/{collection}/{id}", "Update a document atomically", "DocumentUpdate", "DocumentWritten", f"{_LEVEL} ttl"),
    ("delete documents/{collection}/{id}", "Delete a document", "", "DocumentWritten", _LEVEL),
    ("get subjects/{name}", "Export a user's or persona's data", "", "SubjectExport", "after wait"),
    ("delete subjects/{name}", "Erase a user's or persona's data everywhere", "", "SubjectErasure", "wait"),
    ("get subjects/{name}/erasure", "Check an erasure", "", "SubjectErasure", "wait"),
    ("delete replicas/{id}", "Stop waiting for a lost replica", "", "ReplicaRetired", ""),
    ("post personas/{name}/memories", "Store a memory", "NewMemory", "DocumentWritten", _LEVEL),
    ("delete personas/{name}/memories", "Remove a memory", "", "DocumentWritten", f"{_LEVEL} id"),
    ("post personas/{name}/recall", "Recall memories", "RecallQuery", "Memories", _LEVEL),
    ("get personas/{name}/emotions", "Read emotions", "", "Emotions", _LEVEL),
    ("post personas/{name}/emotions", "Change emotions", "EmotionChange", "DocumentWritten", _LEVEL),
    ("get personas/{name}/relationships", "Read relationships", "", "Relationships", f"{_LEVEL} user"),
    ("post personas/{name}/relationships", "Change a relationship", "RelationshipChange", "DocumentWritten", _LEVEL),
    ("get personas/{name}/messages", "Read a conversation", "", "Messages", f"{_LEVEL} conversation limit before"),
    ("post personas/{name}/messages", "Add a message", "NewMessage", "DocumentWritten", _LEVEL),
)


def describe() -> dict[str, Any]:
    from agent.core.crdt.operations import DocumentUpdate
    from agent.documents.api import FormatUpgrade
    from agent.documents.personas import model

    bodies = (
        DocumentUpdate,
        FormatUpgrade,
        model.NewMemory,
        model.RecallQuery,
        model.EmotionChange,
        model.RelationshipChange,
        model.NewMessage,
    )
    _, requests = msgspec.json.schema_components(bodies, ref_template="#/components/schemas/documents.{name}")
    errors = dict.fromkeys((400, 403, 404, 409, 412, 413, 422, 429, 503, 504, 507), "DocumentError")
    paths: dict[str, dict[str, Any]] = {}
    for route, summary, body, response, parameters in _ROUTES:
        method, path = route.split()
        query = {name: _PARAMETERS[name] for name in parameters.split()}
        names = dict.fromkeys(re.findall(r"{(\w+)}", path), "Percent-encoded UTF-8")
        described = operation(summary, {200: response, **errors}, query, body and f"documents.{body}", names)
        paths.setdefault(f"/v1/{path}", {})[method] = {**described, "operationId": "_".join([method, "v1", *re.findall(r"\w+", path)])}
    return {"paths": paths, "components": {"schemas": _RESPONSES | {f"documents.{name}": schema for name, schema in requests.items()}}}
