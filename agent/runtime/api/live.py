"""The live connection: one WebSocket that carries all of a client's watches.

The client sends a watch's next request as a frame, and receives one response for it. The request passes the same guards and handler as
over HTTP, with its own token. A handler that has nothing to report may *park* the watch, which then holds no task or timer. When the
handler wakes it, the request runs again from the start. A handler that has the next page in memory *pushes* it instead, on the
authorization that the request already has. An expiring token or a new access policy makes the request run again.

If the client has opted in, a pushed page also *continues* the watch, as if the client had at once asked for the next one. One request
yields a bounded number of pages. A slow reader therefore needs no queue, and resumes from its cursor without losing a change.

**The protocol.** A client sends a watch's long poll as a text frame of up to 16,384 characters, with an `id` of its choice. The agent
responds once, with the status and body that HTTP would give. The client then sends the next request with the same `id` and the new cursor:

    {"id": 1, "get": "/v1/personas/mira/changes?conversation=ann/chat&after=CURSOR&wait=25s", "token": "USER-TOKEN"}
    {"id": 1, "status": 200, "body": {"messages": [{"id": "m7", "content": "Hello"}], "cursor": "NEXT"}}

- A watch needs a `wait`. It may get an empty page after that time, or no response until there is a change. One too many gets 429.
- A waiting watch gets 401 when its token expires or its user is erased. Without `token`, the handshake's `Authorization` header applies.
- `{"id": 1}` ends a watch, and a connection without watches closes with code 1000.
- After any other close, a client connects again, and sends each watch's request with its last cursor. In a restart the code is 1012, and
  the reason ends with a number of seconds, of which the client waits a random part.
- The agent sends `{}` every 25 seconds. A client reconnects after a minute of silence.
- `/v1/live?push=1` opts in to continued watches. After a frame with `"continues": true`, the client sends nothing, for at most 32 pages, or
  3 of documents. The next frame has `"unrequested": true`. A client that has replaced the request skips those until its response arrives.
"""

import re
import time
from math import inf
from typing import Annotated, Final, NamedTuple, Protocol

import msgspec
from msgspec import Meta, Struct

from agent.core.http.errors import BadMessage
from agent.runtime.api import wire
from agent.runtime.api.call import Call, RelayWriter
from agent.runtime.api.declaration import Api, Endpoint, Parameter, needs
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.openapi import REFUSAL
from agent.runtime.api.server import ApiServer
from agent.runtime.api.websocket import PING, WebSocket
from agent.runtime.timer_wheel import Alarm

HEARTBEAT_S: Final = 25.0
"""Shorter than the idle timeouts of common load balancers."""
PROBE_S: Final = 4.0
"""The time in which a client must answer a ping, after it could have read everything before it."""
SLOW_LINK_BYTES_PER_S: Final = 20_000
FRAME_CHARACTERS_MAX: Final = 16_384
PAGES_PER_REQUEST: Final = 32
WATCHES_MAX: Final = 10_000
RECONNECTS_PER_S: Final = 1000
"""A stopping agent asks its clients to spread their reconnections at this rate."""
_RESTARTING: Final = 1012
_TARGET: Final = re.compile(r"/[!-~]*")
_POSITION: Final = re.compile(rb"(?<=[?&])(?:after|session)=[^&]*&?")
_CURSOR: Final = re.compile(rb"(?<=[?&])after=[^&]*&?")
_TOKEN: Final = re.compile(r"[ -~]*")


class Frame(Struct, frozen=True, forbid_unknown_fields=True):
    """A watch's next request, which replaces any earlier one with its ID. Without `get`, it ends the watch."""

    id: Annotated[int, Meta(ge=0, lt=2**53)]
    get: str = ""
    token: str = ""


_decode_frame = msgspec.json.Decoder(Frame).decode


class Subscription(Protocol):
    def close(self) -> None: ...


class Position(NamedTuple):
    """What a page gives its client for the next request. Both are safe in a URL."""

    cursor: str
    session: str | None = None

    def applied_to(self, request: bytes) -> bytes:
        method, target, rest = request.split(b" ", 2)
        replaced = _CURSOR if self.session is None else _POSITION
        target = replaced.sub(b"", target).rstrip(b"&") + b"&after=" + self.cursor.encode()
        if self.session:
            target += b"&session=" + self.session.encode()
        return b" ".join([method, target, rest])


