"""The API listener and the state its connections share. Services mount their routes on it."""

import asyncio
import contextlib
import re
import socket
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from agent.core.host_port import host_and_port
from agent.core.http.head import RequestHead, parse_request_head
from agent.core.http.parse_cache import read_request_line
from agent.runtime.api import openapi
from agent.runtime.api.call import Call
from agent.runtime.api.config import ApiConfig
from agent.runtime.api.connection import HEADERS_MAX, ApiConnection
from agent.runtime.api.declaration import Api, Endpoint
from agent.runtime.api.errors import ApiError, Concealer
from agent.runtime.api.guard import Guard
from agent.runtime.api.plan import CallPlan, Route, Sender, foreign, split_target, unescape
from agent.runtime.api.router import Router
from agent.runtime.api.stats import ServerStats
from agent.runtime.byte_budget import shared_budget
from agent.runtime.reuseport import accept_all
from agent.runtime.task_set import TaskSet
from agent.runtime.timer_wheel import TimerWheel
from agent.runtime.unix_socket import UnixSocket

PLANS_MAX: Final = 4_096
SENDERS_MAX: Final = 512
MEMO_HEAD_MAX: Final = 1_024
"""Maximum size of a memoized head. PLANS_MAX limits the memoized heads, and SENDERS_MAX the memoized header blocks and templates."""
TARGET_BYTES_MAX: Final = 8_192
PIPELINE_MAX: Final = 128
"""Pipelined requests on one connection, at which reading pauses."""
KEEP_ALIVE_S: Final = 120.0
"""The idle time between requests after which a connection is closed."""
BACKLOG: Final = 1_024
DRAIN_S: Final = 1.0
_SEEN: Final = re.compile(rb"\r\nPilotfish-Seen: ([!-~]{1,512})(?=\r\n)")
_KEYED: Final = re.compile(rb"([A-Z]+ /v1/([a-z]+)/)([A-Za-z0-9_.~:/%-]{1,1024})([? ].*)", re.DOTALL)
"""A head in three parts, of which the middle one is a name that needs no further check."""
_ADDRESS: Final = re.compile(rb"(?:[0-9]{1,3}(?:\.[0-9]{1,3}){3}|\[[0-9a-f:.]+\])(?::[0-9]{1,5})?")


class ListenError(Exception):
    """The server could not bind its address."""


def _is_worth_keeping(plan: CallPlan, raw: bytes) -> bool:
    return not plan.sender.unique and len(raw) <= MEMO_HEAD_MAX and plan.route.error is None


