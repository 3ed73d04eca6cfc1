"""The routes of the document API and its extensions. Each request is authorized here and handled by its partition's owner."""

import asyncio
import secrets
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final
from urllib.parse import quote

from msgspec import Struct

from agent.core.histogram import Histogram
from agent.documents.api.endpoints import DocumentEndpoint
from agent.documents.api.extension import Extension, layouts_of
from agent.documents.api.late_writes import Start
from agent.documents.api.requests import NEAR, Requests, Response, conditions_of, path_name, sender_of, wait_time
from agent.documents.api.retries import UNDECIDABLE, Attempts, Retry, UndecidedWrites, outcome_unknown
from agent.documents.api.watches import Watches
from agent.documents.changes.streams import ChangeStreams
from agent.documents.crdt.conditions import Conditions
from agent.documents.forwarding.forwarder import Forwarder, Operation
from agent.documents.forwarding.timeouts import serve_causes, timeout_error
from agent.documents.keys import DocumentKey, check_name
from agent.documents.replication.core.partitions import partition_of
from agent.documents.stats import LAG_BOUNDS_S
from agent.documents.store import NotOwnerError
from agent.documents.subjects.external import ExternalStores
from agent.runtime.api import wire
from agent.runtime.api.call import BufferedCall, Call
from agent.runtime.api.declaration import Api
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.api.plan import CallPlan, Route
from agent.runtime.api.server import ApiServer
from agent.runtime.api.tasks import GRACE_S, RequestTasks
from agent.runtime.api.user_request import TOKEN_PARAMETER
from agent.runtime.byte_budget import SMALL_REQUEST_BYTES, SMALL_RESPONSE_BYTES, Claim, Use
from agent.runtime.log import Logger

Handler = Callable[[Call], Awaitable[Response]]
WARNING_INTERVAL_S: Final = 60.0


def _collection_of(endpoint: DocumentEndpoint, plan: CallPlan) -> str:
    """Empty for a route that works on none, or on all."""
    if "{collection}" in endpoint.path:
        return plan.name.partition(b"/")[0].decode(errors="replace")
    return endpoint.collection


def _is_listing(endpoint: DocumentEndpoint, plan: CallPlan) -> bool:
    return endpoint.short_form is not None and b"/" not in plan.name


def _unknown_parameters(endpoint: DocumentEndpoint, plan: CallPlan) -> set[str]:
    unknown = plan.parameters.keys() - {"timeout", TOKEN_PARAMETER}
    if endpoint.short_form is not None and _is_listing(endpoint, plan):
        return unknown - {parameter.name for parameter in endpoint.short_form.query}
    return unknown - endpoint.query_names


def _hold_until_sent(claim: Claim) -> None:
    """The task that serves a forwarded request also sends its response."""
    task = asyncio.current_task()
    assert task is not None
    task.add_done_callback(lambda _: claim.release())


class Reply(Struct, frozen=True, array_like=True):
    body: bytes
    etag: str = ""
    follows_layouts: bool = True
    """Unused. It keeps its place in the array."""
    cell: str = ""
    """The cell that has served the request, if it is another one."""


class ForwardedRequest(Struct, frozen=True, array_like=True):
    handler: str
    partition: int | None
    name: bytes
    parameters: dict[str, bytes]
    idempotency_key: str
    body: bytes
    timeout_s: float
    conditions: Conditions = Conditions()
    fails_fast: bool = False

    @classmethod
    def of(cls, endpoint: DocumentEndpoint, call: Call) -> ForwardedRequest:
        plan = call.plan
        key = plan.sender.idempotency
        return cls(endpoint.handler, None, plan.name, plan.parameters, key, call.body, plan.timeout_s, conditions_of(call), plan.fails_fast)


Forward = Callable[[bytes, dict[str, bytes]], Awaitable[Reply]]
"""Has the owner handle a request, with this body and these further parameters."""
Front = Callable[[Call, Forward], Awaitable[Reply]]
"""The part of a route that runs on the agent that has received the request, before and after the owner's."""
_REQUEST: Final = Operation("request", ForwardedRequest, Reply)


