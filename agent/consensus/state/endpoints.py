"""Declares the routes of the state API."""

from dataclasses import replace
from typing import Final

from agent.consensus.state import barriers, bodies, counters, kv, leases, locks, responses, rules, txn, watches
from agent.consensus.state.context import StateContext
from agent.consensus.state.declaration import StateEndpoint
from agent.core.access import RequiredGrant
from agent.core.schema import Named
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Api, Media, Parameter, needs
from agent.runtime.api.plan import CONSISTENCIES

_RANGE: Final = (
    Parameter("prefix", "key prefix"),
    Parameter("start", "start of the key range (inclusive)"),
    Parameter("end", "end of the key range (exclusive)"),
)
_LIMIT: Final = Parameter("limit", "maximum number of results")
_CONDITIONS: Final = (
    Parameter("if_revision", "only if the key was last modified at this revision; 0: the key does not exist"),
    Parameter("if_version", "only if the key has this version (number of writes); 0: the key does not exist"),
    Parameter("if_value", "only if the key has this value"),
    Parameter("if_absent", "true: only if the key does not exist; false: only if it exists"),
)
_BYTES: Final = ("application/octet-stream",)

_KEYS: Final = (
    StateEndpoint(
        "GET",
        "kv",
        kv.page,
        summary="List keys in order, paginated",
        query=(
            *_RANGE,
            _LIMIT,
            Parameter("after", "the `next` value of the previous page"),
            Parameter("keys_only", "without values"),
            Parameter("count", "return only the count"),
        ),
        response=responses.Page,
        access=rules.key_range,
        keys=rules.key_range,
        is_remote_read=True,
    ),
    StateEndpoint(
        "DELETE",
        "kv",
        kv.delete_range,
        summary="Delete keys, at most 1000 at once",
        query=(*_RANGE, _LIMIT),
        response=responses.Deleted,
        access=rules.key_range,
        keys=rules.key_range,
        is_audited=True,
    ),
    StateEndpoint(
        "GET",
        "kv/{name}",
        kv.get,
        summary="Get a key's raw value, or JSON if the client accepts it",
        name_description="the key",
        response=Media(_BYTES, json=responses.Item),
        errors=(404,),
        access=rules.named_key,
        keys=rules.named_key,
        whole_path=True,
        is_remote_read=True,
    ),
    StateEndpoint(
        "PUT",
        "kv/{name}",
        kv.put,
        summary="Store the request body as the key's value",
        name_description="the key, percent-encoded; slashes need no encoding",
        query=(
            Parameter("ttl", "a duration after which the key expires"),
            Parameter("lease", "the key is deleted when this lease ends"),
            *_CONDITIONS,
        ),
        headers=(Parameter("If-Match", "an entity tag, or *"), Parameter("If-None-Match", "an entity tag, or *")),
        body=Media(_BYTES),
        response=responses.Put,
        errors=(412,),
        access=rules.named_key,
        keys=rules.named_key,
        leases=rules.lease_in_query,
        whole_path=True,
    ),
    StateEndpoint(
        "DELETE",
        "kv/{name}",
        kv.delete,
        summary="Delete a key",
        name_description="the key",
        query=_CONDITIONS,
        response=responses.Deleted,
        errors=(412,),
        access=rules.named_key,
        keys=rules.named_key,
        whole_path=True,
    ),
    StateEndpoint(
        "POST",
        "cas",
        kv.cas,
        summary="Compare and set a value",
        body=Named("Cas", bodies.CasBody, require=("if",)),
        response=responses.Put,
        errors=(412,),
        access=rules.compare_and_set,
        keys=rules.compare_and_set,
        leases=rules.lease_in_body(bodies.CasBody),
    ),
    StateEndpoint(
        "POST",
        "txn",
        txn.txn,
        summary="Run a transaction: compare, then apply one of two operation lists atomically",
        body=Named("Txn", bodies.TxnBody),
        response=Named("Txned", responses.TxnResult),
        access=rules.transaction,
        keys=rules.transaction,
        leases=rules.leases_in_transaction,
    ),
)

