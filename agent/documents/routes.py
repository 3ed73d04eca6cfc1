"""The routes of the document, persona and subject APIs. Each request is authorized here and handled by its partition's owner."""

import asyncio
import secrets
import traceback
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, NamedTuple

from msgspec import Struct

from agent.core.http.head import RequestHead
from agent.core.replication.partitions import partition_of
from agent.documents.forwarding import Forwarder, Operation
from agent.documents.requests import Response, wait_time
from agent.documents.service import DocumentService
from agent.documents.store import NotOwnerError
from agent.runtime.api import wire
from agent.runtime.api.call import BufferedCall, Call
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.api.plan import Plan, Route, Sender
from agent.runtime.api.router import ALL, ONE, Router
from agent.runtime.log import Logger

Handler = Callable[[Call], Awaitable[Response]]
STORAGE_GRACE_S: Final = 0.5


def _document(plan: Plan) -> bytes:
    return plan.name.partition(b"/")[2] or plan.parameters.get("id", b"")


def _persona(plan: Plan) -> bytes:
    return plan.name


class Endpoint(NamedTuple):
    method: str
    resource: str
    shape: str
    handler: str
    document: Callable[[Plan], bytes] = lambda plan: b""
    """The ID that determines the partition. Empty: any agent with a store can handle the request."""
    needs_data: bool = True


ENDPOINTS: Final = (
    Endpoint("GET", "documents", ALL, "documents.status", needs_data=False),
    Endpoint("POST", "documents", ALL, "documents.upgrade", needs_data=False),
    Endpoint("GET", "documents", ONE, "documents.get", _document),
    Endpoint("POST", "documents", ONE, "documents.update", _document),
    Endpoint("DELETE", "documents", ONE, "documents.delete", _document),
    Endpoint("DELETE", "replicas", ONE, "documents.retire", needs_data=False),
    Endpoint("GET", "subjects", ONE, "subjects.export"),
    Endpoint("DELETE", "subjects", ONE, "subjects.erase"),
    Endpoint("GET", "subjects", f"{ONE}/erasure", "subjects.erasure_status"),
    Endpoint("POST", "personas", f"{ONE}/memories", "personas.remember", _persona),
    Endpoint("DELETE", "personas", f"{ONE}/memories", "personas.forget", _persona),
    Endpoint("POST", "personas", f"{ONE}/recall", "personas.recall", _persona),
    Endpoint("GET", "personas", f"{ONE}/emotions", "personas.emotions", _persona),
    Endpoint("POST", "personas", f"{ONE}/emotions", "personas.feel", _persona),
    Endpoint("GET", "personas", f"{ONE}/relationships", "personas.relationships", _persona),
    Endpoint("POST", "personas", f"{ONE}/relationships", "personas.relate", _persona),
    Endpoint("GET", "personas", f"{ONE}/messages", "personas.history", _persona),
    Endpoint("POST", "personas", f"{ONE}/messages", "personas.add_message", _persona),
)


class ForwardedRequest(Struct, frozen=True, array_like=True):
    handler: str
    partition: int | None
    name: bytes
    parameters: dict[str, bytes]
    idempotency_key: str
    body: bytes
    timeout_s: float


_REQUEST: Final = Operation("request", ForwardedRequest, bytes)
_NO_HEADERS: Final = RequestHead(1, [], 0, b"GET", b"/")


class Routes:
    """`apis` holds the objects that the endpoints' handlers name. It is empty on a client, which has no `service`."""

    def __init__(
        self, router: Router, forwarder: Forwarder, service: DocumentService | None, apis: Mapping[str, object], log: Logger
    ) -> None:
        self._forwarder = forwarder
        self._service = service
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()
        self._routes: dict[str, tuple[Endpoint, Route]] = {}
        self._handlers: dict[str, Handler] = {}
        for endpoint in ENDPOINTS:
            method, resource, shape = endpoint[:3]
            router.add(method, resource, shape, self._start, endpoint, whole_path=resource == "documents")
            self._routes[endpoint.handler] = endpoint, router.routes[resource.encode(), shape][method]
            if apis:
                api, _, name = endpoint.handler.partition(".")
                self._handlers[endpoint.handler] = getattr(apis[api], name)
        forwarder.handle(_REQUEST, self._serve_forwarded)

    def _start(self, endpoint: Endpoint, call: Call) -> None:
        task = self._loop.create_task(self._respond(endpoint, call))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

        def cancel() -> None:
            task.cancel()

        call.on_gone = cancel

    async def _respond(self, endpoint: Endpoint, call: Call) -> None:
        applied = NO if endpoint.method == "GET" else UNKNOWN
        try:
            async with asyncio.timeout(call.plan.timeout_s + wait_time(call) + STORAGE_GRACE_S):
                call.reply(200, wire.JSON, await self._dispatch(endpoint, call))
        except ApiError as error:
            if applied == NO and error.applied == UNKNOWN:
                error.applied = NO
            call.fail(error)
        except TimeoutError:
            call.fail(ApiError(504, "timeout", "document storage did not respond in time", applied))
        except Exception:
            self._log.error("documents_request_failed", text=traceback.format_exc())
            call.fail(ApiError(500, "internal", "the request failed; see the agent's log", applied))

    async def _dispatch(self, endpoint: Endpoint, call: Call) -> bytes:
        forwarder, plan, document = self._forwarder, call.plan, endpoint.document(call.plan)
        if self._service is not None and not endpoint.needs_data:
            return await self._handle(endpoint, call)
        deadline, key = self._loop.time() + plan.timeout_s, plan.sender.idempotency
        partition = partition_of(document.decode(errors="replace")) if document else None
        is_copy = not key and endpoint.method != "GET" and forwarder.may_forward
        if is_copy:
            key = secrets.token_urlsafe(12)  # a change of owner may repeat the request

        def request() -> ForwardedRequest:
            timeout_s = plan.timeout_s if "wait" in plan.parameters else max(deadline - self._loop.time(), 0.0)
            return ForwardedRequest(endpoint.handler, partition, plan.name, plan.parameters, key, call.body, timeout_s)

        def local() -> Awaitable[bytes]:
            return self._handle(endpoint, self._rebuild(request()) if is_copy else call)

        target = forwarder.home if partition is None else partition
        return await forwarder.run(target, local, _REQUEST, request, deadline + wait_time(call))

    def _rebuild(self, request: ForwardedRequest) -> Call:
        (endpoint, route), sender = self._routes[request.handler], Sender(_NO_HEADERS)
        sender.idempotency = request.idempotency_key
        parameters = {name: value for name, value in request.parameters.items() if name != "timeout"}
        call = BufferedCall(Plan(sender, endpoint.method, route, request.name, parameters, request.timeout_s))
        call.body = request.body
        return call

    async def _serve_forwarded(self, request: ForwardedRequest, peer: str) -> bytes:
        if request.handler not in self._handlers:
            raise ApiError(501, "not_implemented", "the partition's owner does not support this request; upgrade it", NO)
        if request.partition is not None and not self._forwarder.serves(request.partition):
            raise NotOwnerError
        return await self._handle(self._routes[request.handler][0], self._rebuild(request))

    async def _handle(self, endpoint: Endpoint, call: Call) -> bytes:
        assert self._service is not None
        if endpoint.needs_data:
            await self._service.wait_joined(self._loop.time() + call.plan.timeout_s)
        return wire.to_json(await self._handlers[endpoint.handler](call))