class Routes:
    """Takes each request to the owner of its partition, and runs its handler there. A client has no `requests`."""

    def __init__(
        self,
        server: ApiServer,
        forwarder: Forwarder,
        streams: ChangeStreams,
        requests: Requests | None,
        extensions: Sequence[Extension],
        log: Logger,
    ) -> None:
        service = None if requests is None else requests.service
        self._server = server
        self._requests = requests
        self.handle_in_cell: Callable[[DocumentEndpoint, Call], Awaitable[Reply]] = self.run_handler
        """Cells replace it by a function that first takes the request to its cell."""
        self.fronts: dict[str, Front] = {}
        """By handler."""
        self.external = ExternalStores(forwarder, service)
        watchers = {handler: kind for extension in extensions for handler, kind in extension.watchers.items()}
        self.watches = Watches(streams, watchers, partial(self.call, "documents.get"))
        self.durations: dict[str, Histogram] = defaultdict(partial(Histogram, LAG_BOUNDS_S))
        """By handler, in seconds. Without long polls."""
        self._layouts = layouts_of(extensions)
        self._forwarder = forwarder
        self._undecided = UndecidedWrites()
        self._service = service
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._tasks = RequestTasks(log, "documents_request_failed")
        self._routes: dict[str, tuple[DocumentEndpoint, Route]] = {}
        self._warn_at: dict[str, float] = {}
        self._handlers: dict[str, Handler] = {}
        forwarder.handle(_REQUEST, self._serve_forwarded)
        if requests is not None:
            serve_causes(forwarder, requests.service)

    def serve(self, api: Api[DocumentEndpoint], owners: Mapping[str, object]) -> None:
        """Add routes. `owners` holds the objects that their handlers name, and is empty on a client."""
        self._server.mount_through(api, self._start)
        for endpoint in api.endpoints:
            route = self._server.router.route_of(endpoint)
            assert route is not None
            self._routes[endpoint.handler] = endpoint, route
            if owners:
                owner, _, name = endpoint.handler.partition(".")
                self._handlers[endpoint.handler] = getattr(owners[owner], name)

    async def call(self, handler: str, name: str, parameters: dict[str, bytes], body: bytes, timeout_s: float) -> bytes:
        """Run a route at its owner for this agent's own features, without access control. Returns its JSON. Raises ApiError."""
        endpoint, _ = self._routes[handler]
        call = self._rebuild(ForwardedRequest(handler, None, name.encode(), parameters, "", body, timeout_s))
        try:
            async with asyncio.timeout(timeout_s + GRACE_S):
                return (await self._dispatch(endpoint, call)).body
        except TimeoutError:
            raise ApiError(504, "timeout", "the request did not complete in time", UNKNOWN) from None

    def _start(self, endpoint: DocumentEndpoint, call: Call) -> None:
        if endpoint.is_live and self.watches.serve_from_memory(endpoint.handler, call):
            return
        respond = partial(self._respond, endpoint, call)
        on_timeout = partial(self._timeout_error, endpoint, call)
        self._tasks.start(call, respond, is_read=endpoint.is_read, ends_with_client=True, on_timeout=on_timeout)

    async def _respond(self, endpoint: DocumentEndpoint, call: Call) -> None:
        """Answer the request, and tell the client of a failure whether it may have been applied and whether to retry."""
        try:
            await self._answer(endpoint, call)
        except ApiError as error:
            if endpoint.is_read and error.applied == UNKNOWN:
                error.applied = NO
            if self._service is not None:
                self._service.mark_if_lasting(error)
            raise

    async def _timeout_error(self, endpoint: DocumentEndpoint, call: Call, applied: str) -> ApiError:
        partition = self._partition_of(endpoint, call)
        return await timeout_error(self._forwarder, self._forwarder.home() if partition is None else partition, applied)

    async def _answer(self, endpoint: DocumentEndpoint, call: Call) -> None:
        conditions = conditions_of(call)
        fields = self._name_ignored(endpoint, call.plan)
        is_document = endpoint.path.startswith("documents/") and not _is_listing(endpoint, call.plan)
        if is_document and endpoint.is_read:
            fields += b"Pilotfish-Started: %d\r\n" % (time.time() * 1000)
        # A response without an entity tag always meets If-None-Match.
        if conditions and not is_document and (endpoint.method != "GET" or conditions.if_match is not None):
            raise ApiError(400, "bad_request", "If-Match and If-None-Match apply only to /v1/documents/COLLECTION/ID", NO)
        reply = await self._reply_to(endpoint, call)
        if reply is None:
            return  # a live watch that waits for a change
        if reply.cell:
            fields += b"Pilotfish-Cell: %b\r\n" % reply.cell.encode()
        if reply.etag:
            fields += b"ETag: %b\r\n" % reply.etag.encode()
        unmet = conditions.unmet(reply.etag) if endpoint.method == "GET" else ""
        if unmet == "If-Match":
            raise ApiError(412, "compare_failed", "the condition in If-Match is false")
        if unmet:
            connection = b"" if call.keep else b"Connection: close\r\n"
            call.write(b"%b%b\r\n%b%b\r\n" % (wire.status_line(304), wire.date(), fields, connection))
        else:
            call.reply(200, wire.JSON, reply.body, fields)

    async def _reply_to(self, endpoint: DocumentEndpoint, call: Call) -> Reply | None:
        if endpoint.is_live and "wait" in call.plan.parameters:
            return await self.watches.serve(endpoint.handler, call, partial(self._dispatch, endpoint))
        if endpoint.handler.startswith("subjects.") and not call.plan.flag("persona"):
            return await self._dispatch_subject(endpoint, call)
        if front := self.fronts.get(endpoint.handler):
            return await front(call, partial(self._forward, endpoint, call))
        return await self._dispatch(endpoint, call)

    async def _forward(self, endpoint: DocumentEndpoint, call: Call, body: bytes, parameters: dict[str, bytes]) -> Reply:
        plan = call.plan
        changed = BufferedCall(
            CallPlan(plan.sender, plan.method, plan.route, plan.name, plan.parameters | parameters, plan.timeout_s, plan)
        )
        changed.body = body
        return await self._dispatch(endpoint, changed)

    def _name_ignored(self, endpoint: DocumentEndpoint, plan: CallPlan) -> bytes:
        """The header that names unknown query parameters. They are not refused, because a client may be newer than this agent."""
        ignored = _unknown_parameters(endpoint, plan)
        if not ignored:
            return b""
        names = ", ".join(quote(name[:64], safe="", encoding="latin-1") for name in sorted(ignored))
        if self._loop.time() >= self._warn_at.get(plan.route.label, 0.0):
            self._warn_at[plan.route.label] = self._loop.time() + WARNING_INTERVAL_S
            self._log.warning("parameters_ignored", route=plan.route.label, parameters=names)
        return b"Pilotfish-Ignored-Parameters: %b\r\n" % names.encode()

    async def _dispatch_subject(self, endpoint: DocumentEndpoint, call: Call) -> Reply:
        """Extend a user's export or erasure to this agent's external stores, which an owner may not reach."""
        subject = check_name("subject", path_name(call))
        timeout_s = call.plan.timeout_s / 2

        async def dispatch() -> bytes:
            return (await self._dispatch(endpoint, call)).body

        is_first_page = endpoint.handler == "subjects.export" and not call.plan.text("after")
        if is_first_page:
            return Reply(await self.external.extend_export(subject, dispatch(), timeout_s))
        body = await dispatch()
        if endpoint.handler == "subjects.erase":  # only now, because a refused request must erase nothing
            await self.external.erase_local(subject, timeout_s)
        return Reply(body)

    def _partition_of(self, endpoint: DocumentEndpoint, call: Call) -> int | None:
        """None: any agent with a store can handle the request."""
        plan = call.plan
        if endpoint.partition_by is not None:
            return partition_of(endpoint.partition_by(call) or plan.name.decode(errors="replace"))
        if not endpoint.path.startswith("documents/"):
            return None
        document_id = plan.name.partition(b"/")[2] or plan.parameters.get("id", b"")
        if not document_id:
            return None
        key = DocumentKey(_collection_of(endpoint, plan), document_id.decode(errors="replace"))
        layout = self._layouts.get(key.collection)
        return key.partition if layout is None else layout.locate(key).partition

    async def _dispatch(self, endpoint: DocumentEndpoint, call: Call) -> Reply:
        """Have the request handled at its partition's owner, which may be this agent."""
        if self._service is not None and not endpoint.needs_data:
            return await self._handle(endpoint, call)
        if endpoint.is_read or endpoint.is_idempotent:
            return await self._run_at_owner(endpoint, call, None)
        key = call.plan.sender.idempotency
        if not key or not self._forwarder.may_forward:
            return await self._run_at_owner(endpoint, call, Attempts())
        with self._undecided.request(call.plan.name, key) as attempts:
            return await self._run_at_owner(endpoint, call, attempts)

    async def _run_at_owner(self, endpoint: DocumentEndpoint, call: Call, attempts: Attempts | None) -> Reply:
        """`attempts` is None for a request that is safe to repeat."""
        forwarder = self._forwarder
        plan = call.plan
        began = self._loop.time()
        deadline = began + plan.timeout_s
        key = plan.sender.idempotency
        partition = self._partition_of(endpoint, call)
        has_cells = self._service is not None and self._service.residency is not None
        client_retry = None if attempts is None else Retry.of_client(plan)
        start = Start.of(plan).parameters()
        given = plan.parameters | start
        needs_key = not key and endpoint.method != "GET" and (forwarder.may_forward or has_cells)
        if needs_key:
            key = secrets.token_urlsafe(12)  # a change of owner may repeat the request

        near = plan.parameters.get(NEAR) if endpoint.handler == "documents.get" else None
        detours = [partition_of(near.decode(errors="replace"))] if near else []

        def target() -> int:
            """Only the first attempt tries another owner's copy."""
            if detours:
                return detours.pop()
            return forwarder.home() if partition is None else partition

        def parameters() -> dict[str, bytes]:
            """Of the next attempt."""
            if attempts is None or partition is None:
                return given
            forwarded_retry = attempts.add(forwarder.owners.names[partition])
            retry = client_retry or forwarded_retry
            return given if retry is None else retry.added_to(given)

        def request() -> ForwardedRequest:
            timeout_s = plan.timeout_s if "wait" in plan.parameters else max(deadline - self._loop.time(), 0.0)
            return ForwardedRequest(
                endpoint.handler, partition, plan.name, parameters(), key, call.body, timeout_s, conditions_of(call), plan.fails_fast
            )

        def local() -> Awaitable[Reply]:
            return self._handle(endpoint, self._rebuild(request()) if needs_key or client_retry or start else call)

        try:
            return await forwarder.run(target, local, _REQUEST, request, deadline + wait_time(call))
        finally:
            if "wait" not in plan.parameters:
                self.durations[endpoint.handler].add(self._loop.time() - began)

    def _rebuild(self, request: ForwardedRequest) -> Call:
        """Turn a forwarded request into a call that its handler can read."""
        endpoint, route = self._routes[request.handler]
        parameters = {name: value for name, value in request.parameters.items() if name != "timeout"}
        sender = sender_of(request.idempotency_key, request.conditions)
        plan = CallPlan(sender, endpoint.method, route, request.name, parameters, request.timeout_s)
        plan.fails_fast = request.fails_fast
        call = BufferedCall(plan)
        call.body = request.body
        return call

    async def _serve_forwarded(self, request: ForwardedRequest, peer: str) -> Reply:
        if request.handler not in self._handlers:
            raise ApiError(501, "not_implemented", "the partition's owner does not support this request; upgrade it", NO)
        may_use_copy = request.handler == "documents.get" and NEAR in request.parameters
        if request.partition is not None and not self._forwarder.serves(request.partition) and not may_use_copy:
            raise NotOwnerError
        endpoint, _ = self._routes[request.handler]
        budget = self._server.budget
        if len(request.body) > SMALL_REQUEST_BYTES:
            if not budget.fits(Use.REQUEST, len(request.body)):
                raise ApiError(503, "busy", "the owner's memory for requests is in use; send it again", NO)
            _hold_until_sent(budget.take(Use.REQUEST, len(request.body)))
        reply = await self._handle(endpoint, self._rebuild(request))
        size = len(reply.body)
        if size <= SMALL_RESPONSE_BYTES:
            return reply
        if not endpoint.is_read or budget.has_room(Use.RESPONSE, size):
            _hold_until_sent(budget.take(Use.RESPONSE, size))
            return reply
        del reply  # a read waits without its response, and runs again
        _hold_until_sent(await budget.acquire(Use.RESPONSE, size, peer))
        return await self._handle(endpoint, self._rebuild(request))

    async def _handle(self, endpoint: DocumentEndpoint, call: Call) -> Reply:
        if endpoint.needs_data:
            await self._wait_for_data(endpoint, call)
        return await self.handle_in_cell(endpoint, call)

    async def _wait_for_data(self, endpoint: DocumentEndpoint, call: Call) -> None:
        requests = self._requests
        assert requests is not None
        if not requests.service.has_joined:
            await requests.service.wait_joined(requests.deadline(call))
        if requests.migrating:
            await requests.wait_migrated(_collection_of(endpoint, call.plan), requests.deadline(call))

    async def run_request(self, request: ForwardedRequest) -> Reply:
        """Handle a request here, once it has been taken to its cell."""
        if request.handler not in self._handlers:
            raise ApiError(501, "not_implemented", "the user's cell does not support this request; upgrade it", NO)
        endpoint, _ = self._routes[request.handler]
        call = self._rebuild(request)
        await self._wait_for_data(endpoint, call)
        return await self.run_handler(endpoint, call)

    async def run_handler(self, endpoint: DocumentEndpoint, call: Call) -> Reply:
        try:
            response = await self._handlers[endpoint.handler](call)
        except ApiError as error:
            if error.code == UNDECIDABLE:
                raise outcome_unknown(error.detail, lasting=True) from None
            raise
        return Reply(wire.to_json(response), str(response.get("etag", "")))
