"""The object API's OpenAPI description, with schemas derived from `bodies` and `responses`. Tests check the routes against it."""

from typing import Any, Final

from agent.core.schema import TEXT, Schema, operation, ref, request_schema, response_schema, response_schemas, with_operation_ids
from agent.objects import responses as r
from agent.objects.bodies import BatchBody

COMPONENTS: Final[dict[str, Schema]] = {
    **response_schemas(r.ObjectError, r.ObjectWritten, r.ObjectsPurged, r.Objects, HotObjects=r.HotListing),
    "ObjectGone": {"anyOf": [response_schema(r.ObjectWritten), response_schema(r.FillReleased)]},
    "ObjectBatch": request_schema(BatchBody),
    **response_schemas(ObjectBatchRead=r.BatchRead, ObjectBatchWritten=r.BatchWritten),
    "ObjectBatchDone": {"anyOf": [ref("ObjectBatchRead"), ref("ObjectBatchWritten")]},
}
_OBJECT: Final = {
    "namespace": "1 to 64 letters, digits, dots, dashes, underscores",
    "key": "the rest of the path, percent-encoded",
}
_SPACE: Final = {"namespace": _OBJECT["namespace"]}


def _answers(good: str, *statuses: int) -> dict[int, str]:
    return {200: good, **dict.fromkeys((400, 403, 404, 413, 421, *statuses, 429, 500, 503, 504, 507), "ObjectError")}


PATHS: Final[dict[str, Any]] = {
    "/v1/hot": {
        "get": operation(
            "The fleet's most requested objects, from local data",
            {200: "HotObjects", 400: "ObjectError", 403: "ObjectError", 421: "ObjectError"},
            {"limit": "maximum number of objects (default: 20)"},
        )
    },
    "/v1/objects": {"get": operation("Statistics of this agent's object cache", {200: "Objects", 403: "ObjectError", 421: "ObjectError"})},
    "/v1/objects/{namespace}": {
        "post": operation("Get, put or delete a batch of objects", _answers("ObjectBatchDone"), None, "ObjectBatch", _SPACE),
        "delete": operation(
            "Purge a tag, or the namespace",
            _answers("ObjectsPurged", 422),
            {"tag": "purge objects with this tag", "all": "true: everything"},
            path=_SPACE,
        ),
    },
    "/v1/objects/{namespace}/{key}": {
        "get": operation(
            "Get an object, or a fill lease to load it",
            _answers("application/octet-stream,application/json,application/msgpack"),
            {
                "lease": "on a miss, request a fill lease of this duration; empty: the configured duration",
                "wait": "maximum time to wait while another client loads the object",
                "refresh": "true: request a reload even if the object is fresh",
                "fresh": "true: never return a stale object",
                "timeout": "request timeout (default: 5s)",
            },
            path=_OBJECT,
        ),
        "put": operation(
            "Put an object; Pilotfish-Fill completes a fill lease; If-Match or If-None-Match: * makes it a compare-and-set",
            _answers("ObjectWritten", 409, 412, 422),
            {
                "ttl": "how long it is fresh",
                "stale": "how long it may be served stale after that",
                "tags": "separated by commas",
                "type": "its data type",
                "affinity": "where it belongs: empty, local, or a region",
                "cost": "how long the object took to load",
                "negative": "true: there is no such object",
            },
            path=_OBJECT,
        ),
        "delete": operation(
            "Delete an object, or (fill) release its fill lease",
            _answers("ObjectGone", 422),
            {"fill": "the lease number from Pilotfish-Fill"},
            path=_OBJECT,
        ),
    },
}
for _method in ("put", "delete"):
    PATHS["/v1/objects/{namespace}/{key}"][_method].setdefault("parameters", []).append(
        {
            "name": "Idempotency-Key",
            "in": "header",
            "description": "this agent replays its response to a request with the same key",
            "schema": TEXT,
        }
    )
PATHS["/v1/objects/{namespace}/{key}"]["put"]["requestBody"] = {
    "required": True,
    "content": {kind: {"schema": {}} for kind in ("application/octet-stream", "application/json", "application/msgpack")},
}
PATHS["/v1/objects/{namespace}/{key}"]["get"]["responses"]["304"] = {"description": "The object's version matches If-None-Match"}

PART: Final[dict[str, Any]] = {"paths": with_operation_ids(PATHS), "components": {"schemas": COMPONENTS}}