_WATCHED: Final = (
    Parameter("key", "this key"),
    *_RANGE,
    Parameter("after", "events after this revision"),
    Parameter("values", "false: without values"),
)
_EVENT_STREAM: Final = Media(("text/event-stream",))
_WEBSOCKET: Final = {101: "a WebSocket, if the client requested an upgrade"}

_WATCHES: Final = (
    StateEndpoint(
        "GET",
        "watch",
        watches.watch,
        summary="Watch changes as server-sent events or over a WebSocket",
        query=_WATCHED,
        response=_EVENT_STREAM,
        other_responses=_WEBSOCKET,
        errors=(404,),
        access=rules.watch,
        keys=rules.watch,
        endless=True,
    ),
    StateEndpoint(
        "GET",
        "events",
        watches.events,
        summary="Changes after a revision",
        query=(*_WATCHED, _LIMIT, Parameter("wait", "how long to wait for the first event")),
        response=responses.Events,
        errors=(410,),
        access=rules.watched_range,
        keys=rules.watched_range,
        is_remote_read=True,
    ),
)

# Sessions and leases have no names that a grant could cover. Access control checks their owners instead.
_ANY_READER: Final = needs(RequiredGrant("state", "read"))
_ANY_WRITER: Final = needs(RequiredGrant("state", "write"))

_SESSIONS: Final = (
    StateEndpoint(
        "POST",
        "sessions",
        leases.open_session,
        summary="Open a session",
        body=Named("SessionWish", bodies.SessionBody),
        response=responses.SessionOpened,
        status=201,
        access=_ANY_READER,
    ),
    StateEndpoint(
        "GET",
        "sessions/{name}",
        leases.one_session,
        summary="A session",
        name_description="its number",
        response=responses.Session,
        errors=(404,),
        access=_ANY_READER,
        keys=rules.keys_of_session,
        leases=rules.session_in_path,
        is_remote_read=True,
    ),
    StateEndpoint(
        "DELETE",
        "sessions/{name}",
        leases.end_session,
        summary="Close a session and release its resources",
        name_description="its number",
        response=responses.SessionEnded,
        access=_ANY_READER,
        keys=rules.keys_of_session,
        leases=rules.session_in_path,
    ),
    StateEndpoint(
        "POST",
        "sessions/{name}/keepalive",
        leases.keep_session,
        summary="Send a keep-alive",
        name_description="the session's number",
        query=(Parameter("acked", "as Pilotfish-Acked"),),
        response=responses.Kept,
        access=_ANY_READER,
        leases=rules.session_in_path,
    ),
)

_LEASES: Final = (
    StateEndpoint(
        "GET",
        "leases",
        leases.all_leases,
        summary="Leases",
        query=(Parameter("after", "only ids greater than this"),),
        response=responses.Leases,
        access=needs(RequiredGrant("state", "read", b"")),
        is_remote_read=True,
    ),
    StateEndpoint(
        "POST",
        "leases",
        leases.grant,
        summary="Grant a lease",
        body=Named("LeaseWish", bodies.LeaseBody),
        response=responses.LeaseGranted,
        status=201,
        access=_ANY_WRITER,
    ),
    StateEndpoint(
        "GET",
        "leases/{name}",
        leases.one_lease,
        summary="A lease and its keys",
        name_description="its number",
        response=Named("Lease", responses.LeaseDetails),
        errors=(404,),
        access=_ANY_READER,
        keys=rules.keys_of_lease,
        leases=rules.lease_in_path,
        is_remote_read=True,
    ),
    StateEndpoint(
        "DELETE",
        "leases/{name}",
        leases.revoke,
        summary="Revoke a lease, deleting its keys and releasing its locks",
        name_description="its number",
        response=responses.Revoked,
        access=_ANY_WRITER,
        keys=rules.keys_of_lease,
        leases=rules.lease_in_path,
    ),
    StateEndpoint(
        "POST",
        "leases/{name}/keepalive",
        leases.keep,
        summary="Send a keep-alive",
        name_description="the lease's number",
        response=responses.Kept,
        access=_ANY_WRITER,
        leases=rules.lease_in_path,
    ),
)