class LiveWatch:
    """It outlives its requests, so a handler can keep a `subscription` from one to the next."""

    __slots__ = (
        "_call",
        "_connection",
        "_pages",
        "_position",
        "_request",
        "disconnected",
        "expires_at",
        "id",
        "is_parked",
        "subscription",
        "was_idle",
    )

    def __init__(self, connection: LiveConnection, id: int) -> None:
        self.id = id
        self.subscription: Subscription | None = None
        self.expires_at = inf
        """The Unix time after which the request's token must be checked again, even if nothing has changed."""
        self.is_parked = False
        self.was_idle = False
        """It had no request at the last heartbeat, or since."""
        self.disconnected = False
        self._connection = connection
        self._request = b""
        self._call: Call | None = None
        self._pages = 0
        """How many have continued the client's last request."""
        self._position: Position | None = None
        """After the last of them."""

    @property
    def is_idle(self) -> bool:
        return not self._request

    def start(self, request: bytes) -> None:
        """`request` is an HTTP head."""
        self._abandon_call()
        self._request = request
        self._pages = 0
        self._position = None
        self.expires_at = inf
        self.was_idle = False
        self._run()

    def park(self) -> None:
        """Called by the handler in place of a response."""
        self._call = None
        self.is_parked = True

    def wake(self) -> None:
        if self.is_parked and not self._connection.defer(self):
            self._run()

    @property
    def can_push(self) -> bool:
        return self.is_parked and not self._connection.paused

    def push(self, body: bytes, position: Position, pages_max: int = PAGES_PER_REQUEST) -> None:
        """Answer a parked watch. It stays parked if it continues. If the token has expired, the request runs again instead."""
        if time.time() >= self.expires_at:
            self.authorize_again()
            return
        continues = self._connection.continues_watches and self._pages + 1 < pages_max
        is_unrequested = self._pages > 0
        if continues:
            self._pages += 1
            self._position = position
        else:
            self.is_parked = False
            self._request = b""
        self._connection.respond(self.id, 200, body, is_unrequested=is_unrequested, continues=continues)

    def authorize_until(self, expires_at: float) -> None:
        self.expires_at = expires_at
        self._connection.check_tokens_at(expires_at)

    def authorize_again(self) -> None:
        """Run the request from the start, whether it is parked or its handler is waiting."""
        self.expires_at = inf
        if not self.is_idle:
            self._abandon_call()
            self.is_parked = True
            self.wake()

    def probe(self) -> None:
        self._connection.probe()

    def defer_if_unread(self) -> bool:
        """Called by a handler before a read. While the client is not reading, this parks the watch until it does, and returns True."""
        if not self._connection.defer(self):
            return False
        self.park()
        return True

    def close(self) -> None:
        self.disconnected = True
        self.is_parked = False
        self._abandon_call()
        if self.subscription is not None:
            self.subscription.close()
            self.subscription = None

    def _abandon_call(self) -> None:
        call, self._call = self._call, None
        if call is not None:
            call.connection.disconnected = True
            if call.on_gone is not None:
                call.on_gone()

    def _run(self) -> None:
        server = self._connection.server
        self.is_parked = False
        writer = RelayWriter(server.stats, self._connection.transport, self, self._relay)
        writer.conceal = server.conceal
        call = self._call = Call(writer, server.no_plan, b"", keep=True)
        try:
            request = self._request
            if self._position is not None:
                request = self._position.applied_to(request)
            call.plan = server.plan(request)
            route = call.plan.route
            if route.error is not None:
                call.fail(route.error)
                return
            if route.handler is None or route.endpoint is None or not route.endpoint.is_live:
                raise ApiError(400, "bad_request", "a live connection carries only watches of documents, conversations and scenes", NO)
            route.count += 1
            if server.guard is None or server.guard.admit(call):
                route.handler(route.owner, call)
        except BadMessage as error:
            call.fail(ApiError(error.status, "bad_request", error.reason, NO))
        except ApiError as error:
            call.fail(error)

    def _relay(self) -> None:
        """Send the response of the current call, if it has one."""
        call = self._call
        if call is None or call.output is None:
            return
        if time.time() >= self.expires_at:
            self.authorize_again()
            return
        self._call = None
        self._request = b""
        head, _, body = call.output.partition(b"\r\n\r\n")
        self._connection.respond(self.id, int(head[9:12]), body, is_unrequested=self._pages > 0)


