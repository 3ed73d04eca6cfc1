"""The API server: authenticates, authorizes, forwards and audits requests before calling their handlers."""

import ssl
from collections.abc import Callable, Iterable
from typing import Any, Final

from aiohttp import web
from aiohttp.typedefs import Handler

from agent.fleet.coordinator.access_control import CALLER, AccessControl, Caller
from agent.fleet.coordinator.api.forward import Forwarder, no_leader
from agent.fleet.coordinator.audit import RECORDED, Audit
from agent.fleet.coordinator.peers import Peer
from agent.fleet.coordinator.store.interfaces import Conflict, OutcomeUnknown, StoreError, StoreUnavailable, TermOver, TooLarge
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.log import Logger
from agent.runtime.origin_checks import foreign_site, known_name
from agent.runtime.routes import Route
from agent.runtime.runner import listen, make_runner
from agent.runtime.unix_socket import UnixSocket

BODY_BYTES_MAX: Final = 1024 * 1024


class Api:
    """`leader` returns the current leader or None. `leads` returns whether it is this replica."""

    def __init__(
        self,
        routes: Iterable[tuple[Route, Handler]],
        hosts: tuple[str, ...],
        access_control: AccessControl,
        forwarder: Forwarder,
        audit: Audit,
        log: Logger,
        leads: Callable[[], bool],
        leader: Callable[[], Peer | None],
    ) -> None:
        self._hosts = hosts
        self._access_control = access_control
        self._forwarder = forwarder
        self._audit = audit
        self._log = log
        self._leads = leads
        self._leader = leader
        self._runner: web.AppRunner | None = None
        self.address = ""
        self.answers: dict[str, int] = {}
        """Response counts by status class."""
        self.application = web.Application(client_max_size=BODY_BYTES_MAX, middlewares=[self._errors_as_json])
        for route, handler in routes:
            self.application.router.add_route(route.method, route.path, self._guarded(route, handler))

    async def start(self, address: str, context: ssl.SSLContext | None) -> None:
        """Raises OSError."""
        self._runner = make_runner(self.application, handle_signals=False, shutdown_timeout=1.0)
        await self._runner.setup()
        if address.startswith("unix:"):
            await web.SockSite(self._runner, UnixSocket(address[5:]).socket, ssl_context=context).start()
            self.address = address
            return
        self.address = await self.listen(address, context)

    async def listen(self, address: str, context: ssl.SSLContext | None) -> str:
        """Add a TCP listener, and return its bound address. Raises OSError."""
        assert self._runner is not None
        return await listen(self._runner, address, context)

    async def stop(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()
        await self._forwarder.close()

    # -- request handling

    def _guarded(self, route: Route, handler: Handler) -> Handler:
        async def handle(request: web.Request) -> web.StreamResponse:
            asserted = await self._forwarder.forwarded_caller(request)
            caller = asserted or self._access_control.identify(request)
            self._access_control.admit(caller, route.role)
            request[CALLER] = caller
            if not route.anywhere and not self._leads():
                if asserted is not None:
                    raise no_leader("this replica is no longer the leader")
                return await self._forwarder.forward(request, caller, self._leader())
            if route.method == "GET" or caller.role == "agent":
                return await handler(request)
            return await self._audited(route, handler, request, caller)

        return handle

    async def _audited(self, route: Route, handler: Handler, request: web.Request, caller: Caller) -> web.StreamResponse:
        """Run a mutating handler, and write a generic audit record if it wrote none."""
        recorded: list[int] = []
        RECORDED.set(recorded)  # local to this request's task
        response = await handler(request)
        if not recorded and response.status < 400:
            text = (await request.read()).decode("utf-8", "replace")
            await self._audit.record(caller.name, f"{request.method} {route.path}", request.path, after=text or None)
        return response

    @web.middleware
    async def _errors_as_json(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            self._check_site(request)
            response = await handler(request)
        except web.HTTPException as error:
            headers = {"Allow": error.headers["Allow"]} if "Allow" in error.headers else None
            code = "_".join(error.reason.lower().split())
            response = web.json_response({"error": code, "detail": error.reason}, status=error.status, headers=headers)
        except (ApiError, StoreError) as error:
            api_error = error if isinstance(error, ApiError) else of_store(error)
            headers = (
                {"WWW-Authenticate": "Bearer"} if api_error.status == 401 else {"Retry-After": "1"} if api_error.status == 503 else None
            )
            response = web.json_response(api_error.document(), status=api_error.status, headers=headers)
        except Exception as error:  # an internal error must not look like a client error
            self._log.error("fault in the coordinator's API", path=request.path, error=f"{type(error).__name__}: {error}")
            response = web.json_response({"error": "fault", "detail": f"{type(error).__name__}: see the coordinator's log"}, status=500)
        kind = f"{response.status // 100}xx"
        self.answers[kind] = self.answers.get(kind, 0) + 1
        return response

    def _check_site(self, request: web.Request) -> None:
        name: Any = request.transport.get_extra_info("sockname") if request.transport is not None else ""
        if not known_name(request.host, str(name[0]) if isinstance(name, tuple) else "", self._hosts):
            raise ApiError(421, "wrong_host", f"Host: found {request.host!r}, expected an address, localhost or one of coordinator.hosts")
        site = foreign_site(request.method, request.host, request.headers)
        if site:
            raise ApiError(403, "foreign_origin", f"cross-site requests ({site}) are not allowed")


def of_store(error: StoreError) -> ApiError:
    """Convert a store error to an API error."""
    text = str(error)
    if isinstance(error, StoreUnavailable):
        return ApiError(503, "store_unavailable", text, NO)
    if isinstance(error, OutcomeUnknown):
        return ApiError(504, "outcome_unknown", text, UNKNOWN)
    if isinstance(error, Conflict):
        return ApiError(409, "conflict", f"{text}: it was modified concurrently", NO)
    if isinstance(error, TermOver):
        return no_leader(text)
    if isinstance(error, TooLarge):
        return ApiError(413, "too_large", text, NO)
    return ApiError(500, "fault", text)