# Releasing, resigning, proclaiming and leaving declare no `leases`: they change only a name that the caller may write.
_HOLD: Final = Named("Hold", bodies.HoldBody, omit=("token",))
_RELEASE: Final = Named("Release", bodies.HoldBody, omit=("ttl", "wait", "value", "value_base64"))
_HOLDER: Final = (
    Parameter("lease", "the holder's lease"),
    Parameter("owner", "the holder's owner string"),
    Parameter("token", "the holder's token"),
)

_LOCKS: Final = (
    StateEndpoint(
        "GET",
        "locks/{name}",
        locks.one_lock,
        summary="Get a lock's holder and waiters",
        response=responses.Lock,
        access=rules.named_primitive,
        is_remote_read=True,
    ),
    StateEndpoint(
        "POST",
        "locks/{name}",
        locks.acquire,
        summary="Acquire a lock, optionally waiting for it",
        body=_HOLD,
        response=responses.Held,
        errors=(409,),
        access=rules.named_primitive,
        leases=rules.lease_in_body(bodies.HoldBody),
    ),
    StateEndpoint(
        "DELETE",
        "locks/{name}",
        locks.release,
        summary="Release a lock, or cancel a wait",
        query=_HOLDER,
        body=_RELEASE,
        response=responses.Released,
        errors=(409,),
        access=rules.named_primitive,
    ),
)

_ELECTIONS: Final = (
    StateEndpoint(
        "GET",
        "elections/{name}",
        locks.one_election,
        summary="Who leads",
        response=responses.Election,
        access=rules.named_primitive,
        is_remote_read=True,
    ),
    StateEndpoint(
        "POST",
        "elections/{name}",
        locks.campaign,
        summary="Campaign for leadership",
        body=_HOLD,
        response=responses.Held,
        other_responses={202: responses.Queued},
        errors=(409,),
        access=rules.named_primitive,
        leases=rules.lease_in_body(bodies.HoldBody),
    ),
    StateEndpoint(
        "PUT",
        "elections/{name}",
        locks.proclaim,
        summary="Update the leader's value",
        body=_HOLD,
        response=responses.Held,
        errors=(409,),
        access=rules.named_primitive,
    ),
    StateEndpoint(
        "DELETE",
        "elections/{name}",
        locks.resign,
        summary="Resign leadership, or withdraw from the election",
        query=_HOLDER,
        body=_RELEASE,
        response=responses.Resigned,
        errors=(409,),
        access=rules.named_primitive,
    ),
    StateEndpoint(
        "GET",
        "elections/{name}/observe",
        watches.observe,
        summary="Observe the leader and its changes as server-sent events",
        response=_EVENT_STREAM,
        other_responses=_WEBSOCKET,
        errors=(404,),
        access=rules.named_primitive,
        endless=True,
    ),
)

_COUNTERS: Final = (
    StateEndpoint(
        "GET",
        "counters/{name}",
        counters.get,
        summary="A counter",
        response=responses.Counter,
        access=rules.named_primitive,
        is_remote_read=True,
    ),
    StateEndpoint(
        "POST",
        "counters/{name}",
        counters.add,
        summary="Add to a counter",
        query=(Parameter("add", "how much; 1"), Parameter("value", "false: do not return the sum")),
        body=Named("Add", bodies.CounterBody),
        response=responses.Added,
        access=rules.named_primitive,
    ),
    StateEndpoint(
        "DELETE",
        "counters/{name}",
        counters.delete,
        summary="Delete a counter",
        response=responses.CounterDeleted,
        access=rules.named_primitive,
    ),
)

_BARRIERS: Final = (
    StateEndpoint(
        "GET",
        "barriers/{name}",
        barriers.one,
        summary="A barrier",
        response=responses.Barrier,
        access=rules.named_primitive,
        is_remote_read=True,
    ),
    StateEndpoint(
        "POST",
        "barriers/{name}/enter",
        barriers.enter,
        summary="Enter a barrier and wait for all parties",
        body=Named("Enter", bodies.BarrierBody, require=("parties",)),
        response=responses.Entered,
        errors=(409,),
        access=rules.named_primitive,
        leases=rules.lease_in_body(bodies.BarrierBody),
    ),
    StateEndpoint(
        "POST",
        "barriers/{name}/leave",
        barriers.leave,
        summary="Leave a barrier and wait for all parties to leave",
        body=Named("Leave", bodies.BarrierBody, omit=("ttl", "parties")),
        response=responses.Left,
        errors=(409,),
        access=rules.named_primitive,
    ),
)


