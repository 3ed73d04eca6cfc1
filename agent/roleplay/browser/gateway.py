"""Serves the routes that declare a browser rule on the browser listener: CORS, authentication, limits and rules."""

import asyncio
import time
from collections import Counter
from collections.abc import Sequence, Set
from contextlib import suppress
from functools import lru_cache, partial
from hashlib import blake2b
from typing import Final

from agent.core.http.head import RequestHead
from agent.documents.subjects.erased_users import ErasedUsers
from agent.documents.subjects.revoked_watches import RevokedWatches
from agent.roleplay.browser.routes import OpenRoute, open_routes
from agent.roleplay.browser.tokens import expired, verify
from agent.roleplay.chat.memory_page import files as memory_page
from agent.runtime.api import live, wire
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.guard import UserAudit, peer_of
from agent.runtime.api.plan import TIMEOUT_S_MAX, CallPlan, Route
from agent.runtime.api.router import ALL, ONE, Router
from agent.runtime.api.server import ApiServer
from agent.runtime.api.user_grant import VerifiedToken
from agent.runtime.api.user_key import authorization_of
from agent.runtime.api.user_limits import IN_FLIGHT_MAX, UserLimits
from agent.runtime.api.user_request import UserRequest, forbidden, quoted
from agent.runtime.log import Logger

BYTES_PER_REQUEST: Final = 4096
"""Each further share of a body counts as another request, which bounds how fast a user can add data."""
LARGEST_BODY_COST: Final = 256
"""On a route with a limit of its own, whose requests mostly repeat what is stored."""
RECENT_TOKENS: Final = 1024
"""A user's requests come in bursts, so remembering a few verified tokens saves most checks of a signature."""
POLL_S_MAX: Final = 180.0
"""Longer than any long poll's `wait` and `timeout` together."""
_PREFLIGHT: Final = (
    b"Access-Control-Allow-Methods: GET, PUT, POST, PATCH, DELETE\r\n"
    b"Access-Control-Allow-Headers: Authorization, Content-Type, Idempotency-Key, If-Match, If-None-Match, *\r\n"
    b"Access-Control-Max-Age: 7200\r\n"
)
_CORS: Final = (
    b"Access-Control-Allow-Origin: %b\r\n"
    b"Access-Control-Expose-Headers: ETag, Retry-After, Pilotfish-Cell, Pilotfish-Started\r\n"
    b"Vary: Origin\r\n"
)


def conceal(log: Logger, error: ApiError) -> ApiError:
    """Log a server error's detail, which may name agents and addresses or quote a database driver. Return only what a client acts on."""
    log.warning("browser_request_failed", status=error.status, code=error.code, error=error.detail)
    if error.more.get("lasting"):
        detail = "a part of the service has been unreachable for several seconds"
        return ApiError(error.status, error.code, detail, error.applied, lasting=True)
    return ApiError(error.status, error.code, "the service could not complete the request", error.applied)


def _refuse_unlisted(kind: str, found: Set[str], listed: Set[str]) -> None:
    if unlisted := found - listed:
        raise forbidden(f"the {kind} {quoted(min(unlisted))} is not available to user tokens")


def _is_watch(plan: CallPlan) -> bool:
    """Whether the request waits for a change. Raises ApiError."""
    endpoint = plan.route.endpoint
    return endpoint is not None and endpoint.is_live and plan.seconds("wait", 0.0, TIMEOUT_S_MAX) > 0


