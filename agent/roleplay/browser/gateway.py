"""Serves the routes that declare a browser rule on the browser listener: CORS, authentication, limits and rules."""

import asyncio
import time
from collections import Counter, OrderedDict
from collections.abc import Sequence, Set
from contextlib import suppress
from functools import lru_cache, partial
from hashlib import blake2b
from typing import Final

import msgspec
from msgspec import Raw, Struct

from agent.core.http.head import RequestHead
from agent.core.token_bucket import TokenBucket
from agent.documents.subjects.erased_users import ErasedUsers
from agent.documents.subjects.revocation import REVOKED_DETAIL, TOKEN_REVOKED
from agent.roleplay.browser.routes import OpenRoute, open_routes
from agent.roleplay.browser.tokens import expired, verify
from agent.roleplay.chat.memory_page import files as memory_page
from agent.runtime.api import live, wire
from agent.runtime.api.call import Call, RelayWriter
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.guard import UserAudit, peer_of
from agent.runtime.api.live import LiveWatch
from agent.runtime.api.plan import TIMEOUT_S_MAX, CallPlan, Route
from agent.runtime.api.router import ALL, ONE, Router
from agent.runtime.api.server import ApiServer
from agent.runtime.api.user_grant import VerifiedToken
from agent.runtime.api.user_key import authorization_of
from agent.runtime.api.user_request import UserRequest, forbidden, quoted
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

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
BURST_S: Final = 5.0
"""An idle user may send this many seconds' worth of requests at once."""
IN_FLIGHT_MAX: Final = 32
"""Per user: this many requests, including long polls, and as many live watches."""
SWEEP_USERS: Final = 200
SWEEP_S: Final = 60.0
"""How often each user is checked for being idle. Only memory depends on it."""
Request = Call | LiveWatch
"""A watch of a live connection is in flight until it has delivered a page, however often it is read."""
LOAD_S: Final = 2.0
"""How long a watch waits for an agent that has just started to learn the recent erasures."""
READ_S: Final = 5.0


class _Listed(Struct):
    value: Raw


class _Page(Struct):
    """Of a listing or a conversation."""

    documents: list[_Listed] = []
    messages: list[Raw] = []
    deleted: list[Raw] = []
    reset: bool = False

    @property
    def only_removes(self) -> bool:
        if self.messages or any(bytes(document.value) != b"null" for document in self.documents):
            return False
        return bool(self.documents or self.deleted or self.reset)


def _run_handler(call: Call) -> None:
    route = call.plan.route
    assert route.handler is not None
    try:
        route.handler(route.owner, call)
    except ApiError as error:
        call.fail(error)


class RevokedWatches:
    """Ends the watches of a user token that is older than its user's erasure.

    A page that cannot get another token should still see its data disappear. A request with a cursor is therefore read once more, without
    waiting. If that page only removes data, it is the response. Any other outcome becomes 401.
    """

    def __init__(self, erased: ErasedUsers) -> None:
        self._erased = erased
        self._tasks = TaskSet()

    def may_concern(self, token: VerifiedToken) -> bool:
        return not self._erased.loaded.is_set() or self.is_revoked(token)

    def is_revoked(self, token: VerifiedToken) -> bool:
        return self._erased.revokes(token.grant.user, token.issued_at)

    def take(self, call: Call, token: VerifiedToken) -> None:
        """Respond to a watch's request, in place of any handler that is waiting. It goes to its handler if the token proves valid."""
        if call.on_gone is not None:
            call.on_gone()
        task = self._tasks.start(self._respond(call, token))

        def cancel() -> None:
            task.cancel()

        call.on_gone = cancel

    async def _respond(self, call: Call, token: VerifiedToken) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(LOAD_S):
                await self._erased.loaded.wait()
        if not self.is_revoked(token):
            call.on_gone = None
            _run_handler(call)
            return
        if call.plan.parameters.get("after"):
            await self._erased.wait_removed(token.grant.user, token.issued_at)
            with suppress(TimeoutError, msgspec.DecodeError):
                page = await _read_without_waiting(call)
                if msgspec.json.decode(page, type=_Page).only_removes:
                    call.reply(200, wire.JSON, page)
                    return
        call.fail(ApiError(401, TOKEN_REVOKED, REVOKED_DETAIL, NO))


