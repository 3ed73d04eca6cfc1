"""One in-flight API request and its response."""

import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import msgspec

from agent.core.json_depth import BODY_DEPTH_MAX, check_body_depth
from agent.runtime.api import wire
from agent.runtime.api.errors import ApiError, Concealer
from agent.runtime.api.plan import CallPlan
from agent.runtime.api.stats import ServerStats
from agent.runtime.byte_budget import SMALL_RESPONSE_BYTES, Claim

if TYPE_CHECKING:
    from agent.runtime.api.stream import Stream

_ESCAPE: Final = re.compile(rb"\\(?:ud[89ab]..\\ud[c-f]..|(ud[89a-f])|.)", re.IGNORECASE)
"""A JSON escape. The group matches a surrogate outside a pair."""


class ResponseWriter:
    """The side of a connection that a call uses. A base class rather than a protocol, so compiled calls stay direct."""

    def __init__(self, stats: ServerStats) -> None:
        self.stats = stats
        self.disconnected = False
        """The client has disconnected."""
        self.conceal: Concealer | None = None
        self.user = ""
        """On the browser listener, the user of the latest request."""

    def advance(self) -> None:
        """Write the responses that are ready, in request order."""
        raise NotImplementedError

    def admit_response(self, call: Call, size: int) -> bool:
        """Whether a large response may be sent. If not, the connection sees to it that the call gets another one."""
        return True


class RelayWriter(ResponseWriter):
    """Stands in for the connection of one call that arrived as a frame of another protocol. `transport` identifies the client."""

    def __init__(self, stats: ServerStats, transport: Any, owner: Any, on_response: Callable[[], None]) -> None:
        super().__init__(stats)
        self.transport = transport
        self.owner = owner
        self._on_response = on_response

    def advance(self) -> None:
        self._on_response()


class Call:
    """A request with its complete `body`. It gets one response, at any time; responses are sent in request order."""

    __slots__ = ("body", "body_claim", "connection", "keep", "on_gone", "output", "plan", "response_claim", "stream")

    def __init__(self, connection: ResponseWriter, plan: CallPlan, body: bytes, keep: bool) -> None:
        self.connection = connection
        self.plan = plan
        self.body = body
        self.keep = keep
        self.output: bytes | None = None
        self.stream: Stream | None = None
        self.on_gone: Callable[[], None] | None = None
        """Called if the client disconnects before the response."""
        self.body_claim: Claim | None = None
        self.response_claim: Claim | None = None

    def release_claims(self) -> None:
        if self.body_claim is not None:
            self.body_claim.release()
        if self.response_claim is not None:
            self.response_claim.release()

    @property
    def answered(self) -> bool:
        return self.output is not None or self.stream is not None or self.connection.disconnected

    def reply(self, status: int, kind: bytes, body: bytes, fields: bytes = b"") -> None:
        self.write(wire.response(status, kind, body, fields, self.keep, self.plan.method != "HEAD"))

    def write(self, output: bytes) -> None:
        """Respond with an already serialized response."""
        self.on_gone = None
        if len(output) <= SMALL_RESPONSE_BYTES or self.connection.admit_response(self, len(output)):
            self.output = output
            self.connection.advance()

    def answer(self, document: Any, revision: int = -1, status: int = 200, fields: bytes = b"") -> None:
        """Respond with JSON, including the store's `revision` if known."""
        if revision >= 0:
            fields += b"Pilotfish-Revision: %d\r\n" % revision
        self.reply(status, wire.JSON, wire.to_json(document), fields)

    def fail(self, error: ApiError) -> None:
        self.count(error)
        error = self.shown(error)
        fields = b"Retry-After: 1\r\n" if error.status in (429, 503) else b""
        if "revision" in error.more:
            fields += b"Pilotfish-Revision: %d\r\n" % error.more["revision"]
        if error.status == 401:
            fields += b"WWW-Authenticate: Bearer\r\n"
        if error.status == 405:
            fields += b"Allow: " + str(error.more["allow"]).encode("ascii") + b"\r\n"
        self.reply(error.status, wire.JSON, wire.to_json(self.plan.route.error_body(error)), fields)

    def shown(self, error: ApiError) -> ApiError:
        """The error as this client may see it."""
        conceal = self.connection.conceal
        return error if conceal is None or error.status < 500 else conceal(error)

    def count(self, error: ApiError) -> None:
        counts = self.connection.stats.errors
        counts[error.code] = counts.get(error.code, 0) + 1

    def become(self, stream: Stream) -> None:
        self.stream = stream
        self.on_gone = None
        self.connection.advance()

    def read_body[Body](self, decoder: msgspec.json.Decoder[Body]) -> Body:
        """Decode the body, treating an empty one as `{}`. Raises ApiError (400), naming the invalid field."""
        try:
            if len(self.body) > BODY_DEPTH_MAX:  # most requests need no call into interpreted code
                check_body_depth(self.body)
            return decoder.decode(self.body or b"{}")
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            raise ApiError(400, "bad_request", f"body: {_body_problem(error, self.body)}", "no") from None


def _body_problem(error: Exception, body: bytes) -> str:
    """JavaScript writes half of an emoji when it cuts a string there, which the decoder may report as truncated input."""
    if not isinstance(error, msgspec.ValidationError) and b"\\ud" in body:
        for escape in _ESCAPE.finditer(body):
            if escape[1]:
                return f"found half of a surrogate pair at byte {escape.start()}, expected Unicode text; in JavaScript, call toWellFormed()"
    return str(error)


class BufferedCall(Call):
    """A request without a client connection. Its response is captured instead of sent."""

    __slots__ = ("fields", "kind", "response_body", "status")

    def __init__(self, plan: CallPlan) -> None:
        self.plan = plan
        self.body = b""
        self.keep = True
        self.output = None
        self.stream = None
        self.on_gone = None
        self.body_claim = self.response_claim = None
        self.status = 0
        """0 until there is a response."""
        self.kind = self.response_body = self.fields = b""

    @property
    def answered(self) -> bool:
        return self.status != 0

    def reply(self, status: int, kind: bytes, body: bytes, fields: bytes = b"") -> None:
        self.status, self.kind, self.response_body, self.fields = status, kind, body, fields

    def shown(self, error: ApiError) -> ApiError:
        return error

    def count(self, error: ApiError) -> None:
        """Do nothing: the agent that received the original request counts the error."""


def run_handler(call: Call) -> None:
    """For a call that has waited, and is authorized already."""
    route = call.plan.route
    assert route.handler is not None
    try:
        route.handler(route.owner, call)
    except ApiError as error:
        call.fail(error)