def watch_of(call: Call) -> LiveWatch | None:
    """The watch that a call belongs to, if it came over a live connection."""
    writer = call.connection
    watch: LiveWatch | None = writer.owner if isinstance(writer, RelayWriter) else None
    return watch


class LiveConnection(WebSocket):
    """One client's WebSocket, which carries a `LiveWatch` for each ID in its frames.

    A frame becomes an HTTP request, which the watch runs through the usual routes and answers with `respond`. While the client is not
    reading, woken watches are deferred, so no responses pile up. The heartbeat timer drops unused watches and stalled clients, and a second
    timer authorizes a watch again when its token expires.
    """

    def __init__(self, server: ApiServer, call: Call, watches_max: int) -> None:
        super().__init__(call, FRAME_CHARACTERS_MAX)
        self.server = server
        self.continues_watches = call.plan.flag("push")
        self._authorization = call.plan.sender.head.get(b"authorization") or b""
        """For the frames without a token."""
        self._watches_max = watches_max
        self._watches: dict[int, LiveWatch] = {}
        self._deferred: set[LiveWatch] | None = None
        """While the client is not reading, the watches that have been woken."""
        self._heartbeat = Alarm(self._on_heartbeat)
        self._expiry = Alarm(self._on_expiry)
        self._probe: Alarm | None = None
        self._read_by = 0.0
        """When a client on a slow link will have read all responses."""
        self._unsent_bytes = 0
        """At the last check of a client that reads slowly."""

    def begin(self, transport: object) -> None:
        super().begin(transport)
        self.server.wheel.arm(self._heartbeat, self.server.loop.time() + HEARTBEAT_S)

    # -- requests

    def on_data(self, data: bytes) -> None:
        self._end_probe()
        super().on_data(data)

    def on_text(self, text: str) -> None:
        try:
            frame = _decode_frame(text)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            self.close(1008, f"malformed frame: {error}".encode()[:120].decode(errors="ignore"))
            return
        if not frame.get:
            self._end_watch(frame.id)
        elif not _TARGET.fullmatch(frame.get) or not _TOKEN.fullmatch(frame.token):
            self._refuse(frame.id, ApiError(400, "bad_request", "expected a percent-encoded path and query, and a token in ASCII", NO))
        elif frame.id not in self._watches and not self._make_room():
            self._refuse(frame.id, ApiError(429, "rate_limited", f"a live connection may carry {self._watches_max} watches", NO))
        else:
            if frame.id not in self._watches:
                self._watches[frame.id] = LiveWatch(self, frame.id)
            self._watches[frame.id].start(self._request_of(frame))

    def on_binary(self, fragment: bytes, last: bool) -> None:
        self.close(1003, "expected text frames")

    def _make_room(self) -> bool:
        """At the limit, forget the watches without a request, since a client need not end those. Return whether another fits."""
        if len(self._watches) >= self._watches_max:
            for watch in [watch for watch in self._watches.values() if watch.is_idle]:
                self._end_watch(watch.id)
        return len(self._watches) < self._watches_max

    def _request_of(self, frame: Frame) -> bytes:
        authorization = b"Bearer " + frame.token.encode() if frame.token else self._authorization
        header = b"Authorization: %b\r\n" % authorization if authorization else b""
        return b"GET %b HTTP/1.1\r\nHost: localhost\r\n%b\r\n" % (frame.get.encode(), header)

    def _refuse(self, id: int, error: ApiError) -> None:
        self._end_watch(id)
        self.respond(id, error.status, wire.to_json(error.document()))

    def _end_watch(self, id: int) -> None:
        if (watch := self._watches.pop(id, None)) is not None:
            watch.close()

    def respond(self, id: int, status: int, body: bytes, *, is_unrequested: bool = False, continues: bool = False) -> None:
        if self.over or self.transport.is_closing():
            return
        flags = b'"unrequested":true,' if is_unrequested else b""
        if continues:
            flags += b'"continues":true,'
        payload = b'{"id":%d,"status":%d,%b"body":%b}' % (id, status, flags, body or b"null")
        self._read_by = max(self._read_by, self.server.loop.time()) + len(body) / SLOW_LINK_BYTES_PER_S
        self.write(self.framing.text(payload))

    def authorize_again(self) -> None:
        for watch in list(self._watches.values()):
            watch.authorize_again()

    # -- slow readers

    def defer(self, watch: LiveWatch) -> bool:
        """Whether a watch that was woken must wait until the client reads again."""
        if self._deferred is None:
            return False
        self._deferred.add(watch)
        return True

    def on_writable(self, writable: bool) -> None:
        if self.over:
            return
        self.paused = not writable
        now = self.server.loop.time()
        if not writable:
            self._deferred = set()
            self.transport.pause_reading()
            self._expect_progress(now)
            return
        deferred, self._deferred = self._deferred or set(), None
        self.server.wheel.arm(self._heartbeat, now + HEARTBEAT_S)
        self.transport.resume_reading()
        for watch in deferred:
            watch.wake()
        self.on_data(b"")

    def _expect_progress(self, now: float) -> None:
        self._unsent_bytes = self.transport.get_write_buffer_size()
        self.server.wheel.arm(self._heartbeat, now + self.server.config.watch_stall)

    # -- lifetime

    def probe(self) -> None:
        """Disconnect unless the client answers a ping. A proxy keeps the connection of a phone that has left its network for minutes."""
        if self._probe is None and not self.over and not self.transport.is_closing():
            self._probe = Alarm(lambda now: self.transport.abort())
            self.server.wheel.arm(self._probe, max(self._read_by, self.server.loop.time()) + PROBE_S)
            self.write(PING)

    def _end_probe(self) -> None:
        if self._probe is not None:
            self.server.wheel.release(self._probe)
            self._probe = None

    def check_tokens_at(self, wall_time: float) -> None:
        deadline = self.server.loop.time() + wall_time - time.time()
        if deadline < (self._expiry.deadline or inf):
            self.server.wheel.arm(self._expiry, deadline)

    def _on_expiry(self, now: float) -> None:
        wall_time = time.time()
        for watch in list(self._watches.values()):
            if watch.expires_at <= wall_time:
                watch.authorize_again()
            else:
                self.check_tokens_at(watch.expires_at)

    def _on_heartbeat(self, now: float) -> None:
        """Also forgets the watches that the client has left alone."""
        if self.paused:
            if self.transport.get_write_buffer_size() == self._unsent_bytes:
                self.transport.abort()
            else:
                self._expect_progress(now)
            return
        self.server.wheel.arm(self._heartbeat, now + HEARTBEAT_S)
        for watch in list(self._watches.values()):
            if watch.was_idle:
                self._end_watch(watch.id)
            elif watch.is_idle:
                watch.was_idle = True
        if self._watches or now < self._read_by:
            self.send_text("{}")
        else:
            self.close(1000, "no watches")

    def end(self) -> None:
        spread_s = len(self.server.connections) / RECONNECTS_PER_S
        self.close(_RESTARTING, f"restarting; reconnect within {spread_s:.1f}")

    def on_closing(self) -> None:
        self.server.wheel.release(self._heartbeat)
        self.server.wheel.release(self._expiry)
        self._end_probe()
        for id in list(self._watches):
            self._end_watch(id)

    def on_gone(self) -> None:
        self.over = True
        self.on_closing()


def connect(server: ApiServer, call: Call, watches_max: int = WATCHES_MAX) -> None:
    connection = LiveConnection(server, call, watches_max)
    call.plan = server.no_plan  # the handshake's headers would otherwise stay in memory as long as the connection
    call.become(connection)


API: Final = Api(
    error=REFUSAL,
    errors=(400,),
    inline_schemas=True,
    endpoints=[
        Endpoint(
            "GET",
            "live",
            connect,
            summary="Open one WebSocket for many watches of documents, conversations and scenes",
            query=(Parameter("push", "1: let the agent continue a watch without a further request"),),
            access=needs(),
            endless=True,
            other_responses={101: "WebSocket"},
            operation_id="open_live_connection",
        )
    ],
)
"""Its owner is the server. The handshake needs no grant, because each request is authorized."""
