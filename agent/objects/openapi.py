"""OpenAPI description of the object API. Tests check the routes and responses against it."""

from typing import Any, Final

from agent.core.objects.policy import DATA_TYPES
from agent.core.schema import COUNT, FLAG, NUMBER, TEXT, Schema, array, fields, mapping, one_of, operation, or_null
from agent.objects.interfaces import LAYERS

DURATION: Final[Schema] = {"anyOf": [NUMBER, TEXT]}
_KEY: Final = {"key_": TEXT, "key_base64_": TEXT}
_VALUE: Final = {"value_": TEXT, "value_base64_": TEXT}
_KIND: Final = one_of("octets", "json", "msgpack")
_KEYS: Final = array({"anyOf": [TEXT, fields(**_KEY)]})
COMPONENTS: Final[dict[str, Schema]] = {
    "ObjectError": fields(error=TEXT, detail=TEXT, applied_=one_of("no", "unknown"), current_=or_null(TEXT), allow_=TEXT),
    "ObjectWritten": fields(version=TEXT, stored=array(one_of("l1", "peer", "l2", "l3")), degraded_=TEXT),
    "ObjectGone": {
        "anyOf": [
            fields(version=TEXT, stored=array(TEXT), degraded_=TEXT),
            fields(released=FLAG),
        ]
    },
    "ObjectsPurged": fields(purged_here=COUNT, degraded_=TEXT),
    "ObjectBatch": fields(
        get_=_KEYS,
        delete_=_KEYS,
        put_=array(
            fields(
                **_KEY,
                **_VALUE,
                json_={},
                kind_=_KIND,
                negative_=FLAG,
                ttl_=DURATION,
                stale_=DURATION,
                tags_=array(TEXT),
                type_=one_of(*DATA_TYPES),
                affinity_=TEXT,
                cost_=DURATION,
            )
        ),
    ),
    "ObjectBatchDone": {
        "anyOf": [
            fields(
                objects=array(
                    fields(
                        **_KEY,
                        **_VALUE,
                        cache=one_of(*LAYERS),
                        found=FLAG,
                        version_=TEXT,
                        age_s_=NUMBER,
                        kind_=_KIND,
                        negative_=FLAG,
                        degraded_=TEXT,
                    )
                )
            ),
            fields(
                results=array(
                    fields(
                        version_=TEXT, stored_=array(TEXT), degraded_=TEXT, error_=TEXT, detail_=TEXT, applied_=TEXT, current_=or_null(TEXT)
                    )
                )
            ),
        ]
    },
    "HotObjects": fields(
        rate=NUMBER,
        hot=COUNT,
        objects=array(fields(namespace=TEXT, key=TEXT, rate=NUMBER, here=NUMBER, agents=COUNT, hot=FLAG, held=FLAG)),
        keys=mapping(NUMBER),
    ),
    "Objects": fields(
        policy=TEXT,
        size_bytes=COUNT,
        used_bytes=COUNT,
        entries=COUNT,
        leases=COUNT,
        waiting=COUNT,
        namespaces=mapping(
            fields(
                entries=COUNT,
                bytes=COUNT,
                inserts=COUNT,
                evictions=COUNT,
                purged=COUNT,
                rejected=COUNT,
                data_type=one_of(*DATA_TYPES),
                quota_bytes=COUNT,
            )
        ),
        tiers=array(fields(name=TEXT, available=FLAG, writable=FLAG, queued=COUNT, queued_bytes=COUNT, oldest_queued_s=NUMBER)),
    ),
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
_IN_NAMES: Final = str.maketrans({"/": "_", ".": "_", "{": None, "}": None})
for _path, _methods in PATHS.items():
    for _method, _one in _methods.items():
        _one["operationId"] = _method + _path.translate(_IN_NAMES)

PART: Final[dict[str, Any]] = {"paths": PATHS, "components": {"schemas": COMPONENTS}}