class UserGateway:
    """`api` has the handlers. `outcomes` counts requests that were `allowed`, and the others by error code."""

    def __init__(
        self, api: Router, origins: Sequence[str], secrets: Sequence[str], requests_per_s: float, erased: ErasedUsers, log: Logger
    ) -> None:
        self._revoked = RevokedWatches(erased)
        erased.listeners.append(self._on_erased)
        self._limits = UserLimits(requests_per_s)
        self.outcomes: Counter[str] = Counter()
        self._api = api
        self._origins = {origin.lower().encode() for origin in origins}
        self._verify = lru_cache(RECENT_TOKENS)(partial(verify, secrets=secrets))
        self._log = log
        self.audit: UserAudit | None = None
        self._audited: dict[Call, str] = {}
        """Exports and erasures in flight, with the client's address."""
        self._expiries: dict[Call, asyncio.TimerHandle] = {}
        """The long polls whose token may expire while they wait."""

    def mount(self, listener: ApiServer) -> None:
        self._listener = listener
        listener.response_fields = self._on_response
        listener.conceal = partial(conceal, self._log)
        listener.fallback = Route("", UserGateway._serve_unlisted, owner=self)
        listener.router.add("GET", "live", ALL, UserGateway._connect_live, self, endless=True)
        for shape in (ALL, ONE):
            listener.router.add("GET", memory_page.RESOURCE, shape, memory_page.serve, None)
        for opened in open_routes():
            listener.router.add_endpoint(opened.endpoint, self._serve, opened)

    def tick(self) -> None:
        self._limits.sweep(self._listener.loop.time())
        for call in [call for call in self._audited if call.connection.disconnected]:
            self._audit(call)

    def _audit(self, call: Call) -> None:
        """The status is None if the client left first."""
        user, status = call.plan.name.decode(), int(call.output[9:12]) if call.output else None
        request = {"caller": f"user {user}", "peer": self._audited.pop(call), "action": call.plan.route.label, "target": {"name": user}}
        self._log.info("audit", decision="allowed", **request, status=status)

    def _on_response(self, call: Call) -> bytes:
        """Returns the CORS headers."""
        self._limits.release(call)
        if call in self._expiries:
            self._expiries.pop(call).cancel()
        if call in self._audited:
            self._audit(call)
        if call.plan is self._listener.no_plan:
            return _CORS % b"*"  # a refusal, such as 413, which has no user data
        origin = call.plan.sender.head.get(b"origin")
        return _CORS % origin if origin is not None and origin.lower() in self._origins else b""

    def _check_origin(self, head: RequestHead) -> None:
        """The listener's own page needs no entry. It has no cookies, so a page that takes over its name gains nothing."""
        origin = head.get(b"origin")
        is_own_page = head.get(b"sec-fetch-site") == b"same-origin" or (origin or b"").lower().partition(b"://")[2] == head.authority
        if origin is not None and origin.lower() not in self._origins and not is_own_page:
            raise forbidden("the page's origin is not in rooms.browser.origins")

    def _connect_live(self, call: Call) -> None:
        """Each frame brings its own token, since a browser cannot add a header to the handshake."""
        self._check_origin(call.plan.sender.head)
        live.connect(self._listener, call, IN_FLIGHT_MAX)

    def _serve_unlisted(self, call: Call) -> None:
        """Every preflight from a listed origin passes, so that the page can read why its request is refused."""
        head = call.plan.sender.head
        self._check_origin(head)
        if call.plan.method == "OPTIONS":
            call.reply(200, wire.JSON, b"{}", _PREFLIGHT)
        elif authorization_of(head) is None:
            raise ApiError(404, "not_found", "this listener serves only rooms and the routes for user tokens", NO)
        else:
            error = forbidden("this route is not available to user tokens")
            self._note_refusal(call, error)
            raise error

    def _note_refusal(self, call: Call, error: ApiError) -> None:
        self.outcomes[error.code] += 1
        if self.audit is None or error.status not in (401, 403):
            return
        user = ""
        with suppress(ApiError):
            user = self._authenticate(call.plan.sender.head).grant.user
        self.audit.user_denied(user, call, error)

    def _authenticate(self, head: RequestHead) -> VerifiedToken:
        self._check_origin(head)
        scheme, _, token = (authorization_of(head) or b"").partition(b" ")
        if scheme.lower() != b"bearer":
            raise ApiError(401, "unauthenticated", "missing user token: send `Authorization: Bearer TOKEN`", NO)
        verified = self._verify(token.strip())
        if time.time() >= verified.expires_at:
            raise expired()
        return verified

    def check_head(self, head: RequestHead) -> None:
        """Only an authenticated client may make the agent buffer a body. Raises ApiError."""
        if head.has_body:
            try:
                self._authenticate(head)
            except ApiError as error:
                self.outcomes[error.code] += 1
                if self.audit is not None:
                    self.audit.head_denied(head, error)
                raise

    def _serve(self, opened: OpenRoute, call: Call) -> None:
        try:
            token = self._confine(opened, call)
        except ApiError as error:
            self._note_refusal(call, error)
            raise
        self.outcomes["allowed"] += 1
        if self._revoked.may_concern(token) and _is_watch(call.plan):
            self._revoked.take(call, token)
            return
        route = call.plan.route
        assert route.handler is not None
        route.handler(route.owner, call)

    def _on_erased(self, user: str) -> None:
        for request in self._limits.in_flight(user):
            if isinstance(request, live.LiveWatch):
                request.authorize_again()
            elif not request.answered:
                self._end_poll_if_revoked(request)

    def _end_poll_if_revoked(self, call: Call) -> None:
        with suppress(ApiError):  # a token that has expired ends its poll anyway
            token = self._authenticate(call.plan.sender.head)
            if self._revoked.is_revoked(token) and _is_watch(call.plan):
                self._revoked.take(call, token)

    def _end_poll_at(self, expires_at: float, call: Call) -> None:
        left_s = expires_at - time.time()
        if left_s < POLL_S_MAX:
            self._expiries[call] = self._listener.loop.call_later(left_s, self._refuse_expired, call)

    def _refuse_expired(self, call: Call) -> None:
        del self._expiries[call]
        if not call.answered:
            if call.on_gone is not None:
                call.on_gone()
            call.fail(expired())

    def _confine(self, opened: OpenRoute, call: Call) -> VerifiedToken:
        """Turn the call into one for the application API, or raise ApiError."""
        endpoint = opened.endpoint
        plan, sender = call.plan, call.plan.sender
        token = self._authenticate(sender.head)
        user = call.connection.user = token.grant.user
        if token.grant.api_key and not endpoint.accepts_api_keys:
            raise forbidden("an API key works only for chat completions")
        cost = endpoint.browser_cost + len(call.body) // max(BYTES_PER_REQUEST, endpoint.body_bytes_max // LARGEST_BODY_COST)
        watch = live.watch_of(call)
        self._limits.admit(user, watch or call, cost, self._listener.loop.time())
        if watch is not None:
            watch.authorize_until(token.expires_at)
        elif endpoint.is_live and "wait" in plan.parameters:
            self._end_poll_at(token.expires_at, call)
        if sender.idempotency:  # such a sender belongs to this request alone
            sender.idempotency = blake2b(f"{user}/{sender.idempotency}".encode(), digest_size=12).hexdigest()
        request = UserRequest(call, token, opened.fields is not None)
        _refuse_unlisted("parameter", request.parameters.keys(), opened.parameters)
        _refuse_unlisted("field", request.fields.keys(), opened.fields or frozenset())
        opened.confine(request)
        route = self._api.route_of(endpoint)
        if route is None:
            raise ApiError(404, "not_found", f"no /v1/{endpoint.resource} on this agent", NO)
        if "scope" in request.parameters:
            route = route.of_scope(request.parameter("scope"))
        call.plan = CallPlan(sender, plan.method, route, plan.name, request.parameters, plan.timeout_s)
        if opened.fields is not None:
            call.body = wire.to_json(request.fields)
        if self.audit is not None:
            self.audit.user_allowed(user, call)
        if endpoint.is_audited:
            self._audited[call] = peer_of(call)
        return token