def _status(api: StateContext, call: Call) -> None:
    """Return this agent's local status without querying the group."""
    machine = api.service.machine
    document = dict(api.service.status())
    document["agent"] = api.agent_id
    document["revision"] = machine.revision if machine is not None else 0
    document["machine_time_ms"] = machine.time_ms if machine is not None else 0
    call.answer(document)


STATUS_FIELDS: Final = ["agent", "group", "role", "term", "leader", "applied", "revision", "ready", "reason"]
"""The other fields depend on the scope. The admin API describes them, as `Consensus` and `ConsensusRegions`."""
_STATUS: Final = StateEndpoint(
    "GET",
    "status",
    _status,
    summary="Group status from this agent's local view",
    response=Named("Status", {"type": "object", "required": STATUS_FIELDS}),
    access=needs(RequiredGrant("state", role="viewer")),
)

_FRESHNESS: Final = (
    Parameter("consistency", f"{', '.join(CONSISTENCIES)}: read consistency"),
    Parameter("max_staleness", "maximum age of the data, as a duration; implies stale consistency"),
)
_TIMEOUT_AND_SCOPE: Final = (
    Parameter("timeout", "request timeout, as a duration; returns 504 when exceeded"),
    Parameter("scope", "local: this group's state; global: state shared by all regions (requires a global group)"),
)
_FAIL_FAST: Final = Parameter("Pilotfish-Fail-Fast", "true: fail at once in a lasting outage, even with a timeout")
_DEDUPLICATION: Final = (
    Parameter("Pilotfish-Session", "the session that deduplicates this request"),
    Parameter("Pilotfish-Request", "the request's sequence number in the session"),
    Parameter("Pilotfish-Acked", "the outcomes of all requests up to this number are known"),
    Parameter("Idempotency-Key", "requests with the same key are executed once"),
    Parameter("Idempotency-TTL", "how long the key is remembered (default: 1h, at most 24h)"),
)
_READ_ERRORS: Final = (400, 413, 429, 503, 504)
_COMMAND_ERRORS: Final = (*_READ_ERRORS, 404, 422, 507)


def _primitives(kind: str, endpoints: tuple[StateEndpoint, ...]) -> list[StateEndpoint]:
    """The names of locks, elections, counters and barriers may contain slashes."""
    return [replace(endpoint, nested_name=True, name_description=f"the {kind}'s name, percent-encoded") for endpoint in endpoints]


def _with_shared_options(endpoint: StateEndpoint) -> StateEndpoint:
    """Add the parameters and errors that every read, or every command, has."""
    if endpoint.method == "GET":
        return replace(
            endpoint,
            query=(*endpoint.query, *_FRESHNESS, *_TIMEOUT_AND_SCOPE),
            headers=(*endpoint.headers, _FAIL_FAST),
            errors=(*endpoint.errors, *_READ_ERRORS),
        )
    return replace(
        endpoint,
        query=(*endpoint.query, *_TIMEOUT_AND_SCOPE),
        headers=(*_DEDUPLICATION, *endpoint.headers, _FAIL_FAST),
        errors=(*endpoint.errors, *_COMMAND_ERRORS),
        is_body_optional=True,
    )


_READS_AND_COMMANDS: Final = (
    *_KEYS,
    *_WATCHES,
    *_SESSIONS,
    *_LEASES,
    *_primitives("lock", _LOCKS),
    *_primitives("election", _ELECTIONS),
    *_primitives("counter", _COUNTERS),
    *_primitives("barrier", _BARRIERS),
)
API: Final = Api(
    endpoints=(*map(_with_shared_options, _READS_AND_COMMANDS), _STATUS),
    error=responses.Error,
    errors=(403, 421),
    inline_schemas=True,
)
"""Its owner is the `StateContext` of a scope."""
