"""Declares the routes of the object API."""

from collections.abc import Iterator
from typing import Final

from msgspec.json import Decoder

from agent.cache.objects import api, responses
from agent.cache.objects.request_options import BatchBody, key_of
from agent.core.access import Operation, RequiredGrant
from agent.core.schema import Named
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Api, Endpoint, Media, Parameter, ShortForm, needs, operation_of, path_of

_BATCH: Final = Decoder(BatchBody)
_VALUE_TYPES: Final = ("application/octet-stream", "application/json", "application/msgpack")
_ERRORS: Final = (400, 404, 413, 429, 500, 503, 504, 507)
_IDEMPOTENCY_KEY: Final = Parameter("Idempotency-Key", "this agent replays its response to a request with the same key")


def _object_access(call: Call) -> Iterator[RequiredGrant]:
    """A read that takes a fill lease counts as a write, because it makes other callers wait."""
    fills = "lease" in call.plan.parameters or call.plan.flag("refresh")
    yield RequiredGrant("objects", "write" if fills else operation_of(call), path_of(call))


def _batch_access(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("objects")
    body = call.read_body(_BATCH)
    body.check()
    operation: Operation = "read" if body.get else "write"
    for item in (*body.get, *body.put, *body.delete):
        yield RequiredGrant("objects", operation, path_of(call) + key_of(item))


_ENDPOINTS: Final = (
    Endpoint(
        "GET",
        "objects/{namespace}/{key}",
        api.get,
        summary="Get an object, or a fill lease to load it",
        query=(
            Parameter("lease", "on a miss, request a fill lease of this duration; empty: the configured duration"),
            Parameter("wait", "maximum time to wait while another client loads the object"),
            Parameter("refresh", "true: request a reload even if the object is fresh"),
            Parameter("fresh", "true: never return a stale object"),
            Parameter("timeout", "request timeout (default: 5s)"),
        ),
        response=Media(_VALUE_TYPES),
        other_responses={304: "The object's version matches If-None-Match"},
        errors=_ERRORS,
        access=_object_access,
        whole_path=True,
    ),
    Endpoint(
        "PUT",
        "objects/{namespace}/{key}",
        api.put,
        summary="Put an object; Pilotfish-Fill completes a fill lease; If-Match or If-None-Match: * makes it a compare-and-set",
        query=(
            Parameter("ttl", "how long it is fresh"),
            Parameter("stale", "how long it may be served stale after that"),
            Parameter("tags", "separated by commas"),
            Parameter("type", "its data type"),
            Parameter("affinity", "where it belongs: empty, local, or regions separated by commas"),
            Parameter("cost", "how long the object took to load"),
            Parameter("negative", "true: there is no such object"),
        ),
        headers=(_IDEMPOTENCY_KEY,),
        body=Media(_VALUE_TYPES, schema={}),
        response=responses.ObjectWritten,
        errors=(*_ERRORS, 409, 412, 422),
        access=_object_access,
        whole_path=True,
    ),
    Endpoint(
        "DELETE",
        "objects/{namespace}/{key}",
        api.delete,
        summary="Delete an object, or (fill) release its fill lease",
        query=(Parameter("fill", "the lease number from Pilotfish-Fill"),),
        headers=(_IDEMPOTENCY_KEY,),
        response=Named("ObjectGone", (responses.ObjectWritten, responses.FillReleased)),
        errors=(*_ERRORS, 422),
        access=_object_access,
        whole_path=True,
        short_form=ShortForm(
            "objects/{namespace}",
            summary="Purge a tag, or the namespace",
            query=(Parameter("tag", "purge objects with this tag"), Parameter("all", "true: everything")),
            response=responses.ObjectsPurged,
        ),
    ),
    Endpoint(
        "POST",
        "objects/{namespace}",
        api.batch,
        summary="Get, put or delete a batch of objects",
        body=Named("ObjectBatch", BatchBody),
        response=Named(
            "ObjectBatchDone",
            (Named("ObjectBatchRead", responses.BatchRead), Named("ObjectBatchWritten", responses.BatchWritten)),
        ),
        errors=_ERRORS,
        access=_batch_access,
        whole_path=True,
    ),
    Endpoint(
        "GET",
        "objects",
        api.status,
        summary="Statistics of this agent's object cache",
        response=responses.Objects,
        access=needs(RequiredGrant("objects", role="viewer")),
    ),
    Endpoint(
        "GET",
        "hot",
        api.hot,
        summary="The fleet's most requested objects, from local data",
        query=(Parameter("limit", "maximum number of objects (default: 20)"),),
        response=Named("HotObjects", responses.HotListing),
        errors=(400,),
        access=needs(RequiredGrant("objects", "read", b"")),
    ),
)
API: Final = Api(
    endpoints=_ENDPOINTS,
    error=responses.ObjectError,
    errors=(403, 421),
    path_parameters={
        "namespace": "1 to 64 letters, digits, dots, dashes, underscores",
        "key": "the rest of the path, percent-encoded",
    },
    inline_schemas=True,
)
"""Its owner is an `ObjectsApi`."""
