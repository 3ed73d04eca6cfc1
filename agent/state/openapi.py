"""The state API's OpenAPI description, with schemas derived from `bodies` and `responses`. Tests check the routes against it."""

from typing import Any, Final

from agent.core.schema import TEXT, Schema, operation, ref, request_schema, response_schemas, with_operation_ids
from agent.runtime.api.plan import CONSISTENCIES
from agent.state import bodies
from agent.state import responses as r

OCTETS: Final = "application/octet-stream"

COMPONENTS: Final[dict[str, Schema]] = {
    **response_schemas(r.Error, r.Item, r.Page, r.Put, r.Deleted, r.Events, Txned=r.TxnResult),
    **response_schemas(r.SessionOpened, r.Session, r.SessionEnded, r.LeaseGranted, r.Leases, r.Kept, r.Revoked, Lease=r.LeaseDetails),
    **response_schemas(r.Held, r.Released, r.Lock, r.Queued, r.Election, r.Resigned),
    **response_schemas(r.Added, r.Counter, r.CounterDeleted, r.Entered, r.Left, r.Barrier),
    "Cas": request_schema(bodies.CasBody, require=["if"]),
    "Txn": request_schema(bodies.TxnBody),
    "SessionWish": request_schema(bodies.SessionBody),
    "LeaseWish": request_schema(bodies.LeaseBody),
    "Hold": request_schema(bodies.HoldBody, omit=["token"]),
    "Release": request_schema(bodies.HoldBody, omit=["ttl", "wait", "value", "value_base64"]),
    "Add": request_schema(bodies.CounterBody),
    "Enter": request_schema(bodies.BarrierBody, require=["parties"]),
    "Leave": request_schema(bodies.BarrierBody, omit=["ttl", "parties"]),
    # The other fields depend on the scope. The admin API describes them, as `Consensus` and `ConsensusRegions`.
    "Status": {"type": "object", "required": ["agent", "group", "role", "term", "leader", "applied", "revision", "ready", "reason"]},
}

_CONDITIONS: Final = {
    "if_revision": "only if the key was last modified at this revision; 0: the key does not exist",
    "if_version": "only if the key has this version (number of writes); 0: the key does not exist",
    "if_value": "only if the key has this value",
    "if_absent": "true: only if the key does not exist; false: only if it exists",
}
_BETWEEN: Final = {"prefix": "key prefix", "start": "start of the key range (inclusive)", "end": "end of the key range (exclusive)"}
_WATCHED: Final = {"key": "this key", **_BETWEEN, "after": "events after this revision", "values": "false: without values"}
_FRESH: Final = {
    "consistency": f"{', '.join(CONSISTENCIES)}: read consistency",
    "max_staleness": "maximum age of the data, as a duration; implies stale consistency",
}
_TIMEOUT: Final = {
    "timeout": "request timeout, as a duration; returns 504 when exceeded",
    "scope": "local: this group's state; global: state shared by all regions (requires a global group)",
}


def _errors(*statuses: int) -> dict[int, str]:
    return dict.fromkeys((400, 403, 413, 421, *statuses, 429, 503, 504), "Error")


def _read(summary: str, schema: str, *statuses: int, query: dict[str, str] | None = None, path: str = "") -> dict[str, Any]:
    return operation(
        summary, {200: schema, **_errors(*statuses)}, {**(query or {}), **_FRESH, **_TIMEOUT}, path={"name": path} if path else None
    )


def _write(
    summary: str,
    schema: str,
    *statuses: int,
    query: dict[str, str] | None = None,
    body: str = "",
    path: str = "",
    status: int = 200,
) -> dict[str, Any]:
    spec = operation(
        summary,
        {status: schema, **_errors(404, *statuses, 422, 507)},
        {**(query or {}), **_TIMEOUT},
        path={"name": path} if path else None,
    )
    if body:
        spec["requestBody"] = {"required": False, "content": {"application/json": {"schema": ref(body)}}}
    for name, description in _COMMAND_FIELDS.items():
        spec.setdefault("parameters", []).append({"name": name, "in": "header", "description": description, "schema": TEXT})
    return spec


_COMMAND_FIELDS: Final = {
    "Pilotfish-Session": "the session that deduplicates this request",
    "Pilotfish-Request": "the request's sequence number in the session",
    "Pilotfish-Acked": "the outcomes of all requests up to this number are known",
    "Idempotency-Key": "requests with the same key are executed once",
    "Idempotency-TTL": "how long the key is remembered (default: 1h, at most 24h)",
}


def _put_value() -> dict[str, Any]:
    spec = _write(
        "Store the request body as the key's value",
        "Put",
        404,
        412,
        query={"ttl": "a duration after which the key expires", "lease": "the key is deleted when this lease ends", **_CONDITIONS},
        path="the key, percent-encoded; slashes need no encoding",
    )
    spec["requestBody"] = {"required": False, "content": {OCTETS: {"schema": TEXT}}}
    for name in ("If-Match", "If-None-Match"):
        spec["parameters"].append({"name": name, "in": "header", "description": "an entity tag, or *", "schema": TEXT})
    return spec


def _get_value() -> dict[str, Any]:
    spec = _read("Get a key's raw value, or JSON if the client accepts it", "Item", 404, path="the key")
    spec["responses"]["200"]["content"][OCTETS] = {"schema": TEXT}
    return spec