async def _read_without_waiting(watch: Call) -> bytes:
    """The body of the response, which may be an error. Raises TimeoutError."""
    plan = watch.plan
    parameters = {name: value for name, value in plan.parameters.items() if name != "wait"}
    responded = asyncio.Event()
    writer = RelayWriter(watch.connection.stats, transport=None, owner=None, on_response=responded.set)
    call = Call(writer, CallPlan(plan.sender, plan.method, plan.route, plan.name, parameters, plan.timeout_s), b"", keep=True)
    try:
        _run_handler(call)
        async with asyncio.timeout(READ_S):
            await responded.wait()
    finally:
        writer.disconnected = True
        if call.on_gone is not None:
            call.on_gone()
    assert call.output is not None
    return call.output.partition(b"\r\n\r\n")[2]


def conceal(log: Logger, error: ApiError) -> ApiError:
    """Log a server error's detail, which may name agents and addresses or quote a database driver. Return only what a client acts on."""
    log.warning("browser_request_failed", status=error.status, code=error.code, error=error.detail)
    if error.more.get("lasting"):
        detail = "a part of the service has been unreachable for several seconds"
        return ApiError(error.status, error.code, detail, error.applied, lasting=True)
    return ApiError(error.status, error.code, "the service could not complete the request", error.applied)


def _has_ended(request: Request) -> bool:
    if isinstance(request, LiveWatch):
        return request.disconnected or request.is_idle
    return request.connection.disconnected


class _Usage:
    __slots__ = ("bucket", "calls", "swept_at")

    def __init__(self, requests_per_s: float, now: float) -> None:
        self.swept_at = now
        self.calls: set[Request] = set()
        self.bucket = TokenBucket(requests_per_s, requests_per_s * BURST_S, now)


class UserLimits:
    """Bounds each user's request rate and concurrency at this agent."""

    def __init__(self, requests_per_s: float) -> None:
        self._requests_per_s = requests_per_s
        self._users: OrderedDict[str, _Usage] = OrderedDict()
        self._in_flight: dict[Request, _Usage] = {}

    def admit(self, user: str, call: Request, cost: float, now: float) -> None:
        """Charge `cost` requests. The bucket may go into debt, so that any allowed request fits. Raises ApiError (429)."""
        usage = self._users.get(user) or self._users.setdefault(user, _Usage(self._requests_per_s, now))
        if usage.bucket.level(now) <= 0.0:
            raise ApiError(429, "rate_limited", f"a user may send {self._requests_per_s:g} requests per second", NO)
        self.release(call)
        if len(usage.calls) >= IN_FLIGHT_MAX:
            self._require_room(usage, call)
        usage.bucket.take(cost, now)
        usage.calls.add(call)
        self._in_flight[call] = usage

    def _require_room(self, usage: _Usage, call: Request) -> None:
        """A refused watch makes the others' connections show that they are alive, so that its retry finds the dead ones gone."""
        self._release_abandoned(usage)
        watches = [other for other in usage.calls if isinstance(other, LiveWatch)]
        if not isinstance(call, LiveWatch):
            if len(usage.calls) - len(watches) >= IN_FLIGHT_MAX:
                raise ApiError(429, "rate_limited", f"a user may have {IN_FLIGHT_MAX} requests in flight", NO)
        elif len(watches) >= IN_FLIGHT_MAX:
            for watch in watches:
                watch.probe()
            raise ApiError(429, "rate_limited", f"a user may have {IN_FLIGHT_MAX} watches in flight", NO)

    def release(self, call: Request) -> None:
        if (usage := self._in_flight.pop(call, None)) is not None:
            usage.calls.discard(call)

    def in_flight(self, user: str) -> list[Request]:
        usage = self._users.get(user)
        return [] if usage is None else [call for call in usage.calls if not _has_ended(call)]

    def _release_abandoned(self, usage: _Usage) -> None:
        for call in [call for call in usage.calls if _has_ended(call)]:
            self.release(call)

    def sweep(self, now: float) -> None:
        """Look at the next few users that are due, and forget the idle ones."""
        for _ in range(min(len(self._users), SWEEP_USERS)):
            if now - next(iter(self._users.values())).swept_at < SWEEP_S:
                return
            user, usage = self._users.popitem(last=False)
            usage.swept_at = now
            self._release_abandoned(usage)
            if usage.calls or usage.bucket.level(now) < usage.bucket.burst:
                self._users[user] = usage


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