class ApiServer:
    """An agent's application API server. It is independent of the services behind its routes."""

    def __init__(self, config: ApiConfig, pipeline_max: int = PIPELINE_MAX, keep_alive_s: float = KEEP_ALIVE_S) -> None:
        self.config = config
        self.pipeline_max = pipeline_max
        self.keep_alive_s = keep_alive_s
        self.loop = asyncio.get_running_loop()
        self.wheel = TimerWheel(self.loop)
        self.stats = ServerStats()
        self.budget = shared_budget()
        self.guard: Guard | None = None
        self.response_fields: Callable[[Call], bytes] | None = None
        """Returns header lines for each response, including errors. Set it before `start`."""
        self.conceal: Concealer | None = None
        """For a listener whose clients are not trusted. Set it before `start`."""
        self.fallback: Route | None = None
        """Handles the requests that match no route."""
        self.router = Router()
        self.apis: list[Api[Any]] = []
        """The mounted services, which the OpenAPI document describes."""
        self.mount(openapi.API, self.apis)
        self.on_stop: list[Callable[[], None]] = []
        """Called at shutdown, after the grace period for in-flight requests and before their connections are closed."""
        self.connections: set[ApiConnection] = set()
        self.address = ""
        empty_sender = Sender(RequestHead(1, [], 0, b"GET", b"/"))
        self.no_plan = CallPlan(empty_sender, "GET", Route("", None), b"", {}, 0.0)
        self.accepts_in_batches = False
        """Set this only if excess requests are refused. Otherwise slow accepting protects the others."""
        self._accepting = TaskSet()
        self._server: Any = None
        self._unix: UnixSocket | None = None
        self._plans: dict[bytes, CallPlan] = {}
        self.known: dict[bytes, CallPlan] = {}
        """The memoized heads that are complete requests without a body."""
        self._templates: dict[tuple[bytes, bytes], CallPlan] = {}
        """By the parts of a head before and after its name."""
        self._senders: dict[bytes, Sender] = {}
        self._names = {name.lower().encode("ascii") for name in ("localhost", *config.hosts)}
        self._any_host = config.listen.startswith("unix:")
        self._empty: asyncio.Event | None = None
        """Set during shutdown when the last connection closes."""

    # -- routes

    def mount(self, api: Api[Endpoint[Any]], owner: object, scope: str = "") -> None:
        """Serve routes whose handlers the connection calls directly, with `owner` and the call.

        `scope` names a variant that clients select with `scope=`; the first one mounted is the default.
        """
        for endpoint in api.endpoints:
            self.router.add_endpoint(endpoint, endpoint.handler, owner, scope)
        self._describe(api)

    def mount_through[EndpointT: Endpoint[Any]](
        self, api: Api[EndpointT], dispatch: Callable[[EndpointT, Call], None], scope: str = ""
    ) -> None:
        """Like `mount`, but `dispatch` receives each call with its declaration, and runs the handler."""
        for endpoint in api.endpoints:
            self.router.add_endpoint(endpoint, dispatch, endpoint, scope)
        self._describe(api)

    def _describe(self, api: Api[Any]) -> None:
        if api not in self.apis:
            self.apis.append(api)

    # -- requests

    def plan(self, raw: bytes) -> CallPlan:
        """Parse a request head, with memoization. Raises BadMessage or ApiError."""
        known = self._plans.get(raw)
        if known is not None:
            return known
        seen = _SEEN.search(raw) if self.fallback is None else None  # a fallback passes the whole head on
        if seen is None:
            plan = self._plan_from_template(raw)
        else:  # it differs for every object, while the other fields repeat
            plan = self._plan_from_template(raw[: seen.start()] + raw[seen.end() :])
            plan.seen = seen[1]
        if _is_worth_keeping(plan, raw):
            if len(self._plans) >= PLANS_MAX:
                self._plans.clear()
                self.known.clear()
            self._plans[raw] = plan
            if not plan.sender.has_body:
                self.known[raw] = plan
        return plan

    def _plan_from_template(self, raw: bytes) -> CallPlan:
        """Heads that differ only in their key share one parse, so a client with many keys costs little more than one with few."""
        keyed = _KEYED.match(raw)
        if keyed is None:
            return self._parse(raw)
        before, resource, name, after = keyed.groups()
        template = self._templates.get((before, after))
        if template is not None:
            return template.with_name(unescape(name))
        plan = self._parse(raw)
        if _is_worth_keeping(plan, raw) and plan.route is not self.fallback and self.router.ignores_name(resource):
            if len(self._templates) >= SENDERS_MAX:
                self._templates.clear()
            self._templates[before, after] = plan
        return plan

    def _parse(self, raw: bytes) -> CallPlan:
        end = raw.find(b"\r\n")
        line = read_request_line(raw[:end], TARGET_BYTES_MAX)
        fields = raw[end - 1 :]  # include the version's last digit, on which the meaning of headers depends
        sender = self._senders.get(fields) if line.target[:1] == b"/" else None
        if sender is None:
            head = parse_request_head(raw, HEADERS_MAX, TARGET_BYTES_MAX)
            self._check_sender(head)
            sender = Sender(head)
            if not sender.unique and not head.absolute and len(fields) <= MEMO_HEAD_MAX:
                if len(self._senders) >= SENDERS_MAX:
                    self._senders.clear()
                self._senders[fields] = sender
        path, parameters = split_target(line.target if line.target[:1] == b"/" else sender.head.target)
        method = line.method.decode("latin-1")
        route, name = self.router.find(method, path)
        if route.error is not None and self.fallback is not None:
            route = self.fallback
        if "scope" in parameters:
            route = route.of_scope(parameters["scope"].decode("latin-1"))
        return CallPlan(sender, method, route, name, parameters, self.config.timeout)

    def route_of_head(self, raw: bytes) -> Route | None:
        """The route of a request that `plan` has refused, which determines the format of the error."""
        method, _, rest = raw.partition(b" ")
        try:
            return self.router.find(method.decode("latin-1"), rest.partition(b" ")[0].partition(b"?")[0])[0]
        except ApiError:
            return None

    def _check_sender(self, head: RequestHead) -> None:
        """Reject requests from web pages, whether cross-site or through DNS rebinding."""
        authority = head.authority
        if not self._any_host and (authority or head.minor == 1) and _ADDRESS.fullmatch(authority) is None:
            name = authority.rpartition(b":")[0] if b":" in authority else authority
            if name not in self._names:
                shown = authority.decode("latin-1")[:100]
                raise ApiError(421, "wrong_host", f"Host {shown!r}: expected localhost, an address, or one of api.hosts", "no")
        site = foreign(head)
        if site:
            raise ApiError(403, "foreign_origin", f"cross-site requests ({site}) are not allowed", "no")

    def forget(self, connection: ApiConnection) -> None:
        """Remove a closed connection."""
        self.connections.discard(connection)
        if self._empty is not None and not self.connections:
            self._empty.set()

    # -- lifecycle

    async def start(self) -> None:
        """Listen. Raises ListenError."""
        listen = self.config.listen
        factory: Any
        try:
            if listen.startswith("unix:"):
                self._unix = UnixSocket(listen[5:], BACKLOG)
                factory = partial(self._accept_batch, self._unix.socket)
                self._server = await self.loop.create_unix_server(factory, sock=self._unix.socket, backlog=BACKLOG)
                self.address = listen
                return
            host, port = host_and_port(listen)
            sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind((host, port))
            sock.setblocking(False)  # noqa: FBT003
            factory = partial(self._accept_batch, sock)
            self._server = await self.loop.create_server(factory, sock=sock, backlog=BACKLOG)
            bound = sock.getsockname()[1]
            self.address = f"[{host}]:{bound}" if ":" in host else f"{host}:{bound}"
        except OSError as error:
            raise ListenError(f"api.listen: cannot listen on {listen}: {error.strerror or error}") from error

    def _accept_batch(self, listener: socket.socket) -> ApiConnection:
        """Serve a new connection, and with `accepts_in_batches` all that wait behind it.

        uvloop accepts one for each iteration. A busy agent's clients would wait in the kernel,
        where no deadline, fairness or shedding applies.
        """
        if self.accepts_in_batches:
            accept_all(listener, lambda sock: self._accepting.start(self._serve_accepted(sock)))
        return ApiConnection(self)

    async def _serve_accepted(self, sock: socket.socket) -> None:
        factory: Any = partial(ApiConnection, self)
        with contextlib.suppress(OSError):  # already reset
            await self.loop.connect_accepted_socket(factory, sock)

    async def stop(self) -> None:
        """Stop accepting, end watches, and give in-flight requests a short grace period."""
        if self._unix is not None:
            self._unix.remove()  # before the close, which frees the inode for a successor's socket
            self._unix = None
        if self._server is not None:
            self._server.close()
            self._server = None
        self._accepting.cancel()
        for connection in list(self.connections):
            connection.end()
        if self.connections:
            self._empty = asyncio.Event()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(DRAIN_S):
                    await self._empty.wait()
        for stop in self.on_stop:
            stop()
        for connection in list(self.connections):
            connection.transport.abort()