def _stream(summary: str, query: dict[str, str], path: str = "") -> dict[str, Any]:
    spec = _read(summary, "text/event-stream", 404, query=query, path=path)
    spec["responses"]["101"] = {"description": "a WebSocket, if the client requested an upgrade"}
    return spec


_LOCK: Final = "the lock's name, percent-encoded"
_ELECTION: Final = "the election's name, percent-encoded"
_COUNTER: Final = "the counter's name, percent-encoded"
_BARRIER: Final = "the barrier's name, percent-encoded"
_PAGE: Final = {
    **_BETWEEN,
    "limit": "maximum number of results",
    "after": "the `next` value of the previous page",
    "keys_only": "without values",
    "count": "return only the count",
}
_HOLDER_QUERY: Final = {"lease": "the holder's lease", "owner": "the holder's owner string", "token": "the holder's token"}

PATHS: Final[dict[str, dict[str, dict[str, Any]]]] = {
    "/v1/kv": {
        "get": _read("List keys in order, paginated", "Page", query=_PAGE),
        "delete": _write("Delete keys, at most 1000 at once", "Deleted", query={**_BETWEEN, "limit": "maximum number of results"}),
    },
    "/v1/kv/{name}": {
        "get": _get_value(),
        "put": _put_value(),
        "delete": _write("Delete a key", "Deleted", 412, query=_CONDITIONS, path="the key"),
    },
    "/v1/cas": {"post": _write("Compare and set a value", "Put", 404, 412, body="Cas")},
    "/v1/txn": {"post": _write("Run a transaction: compare, then apply one of two operation lists atomically", "Txned", 404, body="Txn")},
    "/v1/watch": {"get": _stream("Watch changes as server-sent events or over a WebSocket", _WATCHED)},
    "/v1/events": {
        "get": _read(
            "Changes after a revision",
            "Events",
            410,
            query={**_WATCHED, "limit": "maximum number of results", "wait": "how long to wait for the first event"},
        )
    },
    "/v1/sessions": {"post": _write("Open a session", "SessionOpened", body="SessionWish", status=201)},
    "/v1/sessions/{name}": {
        "get": _read("A session", "Session", 404, path="its number"),
        "delete": _write("Close a session and release its resources", "SessionEnded", 404, path="its number"),
    },
    "/v1/sessions/{name}/keepalive": {
        "post": _write("Send a keep-alive", "Kept", 404, query={"acked": "as Pilotfish-Acked"}, path="the session's number")
    },
    "/v1/leases": {
        "get": _read("Leases", "Leases", query={"after": "only ids greater than this"}),
        "post": _write("Grant a lease", "LeaseGranted", body="LeaseWish", status=201),
    },
    "/v1/leases/{name}": {
        "get": _read("A lease and its keys", "Lease", 404, path="its number"),
        "delete": _write("Revoke a lease, deleting its keys and releasing its locks", "Revoked", 404, path="its number"),
    },
    "/v1/leases/{name}/keepalive": {"post": _write("Send a keep-alive", "Kept", 404, path="the lease's number")},
    "/v1/locks/{name}": {
        "get": _read("Get a lock's holder and waiters", "Lock", path=_LOCK),
        "post": _write("Acquire a lock, optionally waiting for it", "Held", 404, 409, body="Hold", path=_LOCK),
        "delete": _write("Release a lock, or cancel a wait", "Released", 404, 409, query=_HOLDER_QUERY, body="Release", path=_LOCK),
    },
    "/v1/elections/{name}": {
        "get": _read("Who leads", "Election", path=_ELECTION),
        "post": _write("Campaign for leadership", "Held", 404, 409, body="Hold", path=_ELECTION),
        "put": _write("Update the leader's value", "Held", 404, 409, body="Hold", path=_ELECTION),
        "delete": _write(
            "Resign leadership, or withdraw from the election", "Resigned", 404, 409, query=_HOLDER_QUERY, body="Release", path=_ELECTION
        ),
    },
    "/v1/elections/{name}/observe": {"get": _stream("Observe the leader and its changes as server-sent events", {}, _ELECTION)},
    "/v1/counters/{name}": {
        "get": _read("A counter", "Counter", path=_COUNTER),
        "post": _write(
            "Add to a counter", "Added", query={"add": "how much; 1", "value": "false: do not return the sum"}, body="Add", path=_COUNTER
        ),
        "delete": _write("Delete a counter", "CounterDeleted", path=_COUNTER),
    },
    "/v1/barriers/{name}": {"get": _read("A barrier", "Barrier", path=_BARRIER)},
    "/v1/barriers/{name}/enter": {
        "post": _write("Enter a barrier and wait for all parties", "Entered", 404, 409, body="Enter", path=_BARRIER)
    },
    "/v1/barriers/{name}/leave": {
        "post": _write("Leave a barrier and wait for all parties to leave", "Left", 404, 409, body="Leave", path=_BARRIER)
    },
    "/v1/status": {"get": operation("Group status from this agent's local view", {200: "Status", 403: "Error", 421: "Error"})},
}
PATHS["/v1/elections/{name}"]["post"]["responses"]["202"] = {
    "description": "Queued",
    "content": {"application/json": {"schema": ref("Queued")}},
}

PART: Final[dict[str, Any]] = {"paths": with_operation_ids(PATHS), "components": {"schemas": COMPONENTS}}
